package datadir

import (
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// This file implements chorale reset. It empties a data directory that is damaged or refused, so that the node can
// join its cluster anew. The data is deleted, or moved to old-data/1, old-data/2 and so on.

// Reset is a locked data directory that is about to be emptied. It needn't be readable by a node. Files of other
// programs stay where they are, and so do subdirectories that are links or mount points.
type Reset struct {
	dir   *Dir
	names []string
}

// BeginReset locks the directory of a node that doesn't run. It changes no data.
func BeginReset(dir string) (*Reset, error) {
	if _, err := os.Stat(dir); err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	if err := checkLinks(dir); err != nil {
		return nil, err
	}
	d, err := lockOffline(dir)
	if err != nil {
		return nil, err
	}
	names, err := listData(dir)
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return &Reset{d, names}, nil
}

// Empty reports whether there is nothing to reset.
func (r *Reset) Empty() bool { return len(r.names) == 0 }

// Close unlocks the directory.
func (r *Reset) Close() error { return r.dir.Close() }

// Delete deletes the data.
func (r *Reset) Delete() error {
	return r.each(func(name string) error { return os.RemoveAll(r.dir.full(name)) }, nil)
}

// MoveAside moves the data into a subdirectory on the same disk, and returns the path of that subdirectory.
func (r *Reset) MoveAside() (string, error) {
	old := r.dir.newOldData(r.names)
	return r.dir.full(old.name), r.each(func(name string) error { return old.add(name, os.Rename) }, old)
}

// each takes the files away in an order that a crash can't make dangerous. The identity goes first, because no node
// starts with data but without an identity. The refusal goes last, so that the reason for the reset remains.
func (r *Reset) each(take func(name string) error, old *oldData) error {
	r.dir.DropBallast()

	var steps [4][]string
	for _, name := range r.names {
		step := 2
		switch {
		case name == identityFile:
			step = 0
		case name == refusalFile:
			step = 3
		case path.Dir(name) == ".":
			step = 1
		}
		steps[step] = append(steps[step], name)
	}

	// Each step is durable before the next begins.
	for _, names := range steps {
		var changed []string
		for _, name := range names {
			if err := take(name); err != nil {
				return fmt.Errorf("%w; the reset is unfinished: run it again", err)
			}
			changed = append(changed, path.Dir(name))
		}
		if old != nil {
			changed = slices.Concat(old.dirs, changed)
		}
		if err := r.dir.syncDirs(slices.Compact(changed)); err != nil {
			return err
		}
	}

	for _, d := range slices.Backward(directories[1:]) {
		_ = syscall.Rmdir(r.dir.full(d.path)) // fails for those that must stay
	}
	return nil
}

func (d *Dir) full(name string) string { return filepath.Join(d.path, name) }

func (d *Dir) has(name string) bool {
	_, err := os.Lstat(d.full(name))
	return err == nil
}

func (d *Dir) syncDirs(names []string) error {
	for _, name := range names {
		if err := d.Files.SyncDir(name); err != nil {
			return err
		}
	}
	return nil
}

// oldData is a numbered subdirectory of oldDir. It has the layout of a data directory.
type oldData struct {
	dir  *Dir
	name string
	dirs []string // those that add has created
}

// newOldData chooses a place for the given files. If they are the rest of an interrupted reset, it is the last place.
func (d *Dir) newOldData(names []string) *oldData {
	last := 0
	entries, _ := os.ReadDir(d.full(oldDir)) // if it exists but is unusable, add fails
	for _, e := range entries {
		n, _ := strconv.Atoi(e.Name())
		last = max(last, n)
	}

	place := func(n int) string { return path.Join(oldDir, strconv.Itoa(n)) }
	if last == 0 || slices.ContainsFunc(names, func(name string) bool {
		return name == identityFile || d.has(path.Join(place(last), name))
	}) {
		last++
	}
	return &oldData{dir: d, name: place(last)}
}

// add renames or links a file of the data directory. A subdirectory on another disk gets an oldDir of its own.
func (o *oldData) add(name string, put func(from, to string) error) error {
	err := o.addAs(name, path.Join(o.name, name), put)
	for _, d := range directories[1:] {
		if rest, ok := strings.CutPrefix(name, d.path+"/"); ok && errors.Is(err, syscall.EXDEV) {
			err = o.addAs(name, path.Join(d.path, o.name, rest), put)
		}
	}
	return err
}

func (o *oldData) addAs(name, to string, put func(from, to string) error) error {
	if parent := path.Dir(to); !slices.Contains(o.dirs, parent) {
		if err := o.dir.Files.MkdirAll(parent); err != nil {
			return err
		}
		o.dirs = append(o.dirs, parent)
	}
	return put(o.dir.full(name), o.dir.full(to))
}

// OldData returns the directories in which resets and recoveries have left data.
func OldData(dir string) (found []string) {
	for _, d := range directories {
		name := filepath.Join(dir, d.path, oldDir)
		if _, err := os.Lstat(name); err == nil {
			found = append(found, name)
		}
	}
	return found
}
