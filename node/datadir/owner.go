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

func owner(dir string) (uid, gid int, err error) {
	info, err := os.Stat(dir)
	if err != nil {
		return 0, 0, err
	}
	if st, ok := info.Sys().(*syscall.Stat_t); ok {
		return int(st.Uid), int(st.Gid), nil
	}
	return os.Geteuid(), os.Getegid(), nil
}

// CheckOwner returns an error if the process runs as root but another user owns the directory. That user would be
// unable to read the files that root creates. If the node later ran as that user, it would treat those files as lost.
func CheckOwner(dir string) error {
	uid, _, err := owner(dir)
	if errors.Is(err, fs.ErrNotExist) || err == nil && (os.Geteuid() != 0 || uid == 0) {
		return nil
	}
	if err != nil {
		return err
	}
	name := fmt.Sprintf("#%d", uid)
	if u, err := user.LookupId(strconv.Itoa(uid)); err == nil {
		name = u.Username
	}
	return fmt.Errorf("it belongs to user %s, who can't read files that root creates: "+
		"run chorale as this user (sudo -u '%s' chorale serve ...), or change the owner to root", name, name)
}

// restoreOwner chowns all files in a directory to the directory's owner, if the process runs as root.
func restoreOwner(dir string) error {
	uid, gid, err := owner(dir)
	if err != nil || os.Geteuid() != 0 || uid == 0 {
		return err
	}
	if dir, err = filepath.EvalSymlinks(dir); err != nil { // WalkDir doesn't follow a link
		return err
	}
	return filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		return os.Lchown(path, uid, gid)
	})
}
