package cold

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"chorale/segments/files"
	"chorale/segments/format"
	"chorale/segments/manifest"
	"chorale/segments/objects"
)

// This file uploads and downloads whole objects. After a failure, a download continues at the byte where it broke. S3
// can't continue a PUT, so an upload repeats the object, or one part of it if the object is very large.

const (
	// copyBytes is how much of a file an upload reads at once. The source can be another object.
	copyBytes = 4 << 20
	// maxHeldBytes is the largest Remote source that an upload holds in memory as a whole. A file of the usual size fits.
	maxHeldBytes = 48 << 20
	// verifyRanges is in how many requests an object is verified: its start, its middle and its end. Readers ask for
	// ranges, and a store or a proxy that returns whole objects correctly can still get those wrong.
	verifyRanges = 3

	// A store confirms an upload only when the bytes are durable, and shows no progress until then. So an upload's timeout
	// is putTimeout, plus the time that up to bufferedBytes need at minPutRate bytes per second.
	putTimeout    = 8 * time.Second
	bufferedBytes = 32 << 20
	minPutRate    = 512 << 10
)

// Verify reads a whole object and compares it with the hash of its file. It waits through an outage. Use IsBad to tell
// a lost or damaged object from a failure of the store.
func (c *Client) Verify(ctx context.Context, key string, f manifest.FileMeta) error {
	return c.Copy(ctx, key, f, io.Discard)
}

// Check implements segments.Cold. Unlike Verify, it gives up in an outage, and marks an object that is bad.
func (c *Client) Check(ctx context.Context, key string, f manifest.FileMeta) error {
	err := c.noteRead(key, 0, f.Bytes, c.download(ctx, request{caller: command}, key, f, io.Discard))
	if IsBad(err) {
		return fmt.Errorf("%w: %w", format.ErrCorrupt, err)
	}
	return err
}

// Copy is like Verify, but also writes the bytes to w before they are verified. w may fail only if ctx has ended.
func (c *Client) Copy(ctx context.Context, key string, f manifest.FileMeta, w io.Writer) error {
	return c.copy(ctx, request{caller: job}, key, f, w)
}

// copy is like download, but also removes the mark of a bad object.
func (c *Client) copy(ctx context.Context, r request, key string, f manifest.FileMeta, w io.Writer) error {
	if err := c.download(ctx, r, key, f, w); err != nil {
		return err
	}
	return c.noteRead(key, 0, f.Bytes, nil)
}

// download copies a whole object to w, and then checks its hash. r says how long to keep trying.
func (c *Client) download(ctx context.Context, r request, key string, f manifest.FileMeta, w io.Writer) error {
	r.what = "verify " + key
	r.timeout = c.readTimeout()
	r.resumes = true

	sum := files.NewDigest()
	to := &sink{w: io.MultiWriter(sum, w)}
	defer to.offset() // waits for the Write of an attempt that was overdue

	for end := int64(0); end < f.Bytes; {
		end = min(end+f.Bytes/verifyRanges+1, f.Bytes)
		rangeEnd := end // an overdue attempt can outlast this round
		_, err := do(ctx, c, r, func(ctx context.Context, progress io.Writer) (any, error) {
			off := to.offset()
			if off >= rangeEnd {
				return nil, nil
			}
			return nil, c.get(ctx, key, off, rangeEnd-off, io.MultiWriter(to.during(ctx), progress))
		})
		if err != nil {
			return fmt.Errorf("%s: %w", r.what, err)
		}
	}

	if err := sum.Check(f); err != nil {
		return fmt.Errorf("%s: %w: it has %w", r.what, ErrDamaged, err)
	}
	return nil
}

// sink is the destination of a download, which all attempts share. An overdue attempt may wake up while the next one
// runs, so each can write only until its context ends.
type sink struct {
	mu      sync.Mutex
	w       io.Writer
	written int64
}

func (s *sink) offset() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.written
}

