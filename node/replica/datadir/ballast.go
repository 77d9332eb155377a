package datadir

import (
	"crypto/rand"
	"io"
	"os"
	"path/filepath"

	"chorale/internal/disk"
)

// ballastBytes is enough for the small files that a start writes, also on file systems with large blocks.
const ballastBytes = 256 << 10

// KeepBallast creates a file that only takes up space, unless that file exists. A node must write a little before it
// can start and delete files. So without the ballast, it couldn't start on a disk that it has filled completely.
func (d *Dir) KeepBallast() error {
	if info, err := os.Stat(filepath.Join(d.path, ballastFile)); err == nil && info.Size() == ballastBytes {
		return nil
	}
	return disk.WriteSynced(d.Files, ballastFile, func(w io.Writer) error {
		_, err := io.CopyN(w, rand.Reader, ballastBytes) // a file system can't compress these bytes
		return err
	})
}

// DropBallast deletes the file that KeepBallast has created, and reports whether there was one.
func (d *Dir) DropBallast() bool { return d.Files.Remove(ballastFile) == nil }
