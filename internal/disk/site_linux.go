package disk

import (
	"crypto/rand"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// These functions return facts that differ between a directory and a copy of it. Site hashes them.
//
// A cluster that starts from copied disks has the original's IDs, and could delete its objects in the object store. So
// the store records the sites of its owner; see node/replica/offload/fence.go. A disk's snapshot keeps even the inodes
// and their times, which is why the boot and the attachment count too.

// birth returns when a directory was created, or 0. File systems reuse the numbers of inodes.
func birth(dir string) int64 {
	var s unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, dir, 0, unix.STATX_BTIME, &s) != nil || s.Mask&unix.STATX_BTIME == 0 {
		return 0
	}
	return s.Btime.Sec*1e9 + int64(s.Btime.Nsec)
}

// attachment identifies this boot of the machine, and the disk that now has a device's number.
func attachment(device uint64) string {
	id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return rand.Text() // each start may then be that of a copy
	}

	for _, name := range []string{"diskseq", "../diskseq"} { // of a disk or a partition; other devices have neither
		number, _ := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/%s", unix.Major(device), unix.Minor(device), name))
		id = append(id, number...)
	}
	return string(id)
}
