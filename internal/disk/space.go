package disk

import (
	"errors"
	"io/fs"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Space describes the disk that a directory is on. Free and Total are bytes.
// A node watches it to keep its disk reserve. Free leaves out the blocks that only root may use.
type Space struct {
	Free, Total int64
	// Files is the total number of inodes, and FreeFiles is the number of unused inodes. Both are 0 if the file
	// system doesn't limit the number of files.
	FreeFiles, Files int64
}

// SpaceOf returns the free and total space of the disk that holds dir. If dir doesn't exist yet, SpaceOf uses
// its nearest existing parent.
func SpaceOf(dir string) (Space, error) {
	path, err := filepath.Abs(dir)
	if err != nil {
		return Space{}, err
	}

	var st unix.Statfs_t
	for {
		err = unix.Statfs(path, &st)
		if !errors.Is(err, fs.ErrNotExist) || filepath.Dir(path) == path {
			break
		}
		path = filepath.Dir(path)
	}
	if err != nil {
		return Space{}, &fs.PathError{Op: "statfs", Path: path, Err: err}
	}

	return Space{
		Free: int64(st.Bavail) * blockSize(&st), Total: int64(st.Blocks) * blockSize(&st),
		FreeFiles: int64(st.Ffree), Files: int64(st.Files),
	}, nil
}
