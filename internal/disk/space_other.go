//go:build !linux

package disk

import "golang.org/x/sys/unix"

// blockSize returns the unit of the block counts, with which SpaceOf computes the free and total bytes of a disk. Linux
// has that unit in another field, Frsize.
func blockSize(st *unix.Statfs_t) int64 { return int64(st.Bsize) }
