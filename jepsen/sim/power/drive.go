// Package power simulates a node's disk as a file system that has latency and can lose power. It also replaces Raft's
// snapshot store and stable store, which need a real disk.
package power

import (
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/disk"
)

// ErrOff is returned by a drive after its process has ended.
var ErrOff = errors.New("the process has ended")

// Drive is the file system of one process. Operations sleep without holding a lock, so a crash can happen
// before or during a sync. After Off, the process can't change the disk, except through a call that is already
// blocked in the wrapped FS.
//
// A simulated crash can't kill goroutines. Off keeps them from writing to the disk that the next process uses. The
// wrapped FS is what loses unsynced data in a power cut.
type Drive struct {
	disk.FS
	off atomic.Bool
	mu  sync.Mutex
	rng *rand.Rand
}

// Off disconnects the drive when its process ends.
func (d *Drive) Off() { d.off.Store(true) }

// NewDrive returns a drive whose latencies are derived from the seed.
func NewDrive(fsys disk.FS, seed uint64) *Drive {
	return &Drive{FS: fsys, rng: rand.New(rand.NewPCG(seed, 0xd15c))}
}

const (
	syncTime = 2 * time.Millisecond
	nameTime = 200 * time.Microsecond
)

// wait sleeps for a random time up to the given maximum, and sometimes eight times as long. It
// fails if the drive is off.
func (d *Drive) wait(most time.Duration) error {
	d.mu.Lock()
	t := time.Duration(d.rng.Int64N(int64(most)))
	if d.rng.IntN(32) == 0 {
		t *= 8
	}
	d.mu.Unlock()
	time.Sleep(t)
	return d.alive()
}

func (d *Drive) alive() error {
	if d.off.Load() {
		return ErrOff
	}
	return nil
}

// Create implements disk.FS.
func (d *Drive) Create(name string) (disk.File, error) {
	if err := d.wait(nameTime); err != nil {
		return nil, err
	}
	return d.open(d.FS.Create(name))
}

// Append implements disk.FS.
func (d *Drive) Append(name string) (disk.File, error) { return d.open(d.FS.Append(name)) }

func (d *Drive) open(f disk.File, err error) (disk.File, error) {
	if err != nil {
		return nil, err
	}
	return &file{f, d}, nil
}

// Rename implements disk.FS.
func (d *Drive) Rename(oldName, newName string) error {
	if err := d.wait(nameTime); err != nil {
		return err
	}
	return d.FS.Rename(oldName, newName)
}

// Remove implements disk.FS.
func (d *Drive) Remove(name string) error {
	if err := d.wait(nameTime); err != nil {
		return err
	}
	return d.FS.Remove(name)
}

// MkdirAll implements disk.FS.
func (d *Drive) MkdirAll(dir string) error {
	if err := d.wait(nameTime); err != nil {
		return err
	}
	return d.FS.MkdirAll(dir)
}

// SyncDir implements disk.FS.
func (d *Drive) SyncDir(dir string) error {
	if err := d.wait(syncTime); err != nil {
		return err
	}
	return d.FS.SyncDir(dir)
}

type file struct {
	disk.File
	d *Drive
}

// Write implements disk.File.
func (f *file) Write(b []byte) (int, error) {
	if err := f.d.alive(); err != nil {
		return 0, err
	}
	return f.File.Write(b)
}

// Sync implements disk.File. The data becomes durable in the middle of the call, so a crash can come
// before or after that.
func (f *file) Sync() error {
	if err := f.d.wait(syncTime / 2); err != nil {
		return err
	}
	if err := f.File.Sync(); err != nil {
		return err
	}
	return f.d.wait(syncTime / 2)
}
