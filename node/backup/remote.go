package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"

	"chorale/internal/disk"
	"chorale/segments/objects"
	"chorale/segments/objects/cold"
)

// readBytes is how much of an object one request reads.
const readBytes = 8 << 20

// ErrTakenOver means that a later run has locked the same place in an object store.
var ErrTakenOver = errors.New("another backup to the same place has started, and continues this one's work")

// objectStoreFailure is an error of the object store. It says nothing about the state of the backup.
type objectStoreFailure struct{ cause error }

func (e *objectStoreFailure) Error() string {
	return fmt.Sprintf("%v: check the URL, the credentials and the store, and try again", e.cause)
}

func (e *objectStoreFailure) Unwrap() error { return e.cause }

// Remote is the directory of a backup in an object store. It implements as much of disk.FS as this package needs. A
// new file stays in a local directory until it is renamed, which uploads it. A Remote isn't safe for concurrent use.
//
// So taking, verifying and restoring use the same code for a directory and for a store. That code writes each file
// under a temporary name, and renames it when it is complete.
type Remote struct {
	ctx    context.Context // disk.FS has no contexts
	client *cold.Client
	local  disk.FS
	staged map[string]bool // the files in the local directory
	runID  string          // what this run has written to LockFile
}

// OpenRemote returns the backup in a store, for reading. Its requests wait through an outage, until ctx ends. The
// caller must call Close.
func OpenRemote(ctx context.Context, store objects.Store) *Remote {
	return &Remote{ctx: ctx, client: cold.ForJob(store), staged: map[string]bool{}}
}

// Close releases the connection to the store.
func (s *Remote) Close() { s.client.Close() }

// Lock allows writing. stagingDir needs room for the state and one data file.
//
// Two runs must not write at once, because each deletes files that the other needs. An object store has no
// locks that end with their process. So the newest run wins: after it has called Lock, the changes of earlier
// runs fail with ErrTakenOver.
func (s *Remote) Lock(stagingDir disk.FS) error {
	s.local, s.runID = stagingDir, rand.Text()
	if err := stagingDir.MkdirAll(dataDir); err != nil {
		return err
	}

	err := s.client.Put(s.ctx, LockFile, strings.NewReader(s.runID), int64(len(s.runID)))
	if errors.Is(err, cold.ErrDamaged) { // Put has read back another run's ID
		return ErrTakenOver
	}
	s.client.GuardChanges(s.checkLock)
	return objectStoreError(err)
}

// checkLock returns ErrTakenOver unless LockFile still has this run's ID. It is called before each attempt at a change.
func (s *Remote) checkLock() error {
	b, err := s.client.ReadPart(s.ctx, LockFile, 0, int64(len(s.runID))+1)
	if errors.Is(err, objects.ErrNotFound) || (err == nil && string(b) != s.runID) {
		return ErrTakenOver
	}
	return err
}

func objectStoreError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, ErrTakenOver):
		return ErrTakenOver
	}
	return &objectStoreFailure{err}
}

// Create implements disk.FS.
func (s *Remote) Create(name string) (disk.File, error) {
	if s.local == nil {
		return nil, &fs.PathError{Op: "create", Path: name, Err: fs.ErrPermission}
	}
	s.staged[name] = true
	return s.local.Create(name)
}

// Append implements disk.FS. It always fails.
func (s *Remote) Append(name string) (disk.File, error) {
	return nil, &fs.PathError{Op: "append", Path: name, Err: errors.ErrUnsupported}
}

// Open implements disk.FS.
func (s *Remote) Open(name string) (disk.File, error) {
	if s.staged[name] {
		return s.local.Open(name)
	}
	o := &object{remote: s, key: name}
	if err := o.fetch(0); err != nil {
		return nil, err
	}
	return o, nil
}

