// Package disk abstracts the file system. OS is the real one. Mem is an in-memory file system for tests that can
// simulate power cuts and failing disks. Mem gives the guarantees of FS and no others. So if code assumes stronger
// guarantees, it fails in a test.
package disk

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"path"
	"strings"
	"sync"
)

// FS is a directory tree. Names are relative to its root, as in fs.ValidPath. Errors include the file name and
// wrap the errors of io/fs. An FS is safe for concurrent use.
type FS interface {
	// Create creates or truncates a file for writing. Its name is durable after SyncDir.
	Create(name string) (File, error)
	// Append opens an existing file for writing at its end.
	Append(name string) (File, error)
	// Open opens an existing file for reading.
	Open(name string) (File, error)
	// Rename moves a file, and replaces newName atomically. It is durable after SyncDir of both parents.
	Rename(oldName, newName string) error
	// Remove deletes a file. The removal is durable after SyncDir. A file that is already open can still be read.
	Remove(name string) error
	// MkdirAll creates a directory and its parents, durably. Before the first call, a crash can lose the whole tree.
	MkdirAll(dir string) error
	// List returns the entries of a directory, sorted by name.
	List(dir string) ([]fs.FileInfo, error)
	// SyncDir makes creations, renames and removals in a directory durable.
	SyncDir(dir string) error
}

// File is an open file. One goroutine may write it, from start to end, while others read it.
type File interface {
	io.Writer
	io.ReaderAt
	io.Closer
	// Sync makes the contents durable. If it fails, everything written since the last successful Sync can be lost,
	// even if a later Sync succeeds.
	Sync() error
	Size() (int64, error)
}

// IOLock is a mutex that can be held during I/O. It is a channel, because the fake clock of testing/synctest can't
// advance while a goroutine waits for a sync.Mutex.
type IOLock chan struct{}

func NewIOLock() IOLock { return make(IOLock, 1) }

func (l IOLock) Lock() { l <- struct{}{} }

func (l IOLock) Unlock() { <-l }

// TempSuffix is the suffix of unfinished files, which can be removed at the next start.
const TempSuffix = ".tmp"

// Incidental reports whether a file was created by the file system or by a tool, for example lost+found,
// .nfs0001 or .DS_Store. A directory with only such files counts as empty.
func Incidental(name string) bool { return name == "lost+found" || strings.HasPrefix(name, ".") }

// ReadFile opens a file and calls read with its contents.
func ReadFile(fsys FS, name string, read func(io.Reader) error) error {
	f, err := fsys.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	return read(io.NewSectionReader(f, 0, math.MaxInt64))
}

// WriteFile creates dir/name and calls write to fill it. A crash never leaves a partial file under that name.
func WriteFile(fsys FS, dir, name string, write func(io.Writer) error) error {
	final := path.Join(dir, name)
	temp := final + TempSuffix
	err := WriteSynced(fsys, temp, write)
	if err == nil {
		err = fsys.Rename(temp, final)
	}
	if err != nil {
		_ = fsys.Remove(temp) // if this fails, the next start removes it
	} else {
		err = fsys.SyncDir(path.Dir(final))
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", final, err)
	}
	return nil
}

// WriteBytes is WriteFile for contents that are already in memory.
func WriteBytes(fsys FS, dir, name string, b []byte) error {
	return WriteFile(fsys, dir, name, func(w io.Writer) error {
		_, err := w.Write(b)
		return err
	})
}

// writers lets WriteSynced reuse its buffers, because many files are much smaller than a buffer. Linux caches a large
// write in large pages, which costs less per byte.
var writers = sync.Pool{New: func() any { return bufio.NewWriterSize(nil, 256<<10) }}

// WriteSynced creates a file and syncs its contents. It doesn't sync the directory, so a crash can still lose the file.
func WriteSynced(fsys FS, name string, write func(io.Writer) error) (err error) {
	f, err := fsys.Create(name)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()

	w := writers.Get().(*bufio.Writer)
	defer func() {
		w.Reset(nil)
		writers.Put(w)
	}()
	w.Reset(InPieces(f, syncBehind(f)))

	if err := write(w); err != nil {
		return err
	}
	if err := w.Flush(); err != nil {
		return err
	}
	return f.Sync()
}

