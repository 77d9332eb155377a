package disk

import (
	"errors"
	"io/fs"
	"os"
	"regexp"
	"sync/atomic"
	"syscall"
	"time"
)

// This file tells a temporary lack of space or file descriptors, which a node can wait out, from a failing disk.

// TooManyOpen reports whether a call failed because no file descriptor was free. The disk is fine then, and the call
// can succeed after files or connections are closed.
func TooManyOpen(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}

// IsShortage reports whether an error comes from a temporary lack of resources: a full disk, an exhausted quota, or
// too many open files. The caller should wait and try again.
//
// After any other error, the disk may have lost data. A failed sync can lose data too, so it is never a shortage, even
// if the cause is a full disk.
func IsShortage(err error) bool {
	if TooManyOpen(err) {
		return true
	}

	var failed *fs.PathError
	var rename *os.LinkError
	full := errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
	return full && (errors.As(err, &rename) || (errors.As(err, &failed) && failed.Op != "sync" && failed.Op != "syncdir"))
}

// IsFailedSync reports whether an error comes from a sync that the disk has failed. The caller must not try again:
// later syncs of that file or directory can succeed without making anything durable.
func IsFailedSync(err error) bool {
	failed, ok := errors.AsType[*fs.PathError](err)
	neverBegan := TooManyOpen(err) || errors.Is(err, fs.ErrNotExist)
	return ok && (failed.Op == "sync" || failed.Op == "syncdir") && !neverBegan
}

// Patient returns a file system whose calls wait until a file descriptor is free, instead of failing. The
// callback is called once at the start of each shortage, from any goroutine.
// A node wraps its data directory in it, so that a shortage of descriptors doesn't look like a failing disk.
func Patient(fsys FS, short func(error)) FS { return &patient{FS: fsys, report: short} }

type patient struct {
	FS
	report func(error)
	short  atomic.Bool
}

func retry[T any](p *patient, call func() (T, error)) (T, error) {
	for {
		v, err := call()
		if !TooManyOpen(err) {
			p.short.Store(false)
			return v, err
		}

		if !p.short.Swap(true) {
			p.report(err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func (p *patient) Create(name string) (File, error) {
	return retry(p, func() (File, error) { return p.FS.Create(name) })
}

func (p *patient) Append(name string) (File, error) {
	return retry(p, func() (File, error) { return p.FS.Append(name) })
}

func (p *patient) Open(name string) (File, error) {
	return retry(p, func() (File, error) { return p.FS.Open(name) })
}

func (p *patient) List(dir string) ([]fs.FileInfo, error) {
	return retry(p, func() ([]fs.FileInfo, error) { return p.FS.List(dir) })
}

func (p *patient) SyncDir(dir string) error {
	_, err := retry(p, func() (struct{}, error) { return struct{}{}, p.FS.SyncDir(dir) })
	return err
}

func (p *patient) MkdirAll(dir string) error {
	_, err := retry(p, func() (struct{}, error) { return struct{}{}, p.FS.MkdirAll(dir) })
	return err
}

// failedGrowth matches the text of an fs.PathError at the end of a longer text.
var failedGrowth = regexp.MustCompile(`: (write|truncate) ([^:]+): ([a-z ]+)$`)

// ParseFull restores the cause of an error that a library has turned into text, as bbolt and hashicorp/raft
// do. If the text says that a file couldn't grow on a full disk, IsShortage recognizes the result. Other
// errors are returned unchanged.
func ParseFull(err error) error {
	if err == nil {
		return nil
	}

	m := failedGrowth.FindStringSubmatch(err.Error())
	for _, full := range []error{syscall.ENOSPC, syscall.EDQUOT} {
		if m != nil && m[3] == full.Error() {
			return &fs.PathError{Op: m[1], Path: m[2], Err: full}
		}
	}
	return err
}
