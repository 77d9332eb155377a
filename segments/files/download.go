package files

import (
	"errors"
	"fmt"
	"io"
	"path"

	"chorale/internal/disk"
	"chorale/segments/format"
	"chorale/segments/manifest"
)

// Download is a data file that is being copied to this node. It hashes the bytes as they arrive, so that Finish can
// compare them with the manifest. It ends with Keep, Drop or MoveTo. It is not safe for concurrent use.
type Download struct {
	Meta    manifest.FileMeta
	Resumed int64 // bytes reused from an earlier attempt
	Dropped int64 // bytes of an earlier attempt that had to be discarded

	d          *Downloads
	f          disk.File // nil after close
	w          io.Writer // writes to f, and syncs it in pieces
	sum        *Digest
	syncFailed bool // a sync has failed, so the disk may have lost bytes that were written
}

// use makes the download append to f. A single sync at the end of a large file would stall the Raft log, and take so
// long that the node would consider its disk broken.
func (p *Download) use(f disk.File) {
	p.f = f
	p.w = disk.InPieces(f, func() error {
		err := f.Sync()
		p.syncFailed = p.syncFailed || err != nil
		return err
	})
}

// reopen opens a partial download for appending, and hashes the bytes that it already contains. It needn't read them
// if it has the digest from the previous attempt, which can be nil.
func (p *Download) reopen(previous *Digest) error {
	f, err := p.d.fs.Append(p.d.path(p.Meta.Name()))
	if err != nil {
		return err
	}
	p.use(f)
	if size, err := f.Size(); err == nil && previous != nil && size == previous.bytes {
		p.sum = previous
		return nil
	}

	// Hash what the disk has. If a sync of an earlier process has failed, the page cache has more.
	if err := f.Sync(); err != nil {
		return err
	}
	// Forget drops the file from the page cache.
	disk.Forget(f)

	buf := make([]byte, readBytes)
	for {
		n, err := p.f.ReadAt(buf, p.sum.bytes)
		_, _ = p.sum.Write(buf[:n])
		switch {
		case err == io.EOF && p.sum.bytes > p.Meta.Bytes:
			return ErrBadCopy
		case err == io.EOF:
			return nil
		case err != nil:
			return err
		}
	}
}

// Offset returns how many bytes were downloaded, which is the offset of the next Write.
func (p *Download) Offset() int64 { return p.sum.bytes }

// Write appends the next bytes of the file.
func (p *Download) Write(b []byte) (int, error) {
	if p.sum.bytes+int64(len(b)) > p.Meta.Bytes {
		return 0, fmt.Errorf("%w: %s has %d bytes, but the other node sent more", ErrBadCopy, p.Meta.Name(), p.Meta.Bytes)
	}

	n, err := p.w.Write(b)
	_, _ = p.sum.Write(b[:n])
	p.d.set(p.Meta.Name(), download{bytes: p.sum.bytes, busy: true})
	return n, err
}

// Keep pauses the download and keeps its bytes, so that Resume can continue it. After a failed sync, it deletes them.
func (p *Download) Keep() error {
	if p.syncFailed {
		return p.Drop()
	}

	err := p.close()
	kept := download{bytes: p.sum.bytes}
	if err == nil {
		kept.sum = p.sum
	}
	p.d.set(p.Meta.Name(), kept)
	return err
}

// Drop ends the download and deletes its bytes.
func (p *Download) Drop() error {
	_ = p.close() // its error doesn't matter, since the file is deleted
	return p.d.remove(p.Meta.Name())
}

func (p *Download) close() error {
	if p.f == nil {
		return nil
	}
	f := p.f
	p.f = nil
	return f.Close()
}

// Finish verifies the complete file and syncs it. Call MoveTo next. If Finish fails, it also deletes the download.
func (p *Download) Finish() error {
	err := p.sum.Check(p.Meta)
	if err != nil {
		err = fmt.Errorf("%w: %s: %w", ErrBadCopy, p.Meta.Name(), err)
	} else if err = p.f.Sync(); err == nil {
		err = p.close()
	}
	if err != nil {
		return errors.Join(err, p.Drop())
	}
	return nil
}

// VerifyContent decodes a finished download, which finds damage from before the file was hashed. If that fails, it
// deletes the download.
// Only the leader's twin of a local file needs this check, while the manifest doesn't list it yet.
func (p *Download) VerifyContent() error {
	err := VerifyContent(p.d.fs, p.d.path(p.Meta.Name()), p.Meta)
	if errors.Is(err, format.ErrCorrupt) {
		err = fmt.Errorf("%w: %w", ErrBadCopy, err)
	}
	if err != nil {
		return errors.Join(err, p.Drop())
	}
	return nil
}

// MoveTo moves a finished download to its final path, durably.
func (p *Download) MoveTo(to string) error {
	name := p.Meta.Name()
	if err := p.d.fs.Rename(p.d.path(name), to); err != nil {
		return errors.Join(err, p.Keep())
	}

	p.d.mu.Lock()
	delete(p.d.known, name)
	p.d.mu.Unlock()
	return errors.Join(p.d.fs.SyncDir(path.Dir(to)), p.d.fs.SyncDir(p.d.dir))
}
