// Package files manages the data files on a node's disk. All readers of a file share one handle. A file that is
// marked for deletion (dropped) stays on the disk until its last reader has finished. The package also stores
// unfinished downloads.
package files

import (
	"context"
	"errors"
	"fmt"
	"time"

	"chorale/internal/disk"
	"chorale/segments/format"
	"chorale/segments/manifest"
)

// keepOpen is the longest time that a file stays open without readers. A load reads only a few blocks, so opening and
// closing the file for each load would cost as much as the reads.
const keepOpen = time.Second

// File is a data file on the disk. It is open while it has readers, and for at most keepOpen afterwards. After Drop, it
// is closed and deleted as soon as every Ref and Acquire has ended. Safe for concurrent use.
type File struct {
	*format.File
	Meta manifest.FileMeta
	// Remote is nil unless the file is read from the object store. Such a file is never dropped.
	Remote Remote

	dir *Directory

	// mu guards the remaining fields. 0 <= readers <= refs.
	mu      disk.IOLock
	handle  disk.File // nil while the file is closed
	readers int       // active Acquire calls
	refs    int       // active Ref and Acquire calls
	closing bool      // a timer will close the handle, unless the file has readers then
	dropped bool
	damaged bool // the file is corrupt or has disappeared
}

// Remote is the handle of a file in the object store. Its errors are of type *MissingError. The parts that are passed
// to its methods must be sorted by offset.
type Remote interface {
	disk.File
	// ReadParts implements format.PartReader. The parts needn't be neighbours: buf gets their bytes without the gaps.
	ReadParts(parts []format.Part, buf []byte) error
	// Prefetch starts to fetch parts into the cache.
	Prefetch(parts []format.Part)
	// Hurry is like Prefetch, but passes the requests that wait in the queue. It is for a few small parts.
	Hurry(parts []format.Part)
	// ForJob returns a handle whose ReadParts waits through an outage of the store, until ctx ends.
	ForJob(ctx context.Context) Remote
	// Cost returns what it would take to fetch the parts that aren't cached.
	Cost(parts []format.Part) (requests, bytes uint64)
}

// NewRemote returns a file that is read from the object store.
func NewRemote(f *format.File, meta manifest.FileMeta, r Remote) *File {
	return &File{File: f, Meta: meta, Remote: r, mu: disk.NewIOLock()}
}

var (
	// ErrDropped is returned for a dropped file. The caller must try again with the current view of the history.
	ErrDropped = errors.New("the file was dropped")
	// ErrNotHere means that a needed file is not on this node. The node may fetch it later.
	ErrNotHere = errors.New("the file with this part of the stream is not on this node")
)

// MissingError is an ErrNotHere that names the missing file and the position of the reader.
type MissingError struct {
	Meta     manifest.FileMeta
	Position uint64
	Cause    error // why the object store didn't supply the file, or nil
	Outage   bool  // the cause is a failure of the store, not a refusal or a lost or damaged object
}

// IsOutage reports whether a read has failed because the object store has.
func IsOutage(err error) bool {
	missing, ok := errors.AsType[*MissingError](err)
	return ok && missing.Outage
}

// Error implements error.
func (e *MissingError) Error() string {
	if e.Cause != nil {
		return fmt.Sprintf("messages %d to %d are in the object store, but %v", e.Meta.First, e.Meta.Last, e.Cause)
	}
	return fmt.Sprintf("%v: %s, for position %d", ErrNotHere, e.Meta.Name(), e.Position)
}

// Unwrap returns ErrNotHere.
func (e *MissingError) Unwrap() error { return ErrNotHere }

// Ref keeps the file on the disk until Unref is called. It returns ErrDropped if the file has already been deleted.
// Unlike Acquire, it needs no file descriptor, so a scan can hold many files between its reads.
func (f *File) Ref() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.ref()
}

func (f *File) ref() error {
	if f.dropped && f.refs == 0 {
		return ErrDropped
	}
	f.refs++
	return nil
}

// Unref ends one Ref. It returns an error if deleting a dropped file fails.
func (f *File) Unref() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.unref()
}

func (f *File) unref() error {
	f.refs--
	if f.refs < f.readers {
		panic(fmt.Sprintf("files: %s has %d refs and %d readers", f.Path, f.refs, f.readers))
	}
	if f.refs == 0 && f.dropped {
		return f.dir.remove(f)
	}
	return nil
}

// Acquire is like Ref, but also opens the file. If the file has disappeared, the error wraps fs.ErrNotExist.
func (f *File) Acquire() (disk.File, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.ref(); err != nil {
		return nil, err
	}

	if f.Remote != nil {
		f.handle = f.Remote
	} else if f.handle == nil {
		h, err := f.dir.fs.Open(f.Path)
		if err != nil {
			return nil, errors.Join(err, f.unref())
		}
		f.handle = h
	}
	f.readers++
	return f.handle, nil
}

// Release ends one Acquire. It returns an error if deleting a dropped file fails.
func (f *File) Release() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.readers--
	if f.readers < 0 {
		panic(fmt.Sprintf("files: %s has %d readers", f.Path, f.readers))
	}

	// An open file keeps its bytes on the disk, even after it is deleted. So an erasure needs it closed at once.
	unwanted := f.dropped || f.damaged
	if f.Remote == nil && f.dir.afterFunc != nil && !unwanted {
		f.closeLater()
	} else {
		f.closeUnused()
	}
	return f.unref()
}

// closeLater calls closeUnused within keepOpen. The caller holds f.mu.
func (f *File) closeLater() {
	if f.closing {
		return
	}

	f.closing = true
	f.dir.afterFunc(keepOpen, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.closing = false
		f.closeUnused()
	})
}

// closeUnused closes the handle unless it has readers. The caller holds f.mu.
func (f *File) closeUnused() {
	if f.readers == 0 && f.handle != nil {
		_ = f.handle.Close() // the file was only read, so an error loses nothing
		f.handle = nil
	}
}

// Drop deletes the file as soon as every Ref and Acquire has ended.
func (f *File) Drop() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.dropped = true
	f.closeUnused()
	if f.refs == 0 {
		return f.dir.remove(f)
	}
	return nil
}

// MarkDamaged marks the file as damaged or absent. It returns false if it was marked already.
// So only one of the readers that find the damage quarantines the file.
func (f *File) MarkDamaged() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	first := !f.damaged
	f.damaged = true
	f.closeUnused()
	return first
}
