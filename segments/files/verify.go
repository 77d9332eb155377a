package files

import (
	"crypto/sha256"
	"fmt"
	"hash"
	"io"

	"chorale/internal/disk"
	"chorale/segments/format"
	"chorale/segments/manifest"
)

// Readers check only the blocks that they read. This file checks whole files against the manifest: for the scrub, for
// downloads and uploads, and before a file that was found on the disk is trusted.

// Digest computes the hash and the size of a file from its bytes.
type Digest struct {
	hash  hash.Hash
	bytes int64
}

// NewDigest returns the digest of an empty file.
func NewDigest() *Digest { return &Digest{hash: sha256.New()} }

// Write implements io.Writer. It never fails.
func (s *Digest) Write(b []byte) (int, error) {
	s.bytes += int64(len(b))
	return s.hash.Write(b)
}

// Check compares the size and the hash with meta.
func (s *Digest) Check(meta manifest.FileMeta) error {
	if got := manifest.Hash(s.hash.Sum(nil)); s.bytes != meta.Bytes || got != meta.Hash {
		return fmt.Errorf("%d bytes with hash %s, want %d and %s", s.bytes, got, meta.Bytes, meta.Hash)
	}
	return nil
}

// readBytes is how much of a file is read at once.
const readBytes = 256 << 10

// Verify reads a whole file and compares its size and hash with meta. It bypasses the page cache if the system allows
// that. It calls pace before each read with the number of bytes, and stops if pace returns an error.
//
// If opened is false, the error doesn't indicate damage: the file couldn't be opened, or the callback failed.
func Verify(fsys disk.FS, path string, meta manifest.FileMeta, pace func(bytes int64) error) (opened bool, err error) {
	f, err := fsys.Open(path)
	if err != nil {
		return false, err
	}
	defer f.Close()

	// The page cache could hide damage on the disk.
	disk.Forget(f)
	defer disk.Forget(f)

	sum, buf := NewDigest(), make([]byte, min(readBytes, meta.Bytes+1))
	for off := int64(0); off <= meta.Bytes; {
		n := min(readBytes, meta.Bytes+1-off) // one byte more, to notice a file that is too long
		if err := pace(n); err != nil {
			return false, err
		}
		got, err := f.ReadAt(buf[:n], off)
		_, _ = sum.Write(buf[:got])
		off += int64(got)
		if err == io.EOF {
			break
		}
		if err != nil {
			return true, err
		}
	}

	if err = sum.Check(meta); err == nil {
		return true, nil
	}

	// Find out where the damage is. If Examine finds none, the file is intact, but it is not the expected file.
	if damage := format.Examine(f, meta.Bytes, path).Err(); damage != nil {
		err = fmt.Errorf("%w (%w)", damage, err)
	}
	return true, err
}

// VerifyContent decodes a whole file, and checks that it has the content that meta describes. Unlike Verify, it also
// finds damage from before the file was hashed, as by bad memory. The error then wraps format.ErrCorrupt.
// A node uses it on twins, to make sure that only the compression explains their different hashes.
func VerifyContent(fsys disk.FS, path string, meta manifest.FileMeta) error {
	f, err := fsys.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()

	r := format.Examine(f, meta.Bytes, path)
	if r.Err() == nil && r.Content != meta.Content {
		return fmt.Errorf("%s: %w: content checksum %08x, want %08x", path, format.ErrCorrupt, r.Content, meta.Content)
	}
	return r.Err()
}
