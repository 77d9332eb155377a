package disk

import "golang.org/x/sys/unix"

// These methods implement Forget and ReadAhead for real files. A check for damage needs Forget, or it would verify the
// cached copy instead of the device. Both are only hints to the kernel, so errors are ignored.

// Forget drops the file's clean pages from the page cache.
func (o osFile) Forget() { _ = unix.Fadvise(int(o.Fd()), 0, 0, unix.FADV_DONTNEED) }

// ReadAhead starts loading n bytes into the page cache without waiting, so that a later read needn't wait as long.
func (o osFile) ReadAhead(off, n int64) { _ = unix.Fadvise(int(o.Fd()), off, n, unix.FADV_WILLNEED) }
