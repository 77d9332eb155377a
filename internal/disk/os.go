package disk

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// OS returns the real file system below a root directory. MkdirAll creates the root if necessary. Files have
// mode 0600, and directories have mode 0750. Unlike Mem, OS doesn't validate names.
func OS(root string) FS { return osFS{root: root, sync: syncDirectory} }

type osFS struct {
	root string
	sync func(directory string) error
}

func (o osFS) full(name string) string { return filepath.Join(o.root, filepath.FromSlash(name)) }

func (o osFS) Create(name string) (File, error) {
	return o.open(name, os.O_RDWR|os.O_CREATE|os.O_TRUNC)
}

func (o osFS) Append(name string) (File, error) { return o.open(name, os.O_RDWR|os.O_APPEND) }

// Open passes O_NONBLOCK, which means nothing for a regular file. Package os would otherwise make four system calls to
// set and clear that flag, and each short read opens its files.
func (o osFS) Open(name string) (File, error) { return o.open(name, os.O_RDONLY|syscall.O_NONBLOCK) }

func (o osFS) open(name string, flag int) (File, error) {
	f, err := os.OpenFile(o.full(name), flag, 0o600)
	if err != nil {
		return nil, err
	}
	return osFile{f}, nil
}

func (o osFS) Rename(oldName, newName string) error {
	return os.Rename(o.full(oldName), o.full(newName))
}

func (o osFS) Remove(name string) error { return os.Remove(o.full(name)) }

// MkdirAll syncs the parent of every directory from dir up to the root, even if the directory already exists. An
// earlier process may have created the directory and crashed before the sync.
func (o osFS) MkdirAll(dir string) error {
	full, err := filepath.Abs(o.full(dir))
	if err != nil {
		return err
	}
	root, err := filepath.Abs(o.root)
	if err != nil {
		return err
	}

	existed := filepath.Dir(root) // the nearest directory above the root that exists
	for !exists(existed) {
		existed = filepath.Dir(existed)
	}

	if err := os.MkdirAll(full, 0o750); err != nil {
		return err
	}

	for d := full; d != existed; {
		d = filepath.Dir(d)
		err := o.sync(d)
		if d == existed && errors.Is(err, fs.ErrPermission) {
			return nil // the operator created d, and this process isn't allowed to read it
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func exists(full string) bool {
	_, err := os.Stat(full)
	return !errors.Is(err, fs.ErrNotExist)
}

func (o osFS) List(dir string) ([]fs.FileInfo, error) {
	entries, err := os.ReadDir(o.full(dir))
	if err != nil {
		return nil, err
	}

	infos := make([]fs.FileInfo, 0, len(entries))
	for _, e := range entries {
		info, err := e.Info()
		if errors.Is(err, fs.ErrNotExist) {
			continue // removed since ReadDir
		}
		if err != nil {
			return nil, err
		}
		infos = append(infos, info)
	}
	return infos, nil
}

func (o osFS) SyncDir(dir string) error { return o.sync(o.full(dir)) }

func syncDirectory(full string) error {
	f, err := os.Open(full)
	if err != nil {
		return err
	}
	err = f.Sync()
	return errors.Join(err, f.Close())
}

type osFile struct{ *os.File }

func (o osFile) Size() (int64, error) {
	info, err := o.Stat()
	if err != nil {
		return 0, err
	}
	return info.Size(), nil
}
