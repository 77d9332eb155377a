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

// This file serves the file guard. If someone deletes the Raft log under a running node, writes to the open files still
// succeed, but a restart would lose them. The bytes exist as long as a descriptor is open, so they can be saved.

// CheckName returns an error if an open file or directory has been deleted, renamed or replaced. The error wraps
// fs.ErrNotExist if nothing exists at the original path. Files of the simulated disk (Mem) aren't checked.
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

// Undelete restores a file that another program has deleted, by copying it from the open descriptor f. It
// reports whether it made a copy. If so, f now refers to the copy. During the call, other goroutines may read f
// but must not write to it.
func Undelete(f File) (bool, error) {
	if err := CheckName(f); !errors.Is(err, fs.ErrNotExist) {
		return false, err
	}

	old := f.(osFile)
	dir, name := filepath.Split(old.Name())
	// Patient waits if no file descriptor is free.
	fsys := Patient(OS(dir), func(error) {})
	if err := fsys.MkdirAll("."); err != nil {
		return false, err
	}

	size, _ := old.Size() // if Size fails, the copy below fails too
	if space, err := SpaceOf(dir); err == nil && space.Free < size {
		return false, &fs.PathError{Op: "restore", Path: old.Name(), Err: unix.ENOSPC} // trying would fill the disk
	}

	err := WriteFile(fsys, ".", name, func(w io.Writer) error {
		_, err := io.Copy(w, io.NewSectionReader(old, 0, math.MaxInt64))
		return err
	})
	if err != nil {
		return false, err
	}

	// Dup2 points the old descriptor at the copy, so that the users of f needn't open it again.
	copied, err := fsys.Append(name)
	if err != nil {
		return false, err
	}
	return true, errors.Join(unix.Dup2(int(copied.(osFile).Fd()), int(old.Fd())), copied.Close())
}