// during returns the writer for the attempt with the given context.
func (s *sink) during(ctx context.Context) io.Writer {
	return writerFunc(func(b []byte) (int, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if ctx.Err() != nil {
			return 0, context.Cause(ctx)
		}

		n, err := s.w.Write(b)
		s.written += int64(n)
		return n, err
	})
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

// Remote marks the source of an upload as another object. A store may read the body of a request twice, which for such
// a source would mean a second download. So the upload sends it from memory, in parts if it is large.
type Remote struct{ io.ReaderAt }

// Upload writes a file to the store and verifies the object. It waits through an outage. A damaged source never
// replaces an existing object.
func (c *Client) Upload(
	ctx context.Context, key string, f manifest.FileMeta, source io.ReaderAt,
) (manifest.Object, error) {
	return c.UploadWhile(ctx, nil, key, f, source)
}

// UploadWhile is like Upload, but repeats a failed request only while wanted returns true. Unlike the end of ctx, that
// never abandons a running request, which could then create the object after UploadWhile has returned.
func (c *Client) UploadWhile(
	ctx context.Context, wanted func() bool, key string, f manifest.FileMeta, source io.ReaderAt,
) (manifest.Object, error) {
	r := request{caller: job, wanted: wanted}
	if err := c.upload(ctx, r, key, f, source); err != nil {
		return manifest.Object{}, err
	}

	footer := make([]byte, format.FooterBytes)
	if n, err := source.ReadAt(footer, f.Bytes-format.FooterBytes); n < len(footer) {
		return manifest.Object{}, fmt.Errorf("upload %s: %w", key, err)
	}
	return manifest.Object{Key: key, Footer: footer}, c.copy(ctx, r, key, f, io.Discard)
}

// upload writes an object, unless the source has the wrong hash. r says how long to keep trying.
func (c *Client) upload(ctx context.Context, r request, key string, f manifest.FileMeta, source io.ReaderAt) error {
	r.what = "upload " + key
	r.timeout = putTimeout + time.Duration(min(f.Bytes, bufferedBytes)/minPutRate)*time.Second
	r.check = c.mayChange

	store, takesParts := c.store.(objects.Multipart)
	_, isRemote := source.(Remote)

	var err error
	switch {
	case takesParts && (f.Bytes > store.MaxPutBytes() || (isRemote && f.Bytes > maxHeldBytes)):
		err = c.uploadParts(ctx, r, store, key, newCheckedReader(source, f))
	case takesParts && isRemote:
		held := make([]byte, f.Bytes)
		if _, err = io.ReadFull(newCheckedReader(source, f), held); err == nil {
			err = c.uploadWhole(ctx, r, key, f, bytes.NewReader(held))
		}
	default:
		err = c.uploadWhole(ctx, r, key, f, source)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", r.what, err)
	}

	c.count(func(s *Stats) { s.Sent += f.Bytes })
	return nil
}

// uploadWhole uploads a file in one request.
func (c *Client) uploadWhole(
	ctx context.Context, r request, key string, f manifest.FileMeta, source io.ReaderAt,
) error {
	_, err := do(ctx, c, r, func(ctx context.Context, progress io.Writer) (any, error) {
		c.count(func(s *Stats) { s.Others++ })
		from := newCheckedReader(source, f)
		return nil, from.explain(c.store.Put(ctx, key, watched{from, progress}, f.Bytes))
	})
	return err
}

// uploadParts makes a multipart upload, in which each part is a request of its own.
func (c *Client) uploadParts(
	ctx context.Context, r request, store objects.Multipart, key string, from *checkedReader,
) (err error) {
	send := func(ctx context.Context, r request, try attemptFunc[string]) (string, error) {
		c.count(func(s *Stats) { s.Others++ })
		return do(ctx, c, r, try)
	}

	id, err := send(ctx, r, func(ctx context.Context, _ io.Writer) (string, error) { return store.BeginParts(ctx, key) })
	if err != nil {
		return err
	}

	// The parts of a failed upload are hidden, and cost money. So delete them even if ctx has ended, as it does with each
	// change of the leader.
	defer func() {
		if err != nil {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), downAfter)
			defer cancel()
			abort := func(ctx context.Context, _ io.Writer) (string, error) { return "", store.AbortParts(ctx, key, id) }
			_, _ = send(ctx, request{caller: command, timeout: shortTimeout}, abort) // the upload's error says more
		}
	}()

	var tags []string
	size := from.file.Bytes
	for left := size; left > 0; {
		number := len(tags) + 1
		part := make([]byte, min(left, store.PartBytes(size))) // an overdue attempt may still read the one before
		if _, err := io.ReadFull(from, part); err != nil {
			return err
		}

		tag, err := send(ctx, r, func(ctx context.Context, progress io.Writer) (string, error) {
			return store.PutPart(ctx, key, id, number, watched{bytes.NewReader(part), progress}, int64(len(part)))
		})
		if err != nil {
			return err
		}
		tags = append(tags, tag)
		left -= int64(len(part))
	}

	_, err = send(ctx, r, func(ctx context.Context, _ io.Writer) (string, error) {
		return "", store.CompleteParts(ctx, key, id, tags)
	})
	return err
}

