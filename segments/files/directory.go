package files

import (
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"time"

	"chorale/internal/disk"
	"chorale/segments/format"
	"chorale/segments/manifest"
)

// Directory keeps an old File from deleting a newer file with the same path. File names depend only on the contents, so
// a new file can get the name of a dropped file that still has readers. Therefore one File owns each path, and only the
// owner can delete the file from the disk.
//
// A file is dropped when the history no longer needs it. Its last reader then deletes it, which can be much later.
type Directory struct {
	fs        disk.FS
	afterFunc func(time.Duration, func()) *time.Timer // may be nil
	removing  disk.IOLock                             // held while a file is deleted; taken before mu

	mu     sync.Mutex
	owners map[string]*File // by path
}

// NewDirectory returns a Directory without files. afterFunc is time.AfterFunc. If it is nil, a file is closed as soon
// as it has no reader.
func NewDirectory(fsys disk.FS, afterFunc func(time.Duration, func()) *time.Timer) *Directory {
	return &Directory{fs: fsys, afterFunc: afterFunc, removing: disk.NewIOLock(), owners: make(map[string]*File)}
}

// Disown takes a path away from the File that owns it. That File then can't delete a new file with the same path. Call
// Disown before you move a new file to the path.
func (d *Directory) Disown(path string) {
	d.removing.Lock()
	defer d.removing.Unlock()
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.owners, path)
}

// New adds a file that was just written.
func (d *Directory) New(f *format.File, meta manifest.FileMeta) *File {
	x := &File{File: f, Meta: meta, dir: d, mu: disk.NewIOLock()}
	x.Own()
	return x
}

// Own makes f the owner of its path, replacing any previous owner. It doesn't wait for I/O.
// If two Files have one path, the history calls Own on the one that it keeps using.
func (f *File) Own() {
	f.dir.mu.Lock()
	defer f.dir.mu.Unlock()
	f.dir.owners[f.Path] = f
}

// IsOwner reports whether f owns its path, so that Drop would delete the file from the disk.
func (f *File) IsOwner() bool {
	f.dir.mu.Lock()
	defer f.dir.mu.Unlock()
	return f.dir.owners[f.Path] == f
}

// remove deletes f from the disk, but only if f owns its path.
func (d *Directory) remove(f *File) error {
	d.removing.Lock()
	defer d.removing.Unlock()

	d.mu.Lock()
	owner := d.owners[f.Path] == f
	if owner {
		delete(d.owners, f.Path)
	}
	d.mu.Unlock()

	if !owner {
		return nil
	}
	if err := d.fs.Remove(f.Path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Adopt adds a file that was downloaded, or written before a restart. It compares only the size, the header and the
// footer with meta. The rest is verified when it is read. The error wraps fs.ErrNotExist, format.ErrCorrupt,
// ErrForeign or ErrNewer.
func (d *Directory) Adopt(path string, meta manifest.FileMeta) (*File, error) {
	h, err := d.fs.Open(path)
	if err != nil {
		return nil, err
	}
	defer h.Close()

	size, err := h.Size()
	if err != nil {
		return nil, err
	}
	f, err := format.Open(h, size, path)
	if err != nil {
		return nil, err
	}

	if size != meta.Bytes || f.Footer.Sum != meta.Sum || f.Header != meta.Header() {
		return nil, f.Damage(0,
			fmt.Errorf("it is a different file: seqs %d to %d, %d bytes, footer checksum %08x; want %d to %d, %d, %08x",
				f.Header.First, f.Header.Last, size, f.Footer.Sum, meta.First, meta.Last, meta.Bytes, meta.Sum))
	}
	return d.New(f, meta), nil
}
