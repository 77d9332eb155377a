package raftlog

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"chorale/internal/disk"
	"chorale/internal/wait"
)

// Deadline is the time limit for a watched operation: calling the log store, or changing a data file.
const Deadline = 10 * time.Second

const checkEvery = Deadline / 10

// Watchdog notices operations that hang. A leader with a hanging disk would otherwise send heartbeats forever, and no
// other node would take over. It also notices a directory that can't be synced. Safe for concurrent use.
type Watchdog struct {
	mu         sync.Mutex
	operations map[*operation]struct{} // in progress
	failedSync error                   // the first one of a directory
}

type operation struct {
	what string
	// taken grows by checkEvery at each check. The watchdog counts checks instead of reading the clock, so a pause of the
	// process or machine adds nothing.
	taken time.Duration
}

// NewWatchdog returns an idle watchdog.
func NewWatchdog() *Watchdog { return &Watchdog{operations: make(map[*operation]struct{})} }

// Begin starts watching an operation. Call the returned function when the operation has finished.
func (w *Watchdog) Begin(what string) (end func()) {
	o := &operation{what: what}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.operations[o] = struct{}{}
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.operations, o)
	}
}

// busy reports whether an operation is in progress.
func (w *Watchdog) busy() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.operations) > 0
}

// Slow describes an operation that has already taken a third of Deadline, or returns "".
func (w *Watchdog) Slow() string {
	w.mu.Lock()
	defer w.mu.Unlock()

	var slowest operation
	for o := range w.operations {
		if o.taken > slowest.taken || (o.taken == slowest.taken && o.what > slowest.what) {
			slowest = *o
		}
	}

	if slowest.taken < Deadline/3 {
		return ""
	}
	return fmt.Sprintf("%s has taken %v", slowest.what, slowest.taken)
}

// Run returns an error when an operation takes longer than Deadline, or the sync of a directory has failed. It returns
// nil when ctx ends.
func (w *Watchdog) Run(ctx context.Context) error {
	tick := time.Tick(checkEvery)
	for wait.For(ctx, tick) {
		if err := w.check(); err != nil {
			return err
		}
	}
	return nil
}

// check counts one check for each operation, and returns the error for Run, or nil.
func (w *Watchdog) check() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.failedSync != nil {
		return fmt.Errorf("the disk has failed: %w", w.failedSync)
	}

	for o := range w.operations {
		o.taken += checkEvery
		if o.taken > Deadline {
			return fmt.Errorf("the disk hangs: %s has taken %v, at most %v is allowed", o.what, o.taken, Deadline)
		}
	}
	return nil
}

// noteSync takes the result of a directory's sync, and returns the one for the caller. The first failure is final.
//
// A file whose sync fails is written again, but all tasks share the directories. For example, a purge fails to sync the
// one with the segments, and retries. The sync for the next segment could then succeed without making it durable, and
// the log would drop its messages.
func (w *Watchdog) noteSync(err error) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.failedSync == nil && disk.IsFailedSync(err) {
		w.failedSync = err
	}
	return cmp.Or(w.failedSync, err)
}

// Files wraps f and watches each call that changes a file. It ignores reads, because a hanging read
// blocks only its caller.
func (w *Watchdog) Files(f disk.FS) disk.FS { return watchedFS{f, w} }

type watchedFS struct {
	disk.FS
	watchdog *Watchdog
}

// Create implements disk.FS.
func (f watchedFS) Create(name string) (disk.File, error) {
	defer f.watchdog.Begin("creating " + name)()
	file, err := f.FS.Create(name)
	return watchedFile{file, f.watchdog, name}, err
}

// Append implements disk.FS.
func (f watchedFS) Append(name string) (disk.File, error) {
	defer f.watchdog.Begin("opening " + name)()
	file, err := f.FS.Append(name)
	return watchedFile{file, f.watchdog, name}, err
}

// Rename implements disk.FS.
func (f watchedFS) Rename(oldName, newName string) error {
	defer f.watchdog.Begin("renaming " + oldName)()
	return f.FS.Rename(oldName, newName)
}

// Remove implements disk.FS.
func (f watchedFS) Remove(name string) error {
	defer f.watchdog.Begin("removing " + name)()
	return f.FS.Remove(name)
}

// SyncDir implements disk.FS.
func (f watchedFS) SyncDir(dir string) error {
	defer f.watchdog.Begin("syncing directory " + dir)()
	return f.watchdog.noteSync(f.FS.SyncDir(dir))
}

type watchedFile struct {
	disk.File
	watchdog *Watchdog
	name     string
}

// Write implements disk.File.
func (f watchedFile) Write(b []byte) (int, error) {
	defer f.watchdog.Begin("writing " + f.name)()
	return f.File.Write(b)
}

// Sync implements disk.File.
func (f watchedFile) Sync() error {
	defer f.watchdog.Begin("syncing " + f.name)()
	return f.File.Sync()
}
