package disk

import (
	"crypto/sha256"
	"fmt"

	"golang.org/x/sys/unix"
)

// Location tells a directory from its copies. Nothing inside the directory can do that, because it is copied too.
type Location struct {
	// Directory differs for a copy of the files, but not for a snapshot of the whole disk. It survives a reboot.
	Directory string
	// Site also differs for a snapshot of the disk. It survives the restart of a process or a container. It changes when
	// the machine reboots, or the disk is attached again.
	Site string
}

// Locate returns the location of a directory. Each field has 16 hexadecimal digits.
func Locate(dir string) (Location, error) {
	var s unix.Stat_t
	if err := unix.Stat(dir, &s); err != nil {
		return Location{}, fmt.Errorf("stat %s: %w", dir, err)
	}
	digest := func(facts ...any) string {
		return fmt.Sprintf("%.8x", sha256.Sum256(fmt.Appendln(nil, facts...)))
	}
	directory := digest(s.Ino, birth(dir))
	return Location{Directory: directory, Site: digest(directory, s.Dev, attachment(uint64(s.Dev)))}, nil
}