// PieceBytes is how much InPieces writes between two calls of its callback.
const PieceBytes = 2 << 20

// InPieces returns a writer that calls sync whenever it has written PieceBytes to w. Use it for large files. A sync of
// the Raft log waits behind all other writes to the device, so syncing a large file at once would stall publishers.
func InPieces(w io.Writer, sync func() error) io.Writer { return &pieceWriter{w: w, sync: sync} }

// piecesPerSync is how many pieces syncBehind lets pass between two real syncs.
const piecesPerSync = 8

// syncBehind returns a callback for InPieces with which the device takes one piece while the caller produces the next.
// Some file systems ignore WriteBehind, so it also syncs from time to time.
func syncBehind(f File) func() error {
	pieces := 0
	return func() error {
		if pieces++; pieces%piecesPerSync == 0 {
			return f.Sync()
		}
		return WriteBehind(f)
	}
}

// Buffered is a File that can go to its device in the background.
type Buffered interface {
	// WriteBehind implements the function WriteBehind.
	WriteBehind() error
}

// WriteBehind waits until the device has taken what the previous call has sent, and starts to send it all newer bytes.
// That makes nothing durable, but an error means the same as one of Sync. A file that isn't Buffered is synced instead.
func WriteBehind(f File) error {
	if x, ok := f.(Buffered); ok {
		return x.WriteBehind()
	}
	return f.Sync()
}

type pieceWriter struct {
	w        io.Writer
	sync     func() error
	unsynced int
}

func (p *pieceWriter) Write(b []byte) (written int, err error) {
	for written < len(b) && err == nil {
		var n int
		n, err = p.w.Write(b[written:min(len(b), written+PieceBytes-p.unsynced)])
		written += n
		p.unsynced += n
		if p.unsynced == PieceBytes && err == nil {
			err = p.sync()
			p.unsynced = 0
		}
	}
	return written, err
}

// Cached is a File that takes hints for the page cache. A wrapper of files must implement it, or the hints are lost.
type Cached interface {
	// Forget implements the function Forget.
	Forget()
	// ReadAhead implements the function ReadAhead.
	ReadAhead(off, n int64)
}

// Impatient is a File that can tell whether a read would wait for the device.
type Impatient interface {
	// ReadIfCached implements the function ReadIfCached.
	ReadIfCached(b []byte, off int64) bool
}

// ReadIfCached fills b from the page cache. It returns false if that lacks some of the bytes, and after any error. A
// file that can't tell what is cached is simply read.
func ReadIfCached(f File, b []byte, off int64) bool {
	if x, ok := f.(Impatient); ok {
		return x.ReadIfCached(b, off)
	}
	n, _ := f.ReadAt(b, off)
	return n == len(b)
}

// Forget asks the operating system to drop the file from the page cache, so that the next reads come from the
// device. It does nothing on systems other than Linux.
// Call it before you check a file for damage, which the cached copy would hide.
func Forget(f File) {
	if x, ok := f.(Cached); ok {
		x.Forget()
	}
}

// ReadAhead asks the operating system to start reading n bytes at an offset into the page cache. It doesn't wait for
// them. It does nothing on systems other than Linux.
func ReadAhead(f File, off, n int64) {
	if x, ok := f.(Cached); ok {
		x.ReadAhead(off, n)
	}
}

func validate(op string, names ...string) error {
	for _, name := range names {
		if !fs.ValidPath(name) {
			return &fs.PathError{Op: op, Path: name, Err: fs.ErrInvalid}
		}
	}
	return nil
}

func notFile(op, name string) error {
	return &fs.PathError{Op: op, Path: name, Err: fmt.Errorf("it is a directory: %w", fs.ErrInvalid)}
}
