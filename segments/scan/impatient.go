package scan

import (
	"errors"

	"chorale/internal/disk"
	"chorale/segments/files"
	"chorale/segments/format"
)

// This file has the reads that must not wait for the disk (Query.Impatient). One goroutine answers many loads, so a
// cold one would hold up all the others.

// ErrMustWait means that an impatient read needs something that isn't in memory. A patient read can get it.
var ErrMustWait = errors.New("the read would have to wait")

// impatientFile reads a local file only from the page cache.
type impatientFile struct {
	disk.File
	of *files.File
}

// ReadAhead passes the hint on, so that the disk already works for the patient read that follows.
func (f impatientFile) ReadAhead(off, n int64) { disk.ReadAhead(f.File, off, n) }

// Forget completes disk.Cached.
func (f impatientFile) Forget() { disk.Forget(f.File) }

// ReadParts implements format.PartReader. It leaves damage to the patient read, too.
func (f impatientFile) ReadParts(parts []format.Part, buf []byte) error {
	if !disk.ReadIfCached(f.File, buf, parts[0].Off) || f.of.CheckParts(parts, buf) != nil {
		return ErrMustWait
	}
	return nil
}
