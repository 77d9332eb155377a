package disk

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"slices"
	"syscall"
)

// ErrIrregular is the error of a confined FS for a file that it doesn't open.
var ErrIrregular = errors.New("it is a link or a special file: put a regular file in its place")

// Confined is like OS, for a directory that others can write to, such as a backup. No link leads out of the root, and
// only regular files are opened. Create replaces an existing file instead of writing through it.
//
// Without these rules, another user could plant a link, and make this process read or overwrite any of its files.
//
// If the process runs as root, a new file in one of the public directories gets the owner of that directory, who could
// otherwise not read it. Anyone may have planted the directory, so such files must not be secret. An object store in a
// directory uses that for the records of its fence.
func Confined(root string, public ...string) FS {
	return confined{osFS{root: root, sync: syncDirectory}, public}
}

type confined struct {
	os     osFS
	public []string
}

// in opens the root for one call, because it may not exist yet, or be mounted later.
func (c confined) in(call func(*os.Root) error) error {
	root, err := os.OpenRoot(c.os.root)
	if err != nil {
		return err
	}
	defer root.Close()
	return call(root)
}

func (c confined) Create(name string) (file File, err error) {
	err = c.in(func(root *os.Root) error {
		if info, err := root.Lstat(name); err == nil && !info.IsDir() {
			if err := root.Remove(name); err != nil {
				return err
			}
		}

		f, err := root.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return err
		}

		if os.Geteuid() == 0 && slices.Contains(c.public, path.Dir(name)) {
			if dir, err := root.Stat(path.Dir(name)); err == nil {
				_ = f.Chown(int(dir.Sys().(*syscall.Stat_t).Uid), -1) // some file systems have no owners
			}
		}

		file = osFile{f}
		return nil
	})
	return file, err
}

func (c confined) Append(name string) (File, error) { return c.open(name, os.O_RDWR|os.O_APPEND) }

func (c confined) Open(name string) (File, error) { return c.open(name, os.O_RDONLY) }

func (c confined) open(name string, flag int) (file File, err error) {
	err = c.in(func(root *os.Root) error {
		if info, err := root.Lstat(name); err == nil && !info.Mode().IsRegular() {
			return &fs.PathError{Op: "open", Path: c.os.full(name), Err: ErrIrregular}
		}

		f, err := root.OpenFile(name, flag|syscall.O_NONBLOCK, 0) // it may have become a pipe just now
		if err == nil {
			file = osFile{f}
		}
		return err
	})
	return file, err
}

func (c confined) Rename(oldName, newName string) error {
	return c.in(func(root *os.Root) error { return root.Rename(oldName, newName) })
}

func (c confined) Remove(name string) error {
	return c.in(func(root *os.Root) error { return root.Remove(name) })
}

// checkDir returns an error if dir or one of its parents exists, but isn't a real directory.
func (c confined) checkDir(dir string) error {
	for ; dir != path.Dir(dir); dir = path.Dir(dir) {
		if info, err := os.Lstat(c.os.full(dir)); err == nil && !info.IsDir() {
			return &fs.PathError{Op: "open", Path: c.os.full(dir), Err: errors.New("it must be a directory, and not a link")}
		}
	}
	return nil
}

func (c confined) MkdirAll(dir string) error {
	if err := c.checkDir(dir); err != nil {
		return err
	}
	return c.os.MkdirAll(dir)
}

func (c confined) List(dir string) ([]fs.FileInfo, error) {
	if err := c.checkDir(dir); err != nil {
		return nil, err
	}
	return c.os.List(dir)
}

func (c confined) SyncDir(dir string) error {
	if err := c.checkDir(dir); err != nil {
		return err
	}
	return c.os.SyncDir(dir)
}
