package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"
)

// Operators often run chorale restore, reset or recover-quorum as root, while the node runs as another user. The node
// couldn't read the files that such a command creates. So this file finds the node's user, and hands the files over
// when the command closes the directory.

// owner is the user as whom the node of a data directory runs.
type owner struct {
	uid, gid int // 0 if nothing shows another user than root
	// shared is true if the volume is meant for any user of its group, as with fsGroup in Kubernetes.
	shared bool
}

// ownerOf looks at the node's files first, because a volume often belongs to root.
func ownerOf(dir string) (o owner) {
	for _, name := range []string{identityFile, lockFile, "."} {
		info, err := os.Stat(filepath.Join(dir, name))
		if err != nil {
			continue // if that matters, opening the directory fails too
		}
		if st, ok := info.Sys().(*syscall.Stat_t); ok && o.uid == 0 {
			o.uid, o.gid = int(st.Uid), int(st.Gid)
		}
		const sharing = fs.ModeDir | fs.ModeSetgid | 0o070
		o.shared = info.Mode()&sharing == sharing
	}
	return o
}

// CheckOwner returns an error if the process runs as root but another user owns the directory. That user would be
// unable to read the files that root creates. If the node later ran as that user, it would treat those files as lost.
func CheckOwner(dir string) error {
	uid := ownerOf(dir).uid
	if os.Geteuid() != 0 || uid == 0 {
		return nil
	}

	name := fmt.Sprintf("#%d", uid)
	if u, err := user.LookupId(strconv.Itoa(uid)); err == nil {
		name = u.Username
	}
	return fmt.Errorf("it belongs to user %s, who can't read files that root creates: "+
		"run chorale as this user (sudo -u '%s' chorale serve ...), or change the owner to root", name, name)
}

// lockOffline locks a directory for a command that may run as another user than the node. Close then makes sure that
// the node can use all files.
func lockOffline(dir string) (*Dir, error) {
	o, self := ownerOf(dir), os.Geteuid()
	if self != 0 && o.uid != 0 && self != o.uid && !o.shared {
		return nil, fmt.Errorf(
			"data directory %s belongs to user ID %d, but this command runs as %d: run it as that user or as root",
			dir, o.uid, self)
	}

	d, err := lock(dir)
	switch {
	case err != nil:
	case self == 0 && o.uid != 0:
		d.handOver = func(name string) error { return os.Lchown(name, o.uid, o.gid) }
	case o.shared && (self == 0 || self != o.uid):
		d.handOver = shareWithGroup
	}
	return d, err
}

// shareWithGroup gives a file's group the rights of its owner, if that is the user of this process.
func shareWithGroup(name string) error {
	info, err := os.Lstat(name)
	if err != nil || info.Mode()&fs.ModeSymlink != 0 {
		return err
	}
	if st, ok := info.Sys().(*syscall.Stat_t); !ok || int(st.Uid) != os.Geteuid() {
		return nil
	}
	return os.Chmod(name, info.Mode()|((info.Mode()&0o700)>>3))
}

// handOverAll calls d.handOver for Chorale's files, also in subdirectories that are links.
func (d *Dir) handOverAll() error {
	if d.handOver == nil {
		return nil
	}

	ours, _, err := list(d.path)
	trees := OldData(d.path)
	for _, name := range ours {
		if isDirectory(name) {
			err = errors.Join(err, d.handOver(d.full(name)))
		} else {
			trees = append(trees, d.full(name))
		}
	}

	for _, tree := range trees {
		err = errors.Join(err, filepath.WalkDir(tree, func(name string, _ fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			return d.handOver(name)
		}))
	}
	return err
}
