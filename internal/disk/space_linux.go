package disk

import "golang.org/x/sys/unix"

// blockSize returns the unit of the block counts. On Linux, Bsize is only the preferred size of a transfer.
// SpaceOf multiplies the counts by it, to get the free and total bytes of a disk.
func blockSize(st *unix.Statfs_t) int64 { return int64(st.Frsize) }