// Rename implements disk.FS. It uploads a file from Create, and reads it back.
func (s *Remote) Rename(oldName, newName string) error {
	if !s.staged[oldName] {
		return &fs.PathError{Op: "rename", Path: oldName, Err: errors.ErrUnsupported}
	}
	f, err := s.local.Open(oldName)
	if err != nil {
		return err
	}

	size, err := f.Size()
	if err == nil {
		err = objectStoreError(s.client.Put(s.ctx, newName, f, size))
	}
	if errors.Is(err, cold.ErrDamaged) && path.Dir(newName) == dataDir { // the next run would keep it without reading it
		err = errors.Join(err, s.Remove(newName))
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	return s.Remove(oldName)
}

// Remove implements disk.FS.
func (s *Remote) Remove(name string) error {
	if s.staged[name] {
		delete(s.staged, name)
		return s.local.Remove(name)
	}
	if s.local == nil {
		return &fs.PathError{Op: "remove", Path: name, Err: fs.ErrPermission}
	}
	return objectStoreError(s.client.Delete(s.ctx, name))
}

// MkdirAll implements disk.FS. An object store has no directories.
func (s *Remote) MkdirAll(string) error { return nil }

// SyncDir implements disk.FS. Each change of an object store is durable at once.
func (s *Remote) SyncDir(string) error { return nil }

// List implements disk.FS. It lists only what is in the store.
func (s *Remote) List(dir string) ([]fs.FileInfo, error) {
	sizes, err := s.client.List(s.ctx, dir)
	if err != nil {
		return nil, objectStoreError(err)
	}

	entries := map[string]fs.FileInfo{}
	for key, size := range sizes {
		name, _, isDir := strings.Cut(strings.TrimPrefix(key, dir+"/"), "/")
		if name != "" { // some tools create an empty object for a directory
			entries[name] = entry{name: name, size: size, isDir: isDir}
		}
	}
	return slices.SortedFunc(maps.Values(entries), func(a, b fs.FileInfo) int {
		return strings.Compare(a.Name(), b.Name())
	}), nil
}

// entry has the methods of fs.FileInfo that this package calls.
type entry struct {
	fs.FileInfo
	name  string
	size  int64
	isDir bool
}

func (e entry) Name() string { return e.name }
func (e entry) Size() int64  { return e.size }
func (e entry) IsDir() bool  { return e.isDir }

// object is an open file in the store. It keeps the part that it read last, because files are read from start to end.
type object struct {
	remote *Remote
	key    string
	start  int64
	part   []byte // shorter than readBytes at the end of the object
}

func (o *object) fetch(off int64) error {
	part, err := o.remote.client.ReadPart(o.remote.ctx, o.key, off, readBytes)
	if errors.Is(err, objects.ErrNotFound) {
		return &fs.PathError{Op: "read", Path: o.key, Err: fs.ErrNotExist}
	} else if err != nil {
		return objectStoreError(err)
	}
	o.start, o.part = off, part
	return nil
}

// ReadAt implements disk.File.
func (o *object) ReadAt(b []byte, off int64) (n int, err error) {
	for n < len(b) {
		switch at := off + int64(n) - o.start; {
		case at >= 0 && at < int64(len(o.part)):
			n += copy(b[n:], o.part[at:])
		case at >= 0 && len(o.part) < readBytes:
			return n, io.EOF
		default:
			if err := o.fetch(off + int64(n)); err != nil {
				return n, err
			}
		}
	}
	return n, nil
}

// Size implements disk.File.
func (o *object) Size() (int64, error) {
	// A short part ends where the object ends. An empty one may have been read beyond the end.
	if len(o.part) < readBytes && (len(o.part) > 0 || o.start == 0) {
		return o.start + int64(len(o.part)), nil
	}
	sizes, err := o.remote.client.List(o.remote.ctx, path.Dir(o.key))
	return sizes[o.key], objectStoreError(err)
}

func (o *object) Write([]byte) (int, error) { return 0, errors.ErrUnsupported }
func (o *object) Sync() error               { return nil }
func (o *object) Close() error              { return nil }
