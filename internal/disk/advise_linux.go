package disk

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// These methods implement Forget and ReadAhead for real files. A check for damage needs Forget, or it would verify the
// cached copy instead of the device. Both are only hints to the kernel, so errors are ignored.

// Forget drops the file's clean pages from the page cache.
func (o osFile) Forget() { _ = unix.Fadvise(int(o.Fd()), 0, 0, unix.FADV_DONTNEED) }

// ReadAhead starts loading n bytes into the page cache without waiting, so that a later read needn't wait as long.
func (o osFile) ReadAhead(off, n int64) {
	eachHint(off, n, func(off, n int64) { _ = unix.Fadvise(int(o.Fd()), off, n, unix.FADV_WILLNEED) })
}

// ReadIfCached implements Impatient. After a miss, Linux has begun to read the bytes.
func (o osFile) ReadIfCached(b []byte, off int64) bool {
	n, err := unix.Preadv2(int(o.Fd()), [][]byte{b}, off, unix.RWF_NOWAIT)
	if errors.Is(err, errors.ErrUnsupported) { // by this kernel or file system
		n, _ = o.ReadAt(b, off)
	}
	return n == len(b)
}

// WriteBehind implements Buffered.
func (o osFile) WriteBehind() error {
	err := unix.SyncFileRange(int(o.Fd()), 0, 0, unix.SYNC_FILE_RANGE_WAIT_BEFORE|unix.SYNC_FILE_RANGE_WRITE)
	switch {
	case errors.Is(err, errors.ErrUnsupported), errors.Is(err, unix.EPERM), errors.Is(err, unix.EINTR):
		return o.Sync() // a sandbox lacks the call or forbids it, or a signal has interrupted it
	case err != nil: // Linux reports a lost write only once, so a later Sync would succeed
		return &os.PathError{Op: "sync", Path: o.Name(), Err: err}
	}
	return nil
}

// safeHint is the largest hint that Linux follows in full on any device with default settings. It is the default of
// read_ahead_kb.
const safeHint = 128 << 10

// eachHint calls hint with ranges of a file that together make Linux read all n bytes at an offset.
//
// One hint isn't enough. Linux silently cuts it to the device's max_sectors_kb or read_ahead_kb, whichever is larger
// (see force_page_cache_ra in mm/readahead.c). The rest is read only on demand, so a reader of small blocks waits for
// the disk once per block. Asking for the limit is unreliable: overlay and network file systems have no device in /sys.
//
// So every piece of safeHint bytes has a hint that begins with it. But if those came in the file's order, even a device
// that takes large requests would get small ones, and cloud volumes limit the requests per second. So the first hint
// has the whole range, the next one its second half, then come the second and fourth quarters, and so on. Linux skips
// the pages that an earlier hint has requested. For 1 MiB, on a device that takes 256 KiB:
//
//	hints, in KiB                          Linux reads
//	0-1024                                 0-256
//	512-1024                               512-768
//	256-512, 768-1024                      256-512, 768-1024
//	128-256, 384-512, 640-768, 896-1024    nothing
func eachHint(off, n int64, hint func(off, n int64)) {
	if n <= 0 {
		return // a hint of 0 bytes would mean the rest of the file
	}

	// Linux counts whole pages, so a piece that began inside a page would be one page too long.
	begin, end := off-off%int64(os.Getpagesize()), off+n
	hint(begin, end-begin)

	whole := int64(safeHint)
	for whole < end-begin {
		whole *= 2
	}
	for size := whole / 2; size >= safeHint; size /= 2 {
		for at := begin + size; at < end; at += 2 * size {
			hint(at, min(size, end-at))
		}
	}
}
