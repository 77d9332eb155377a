package disk

import (
	"crypto/sha256"
	"fmt"

	"golang.org/x/sys/unix"
)

// Site returns 16 hexadecimal digits that tell a directory from its copies, including snapshots of its disk. Nothing
// inside the directory can do that, because it is copied too.
//
// The site survives the restart of a process or a container. It changes when the machine reboots, or the disk is
// attached again.
//
// A cluster that starts from copied disks has the original's IDs. The object store records the sites of its owner, so
// that such a copy can't delete the original's objects.
func Site(dir string) (string, error) {
	var s unix.Stat_t
	if err := unix.Stat(dir, &s); err != nil {
		return "", fmt.Errorf("stat %s: %w", dir, err)
	}

	// birth is the directory's time of creation. attachment identifies this boot of the machine, and the attached disk.
	facts := fmt.Appendln(nil, s.Ino, birth(dir), s.Dev, attachment(uint64(s.Dev)))
	return fmt.Sprintf("%.8x", sha256.Sum256(facts)), nil
}
