package disk

import "golang.org/x/sys/unix"

// forget drops the file's clean pages from the page cache.
func (o osFile) forget() { _ = unix.Fadvise(int(o.Fd()), 0, 0, unix.FADV_DONTNEED) }

func (o osFile) readAhead(off, n int64) { _ = unix.Fadvise(int(o.Fd()), off, n, unix.FADV_WILLNEED) }
