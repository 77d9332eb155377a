package disk

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// CheckName returns an error if an open file or directory no longer has its name. The error wraps fs.ErrNotExist,
// unless another file has the name now. Files of Mem aren't checked.
func CheckName(f File) error {
	o, ok := f.(osFile)
	if !ok {
		return nil
	}
	open, err := o.Stat()
	if err != nil {
		return err
	}
	named, err := os.Stat(o.Name())
	if err == nil && !os.SameFile(open, named) {
		return fmt.Errorf("another program has replaced %s", o.Name())
	}
	return err
}

// Undelete writes an open file again if another program has deleted it, and reports whether it did. Afterwards f is
// the new file. Other goroutines may read f meanwhile, but must not write it.
func Undelete(f File) (bool, error) {
	if err := CheckName(f); !errors.Is(err, fs.ErrNotExist) {
		return false, err
	}
	old := f.(osFile)
	dir, name := filepath.Split(old.Name())
	fsys := Patient(OS(dir), func(error) {})
	if err := fsys.MkdirAll("."); err != nil {
		return false, err
	}
	size, _ := old.Size() // if this fails, so does the copy
	if space, err := SpaceOf(dir); err == nil && space.Free < size {
		return false, fmt.Errorf("restore %s: %w", old.Name(), unix.ENOSPC) // trying would fill the disk
	}
	err := WriteFile(fsys, ".", name, func(w io.Writer) error {
		_, err := io.Copy(w, io.NewSectionReader(old, 0, math.MaxInt64))
		return err
	})
	if err != nil {
		return false, err
	}
	copied, err := fsys.Append(name)
	if err != nil {
		return false, err
	}
	return true, errors.Join(unix.Dup2(int(copied.(osFile).Fd()), int(old.Fd())), copied.Close())
}