// watched is the body of an upload. It copies the bytes that are read to progress.
type watched struct {
	io.ReadSeeker
	progress io.Writer
}

func (w watched) Read(b []byte) (int, error) { return io.TeeReader(w.ReadSeeker, w.progress).Read(b) }

// checkedReader hashes a file while it is being read. If the hash is wrong, it returns an error instead of
// the file's last bytes.
type checkedReader struct {
	source io.ReaderAt
	file   manifest.FileMeta
	// verified is true after a complete pass. A second one needs no hash, because the store compares it with the first.
	verified bool

	// These fields belong to one pass over the file.
	r    *bufio.Reader
	sum  *files.Digest
	read int64

	mu  sync.Mutex // an HTTP client may still be reading after its request has failed
	err error
}

func newCheckedReader(source io.ReaderAt, f manifest.FileMeta) *checkedReader {
	r := &checkedReader{source: source, file: f, r: bufio.NewReaderSize(nil, int(min(f.Bytes, copyBytes)))}
	r.rewind()
	return r
}

func (r *checkedReader) rewind() {
	r.r.Reset(io.NewSectionReader(r.source, 0, r.file.Bytes))
	r.sum = files.NewDigest()
	r.read = 0
}

// Seek can only return to the start, because the hash needs all bytes in their order.
func (r *checkedReader) Seek(offset int64, whence int) (int64, error) {
	if offset != 0 || whence != io.SeekStart {
		return 0, errors.ErrUnsupported
	}
	r.rewind()
	return 0, nil
}

func (r *checkedReader) Read(b []byte) (int, error) {
	n, err := r.r.Read(b)
	if !r.verified {
		err = cmp.Or(r.hash(b[:n], err == io.EOF), err)
	}
	if err == nil || err == io.EOF {
		return n, err
	}

	// If the source is another object, its error already says what is wrong. An outage then fails this attempt like any.
	missing, remote := errors.AsType[*files.MissingError](err)
	switch {
	case !remote:
		err = sourceError{fmt.Errorf("%w: %w", ErrBadSource, err)}
	case !missing.Outage:
		err = sourceError{err}
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.err = err
	return 0, err
}

// hash takes the next bytes of the file, and checks the hash at its end.
func (r *checkedReader) hash(b []byte, atEOF bool) error {
	_, _ = r.sum.Write(b)
	r.read += int64(len(b))
	if r.read < r.file.Bytes && !atEOF {
		return nil
	}

	err := r.sum.Check(r.file)
	r.verified = err == nil
	return err
}

// explain returns the source's error if reading has failed. Otherwise it returns err.
func (r *checkedReader) explain(err error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err != nil {
		return r.err
	}
	return err
}
