// Package objects defines the interface to an object store, and implements it for a directory. Package
// segments/objects/s3 implements it for S3.
package objects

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
	"syscall"
	"time"

	"chorale/internal/disk"
)

// MaxOutage is how long a job, such as an upload, a rewrite or a backup, waits for a store that doesn't answer. Without
// a limit, a scheduled backup would never report a failure.
const MaxOutage = 15 * time.Minute

var (
	// ErrNotFound means that the store works, but has no object with that key.
	ErrNotFound = errors.New("the object doesn't exist")
	// ErrRefused means that the store works, but won't do what was asked, for example with these credentials.
	ErrRefused = errors.New("refused")
)

// IsRefusal reports whether an error of a Store will last until an operator acts, so that waiting is useless.
func IsRefusal(err error) bool {
	refusals := []error{ErrRefused, fs.ErrPermission, syscall.ENOSPC, syscall.EDQUOT, syscall.EROFS}
	return slices.ContainsFunc(refusals, func(refusal error) bool { return errors.Is(err, refusal) })
}

// Store holds objects. A key is a relative path with slashes. Errors never contain credentials. A Store is safe for
// concurrent use. If a method is blocked in the operating system, it may return long after its context has ended.
// A Store repeats no request; package cold does.
type Store interface {
	// Put creates or replaces an object, atomically and durably. It stores nothing if r fails before it has
	// returned size bytes. It may rewind r to compute a checksum first, and then stores only bytes that match it.
	Put(ctx context.Context, key string, r io.ReadSeeker, size int64) error
	// Get returns n > 0 bytes of an object, starting at off. It returns fewer bytes if the object ends earlier.
	Get(ctx context.Context, key string, off, n int64) (io.ReadCloser, error)
	// List returns one page of the objects in a directory and its subdirectories. The directory "." is the whole store.
	// token is "" for the first page, and otherwise the Next of the page before.
	List(ctx context.Context, dir, token string) (Page, error)
	// Delete deletes an object, durably. It succeeds if the object doesn't exist.
	Delete(ctx context.Context, key string) error
	// String returns the URL of the store.
	String() string
}

// Page is a part of a listing. It can be empty although more pages follow: S3 answers so while it passes over the
// delete markers of a bucket with versioning.
type Page struct {
	Sizes map[string]int64 // by key
	Next  string           // the token of the next page, or "" after the last
}

// Sizes returns the size of each object in a directory and its subdirectories, by key.
func Sizes(ctx context.Context, s Store, dir string) (map[string]int64, error) {
	return JoinPages(func(token string) (Page, error) { return s.List(ctx, dir, token) }, func(int64) {})
}

// JoinPages returns the sizes from all pages of a listing. After each page, it reports the number of objects so far.
func JoinPages(list func(token string) (Page, error), report func(int64)) (map[string]int64, error) {
	sizes := map[string]int64{}
	requested := map[string]bool{}
	for token := ""; !requested[token]; {
		requested[token] = true
		page, err := list(token)
		if err != nil {
			return nil, err
		}

		maps.Copy(sizes, page.Sizes)
		report(int64(len(sizes)))
		if token = page.Next; token == "" {
			return sizes, nil
		}
	}
	return nil, errors.New("the service repeats a page of its listing, so the listing would never end")
}

// Multipart is a Store that takes large objects only in parts. The object appears when CompleteParts succeeds.
type Multipart interface {
	// MaxPutBytes returns the size of the largest object that Put accepts.
	MaxPutBytes() int64
	// PartBytes returns the size of the parts of an object, except for the last.
	PartBytes(size int64) int64
	// BeginParts starts an upload, and returns its ID.
	BeginParts(ctx context.Context, key string) (id string, err error)
	// PutPart creates or replaces a part. The first has the number 1. Like Put, it may rewind r.
	PutPart(ctx context.Context, key, id string, number int, r io.ReadSeeker, size int64) (tag string, err error)
	// CompleteParts joins the parts, given the tag of each.
	CompleteParts(ctx context.Context, key, id string, tags []string) error
	// AbortParts deletes the parts of an upload that won't be completed.
	AbortParts(ctx context.Context, key, id string) error
}

// Dir is a Store in a directory that all nodes share. The directory must exist. If it doesn't, its file system probably
// isn't mounted, so all methods fail.
type Dir struct {
	FS  disk.FS
	URL string
}

func (d Dir) String() string { return d.URL }

// absent returns an error if the whole directory is absent.
// Otherwise a missing mount would look as if all objects were lost, or were deleted successfully.
func (d Dir) absent() error {
	if _, err := d.FS.List("."); err != nil {
		return fmt.Errorf("the directory can't be read: %v", err)
	}
	return nil
}

// Put implements Store.
func (d Dir) Put(_ context.Context, key string, r io.ReadSeeker, size int64) error {
	err := d.absent()
	if err == nil {
		err = d.FS.MkdirAll(path.Dir(key))
	}
	if err != nil {
		return err
	}

	temp := key + "." + rand.Text() + disk.TempSuffix // several nodes may write the same key
	err = disk.WriteSynced(d.FS, temp, func(w io.Writer) error {
		_, err := io.CopyN(w, r, size)
		return err
	})
	if err == nil {
		err = d.FS.Rename(temp, key)
	}
	if err != nil {
		_ = d.FS.Remove(temp) // if this fails, List shows the file
		return err
	}
	return d.FS.SyncDir(path.Dir(key))
}

// Get implements Store.
func (d Dir) Get(_ context.Context, key string, off, n int64) (io.ReadCloser, error) {
	f, err := d.FS.Open(key)
	if errors.Is(err, fs.ErrNotExist) {
		if err = d.absent(); err == nil {
			err = ErrNotFound
		}
	}
	if err != nil {
		return nil, err
	}

	return struct {
		io.Reader
		io.Closer
	}{io.NewSectionReader(f, off, n), f}, nil
}

// List implements Store. A directory has only one page.
func (d Dir) List(_ context.Context, dir, _ string) (Page, error) {
	page := Page{Sizes: map[string]int64{}}
	return page, d.walk(dir, page.Sizes)
}

// walk adds the files in a directory and its subdirectories to sizes.
func (d Dir) walk(dir string, sizes map[string]int64) error {
	entries, err := d.FS.List(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return d.absent()
	}
	if err != nil {
		return err
	}

	for _, e := range entries {
		// Incidental files, such as lost+found and .nfs0001, come from the file system or from tools.
		switch key := path.Join(dir, e.Name()); {
		case disk.Incidental(e.Name()):
		case e.IsDir():
			if err := d.walk(key, sizes); err != nil {
				return err
			}
		default:
			sizes[key] = e.Size()
		}
	}
	return nil
}

// Delete implements Store.
func (d Dir) Delete(_ context.Context, key string) error {
	switch err := d.FS.Remove(key); {
	case errors.Is(err, fs.ErrNotExist):
		return d.absent()
	case err != nil:
		return err
	}
	return d.FS.SyncDir(path.Dir(key))
}
