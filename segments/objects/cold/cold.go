// Package cold uploads data files to an object store, and reads them from there through a cache on the local disk. It
// doesn't trust the store: an upload is read back, and each part of a file is verified before it is used or cached.
package cold

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"sync"
	"time"

	"chorale/internal/disk"
	"chorale/internal/wait"
	"chorale/segments/files"
	"chorale/segments/format"
	"chorale/segments/manifest"
	"chorale/segments/objects"
)

const (
	// A request may take baseTimeout, plus the time that its bytes need at minRate bytes per second.
	baseTimeout = 8 * time.Second
	minRate     = 512 << 10
	// A transfer of a whole file gets a new timeout for each stepBytes. Otherwise it would take hours to notice that the
	// transfer of a large file hangs. A step is larger than a part of a multipart upload.
	stepBytes   = 32 << 20
	listTimeout = 2 * time.Minute
	// probeEvery is how often the client checks whether a failed store works again.
	probeEvery = 500 * time.Millisecond
	// copyBytes is how much of a file an upload reads at once. The source can be another object.
	copyBytes = 4 << 20
	// verifyRanges is in how many requests an object is verified: its start, its middle and its end. Readers ask for
	// ranges, and a store or a proxy that returns whole objects correctly can still get those wrong.
	verifyRanges = 3
	// maxPending limits the requests that haven't returned, including those that have timed out. On a network file system
	// that hangs, each of them blocks a thread.
	maxPending = 4 * maxRequests
)

var (
	// ErrDamaged means that the store returned wrong bytes.
	ErrDamaged = errors.New("the object is damaged")
	// ErrBadSource means that a file was not uploaded because its hash is wrong or it couldn't be read.
	ErrBadSource = errors.New("the file to upload is damaged")
)

// Client is one node's access to the object store. It is safe for concurrent use.
type Client struct {
	store   objects.Store
	cache   *cache
	slots   chan struct{} // one element per running read
	pending chan struct{} // one element per request that hasn't returned
	life    context.Context
	stop    context.CancelFunc

	mu      sync.Mutex         // guards the remaining fields
	loading map[partKey]*load  // the running request for each index or block
	down    *Failure           // set after a read has failed, until the store answers again
	wanted  string             // the key that a reader asked for last; see probe
	bad     map[string]Failure // lost or damaged objects, by key
	stats   Stats
}

// Failure is a problem that has lasted since a certain time.
type Failure struct {
	Since time.Time
	Err   error
	off   int64 // offset of the damaged part, or 0 if the whole object is affected
}

func (f Failure) Error() string {
	return fmt.Sprintf("since %s: %v", f.Since.UTC().Format(time.RFC3339), f.Err)
}

// Stats counts what a client has done since it was created.
type Stats struct {
	Gets, Others    int64 // requests that read an object, and all other requests
	Errors          int64 // requests that failed or returned wrong bytes
	Sent            int64 // bytes
	Needed, Fetched int64 // bytes of indexes and blocks: what readers have asked for, and what was fetched for them
	CacheBytes      int64
	Latency         time.Duration // moving average of the duration of a read
	BadObjects      int           // objects that were lost or damaged when they were last needed
	Problem         string        // why reads fail, or ""
}

// New returns a client whose cache keeps up to cacheBytes in the directory CacheDir. It deletes the previous cache.
// The index of the cache takes up to about indexBytes of memory. Call Close to end all requests.
func New(store objects.Store, fsys disk.FS, cacheBytes, indexBytes int64) (*Client, error) {
	cache, err := openCache(fsys, cacheBytes, indexBytes)
	if err != nil {
		return nil, fmt.Errorf("open the cache of the object store: %w", err)
	}
	return newClient(store, cache), nil
}

// Uncached returns a client without a cache, for programs other than a node.
func Uncached(store objects.Store) *Client {
	return newClient(store, &cache{writing: disk.NewIOLock(), closed: true})
}

func newClient(store objects.Store, cache *cache) *Client {
	c := &Client{
		store: store, cache: cache, slots: make(chan struct{}, maxRequests), pending: make(chan struct{}, maxPending),
		loading: map[partKey]*load{}, bad: map[string]Failure{},
	}
	c.life, c.stop = context.WithCancel(context.Background())
	return c
}

// Close makes all reads fail, and closes the cache.
func (c *Client) Close() {
	c.stop()
	c.cache.close()
}

// String returns the URL of the store.
func (c *Client) String() string { return c.store.String() }

// Stats returns the current counts.
func (c *Client) Stats() Stats {
	c.mu.Lock()
	defer c.mu.Unlock()

	s := c.stats
	s.CacheBytes = c.cache.size()
	s.BadObjects = len(c.bad)

	var oldest time.Time
	for key, f := range c.bad {
		if s.Problem == "" || f.Since.Before(oldest) {
			oldest = f.Since
			s.Problem = fmt.Sprintf("can't read object %s %v", key, f)
		}
	}
	if c.down != nil {
		s.Problem = fmt.Sprintf("can't read from the object store %v", c.down)
	}
	return s
}

// Failing reports whether the store or some of its objects can't be read. It implements segments.Cold.
func (c *Client) Failing() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.down != nil || len(c.bad) > 0
}

func (c *Client) count(update func(*Stats)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	update(&c.stats)
}

// call makes a request. It returns after the timeout even if the request hangs, as it can on a network file system.
func call[T any](
	ctx context.Context, c *Client, timeout time.Duration, request func(context.Context) (T, error),
) (result T, err error) {
	return callInSteps(ctx, c, timeout, func(ctx context.Context, _ func()) (T, error) { return request(ctx) })
}

// callInSteps is like call, but the timeout begins again whenever the request calls extend.
func callInSteps[T any](
	ctx context.Context, c *Client, timeout time.Duration, request func(ctx context.Context, extend func()) (T, error),
) (result T, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	late := time.AfterFunc(timeout, func() {
		cancel(fmt.Errorf("the object store didn't answer within %v", timeout.Round(time.Second)))
	})
	defer late.Stop()

	type answer struct {
		result T
		err    error
	}
	done := make(chan answer, 1)
	select {
	case c.pending <- struct{}{}:
		go func() {
			result, err := request(ctx, func() { late.Reset(timeout) })
			<-c.pending
			done <- answer{result, err}
		}()
	case <-ctx.Done():
	}

	select {
	case a := <-done:
		if result, err = a.result, a.err; errors.Is(err, context.Canceled) {
			err = cmp.Or(context.Cause(ctx), err) // the cause says whether it was a timeout
		}
	case <-ctx.Done():
		err = context.Cause(ctx)
	}

	if err != nil {
		c.count(func(s *Stats) { s.Errors++ })
	}
	return result, err
}

func timeoutFor(bytes int64) time.Duration {
	return baseTimeout + time.Duration(bytes/minRate)*time.Second
}

// steps is a writer that only counts the bytes of a transfer, and extends its timeout after each stepBytes. It fails
// when ctx ends, because a Store may ignore its context.
type steps struct {
	ctx    context.Context
	extend func()
	bytes  int64
}

// Write implements io.Writer.
func (s *steps) Write(b []byte) (int, error) {
	if s.ctx.Err() != nil {
		return 0, context.Cause(s.ctx)
	}
	s.bytes += int64(len(b))
	if s.bytes >= stepBytes {
		s.bytes = 0
		s.extend()
	}
	return len(b), nil
}

// get copies n bytes of an object to w.
func (c *Client) get(ctx context.Context, key string, off, n int64, w io.Writer) error {
	c.count(func(s *Stats) { s.Gets++ })
	body, err := c.store.Get(ctx, key, off, n)
	if err != nil {
		return err
	}
	defer body.Close()

	_, err = io.CopyN(w, body, n)
	if err == io.EOF {
		return fmt.Errorf("%w: it ends before byte %d", ErrDamaged, off+n)
	}
	return err
}

// getAll copies a whole object to w, in verifyRanges requests.
func (c *Client) getAll(ctx context.Context, key string, size int64, w io.Writer) error {
	for off, n := int64(0), size/verifyRanges+1; off < size; off += n {
		if err := c.get(ctx, key, off, min(n, size-off), w); err != nil {
			return err
		}
	}
	return nil
}

// IsBad reports whether an error concerns one object, not the whole store.
func IsBad(err error) bool { return errors.Is(err, objects.ErrNotFound) || errors.Is(err, ErrDamaged) }

// noteRead records the result of reading an object at an offset. If the read has failed, noteRead returns an error that
// says when the failures began.
//
// After a failure of the whole store, reads fail immediately until the store answers again. Otherwise every read would
// block until it timed out, including the reads of compaction and retention.
func (c *Client) noteRead(key string, off, n int64, err error) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	f, known := c.bad[key]
	switch {
	case err == nil:
		coversDamage := f.off == 0 || (off <= f.off && f.off < off+n)
		if known && coversDamage {
			delete(c.bad, key)
		}
		return nil
	case IsBad(err):
		if !known {
			f.Since = time.Now()
		}
		f.Err = err
		f.off = 0
		if part, ok := errors.AsType[partError](err); ok {
			f.off = part.Off
		}
		c.bad[key] = f
		return fmt.Errorf("object %s has been unreadable %w", key, f)
	case c.down == nil:
		c.down = &Failure{Since: time.Now(), Err: err}
		c.wanted = key
		go c.probe()
	}
	return c.downError()
}

// downError returns nil if the store works. The caller holds c.mu.
func (c *Client) downError() error {
	if c.down == nil {
		return nil
	}
	return fmt.Errorf("the store has been unreadable %w", c.down)
}

// checkDown returns an error while the whole store fails. key is the object that the caller wants to read.
func (c *Client) checkDown(key string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wanted = key
	return c.downError()
}

// probe keeps requesting one byte of an object until the store answers. It then allows reads again.
//
// It asks for the object that a reader wanted last, so it needs no other rights than reads do. A made-up key wouldn't
// work: without the right to list, S3 answers "access denied" instead of "not found".
func (c *Client) probe() {
	wait.Until(c.life, probeEvery, func() bool {
		c.mu.Lock()
		key := c.wanted
		c.mu.Unlock()

		_, err := call(c.life, c, baseTimeout, func(ctx context.Context) (any, error) {
			if err := c.get(ctx, key, 0, 1, io.Discard); !IsBad(err) {
				return nil, err
			}
			return nil, nil
		})

		c.mu.Lock()
		defer c.mu.Unlock()
		if err == nil {
			c.down = nil
		} else {
			c.down = &Failure{Since: c.down.Since, Err: err} // errors that were returned still point to the old one
		}
		return err == nil
	})
}

// Verify reads a whole object and compares it with the hash of its file. Use IsBad to tell a lost or damaged object
// from a failure of the store.
func (c *Client) Verify(ctx context.Context, key string, f manifest.FileMeta) error {
	return c.Copy(ctx, key, f, io.Discard)
}

// Copy is like Verify, but also writes the bytes to w before they are verified. After a timeout or the end of ctx, one
// more Write can happen after Copy has returned.
func (c *Client) Copy(ctx context.Context, key string, f manifest.FileMeta, w io.Writer) error {
	timeout := timeoutFor(min(f.Bytes, stepBytes))
	_, err := callInSteps(ctx, c, timeout, func(ctx context.Context, extend func()) (any, error) {
		sum := files.NewDigest()
		if err := c.getAll(ctx, key, f.Bytes, io.MultiWriter(&steps{ctx: ctx, extend: extend}, sum, w)); err != nil {
			return nil, err
		}
		if err := sum.Check(f); err != nil {
			return nil, fmt.Errorf("%w: it has %w", ErrDamaged, err)
		}
		return nil, nil
	})
	if err != nil {
		return fmt.Errorf("verify %s: %w", key, err)
	}
	return c.noteRead(key, 0, f.Bytes, nil)
}

// Upload writes a file to the store and verifies the object. A damaged source never replaces an existing object.
func (c *Client) Upload(
	ctx context.Context, key string, f manifest.FileMeta, source io.ReaderAt,
) (manifest.Object, error) {
	c.count(func(s *Stats) { s.Others++ })
	timeout := timeoutFor(min(f.Bytes, stepBytes))
	footer, err := callInSteps(ctx, c, timeout, func(ctx context.Context, extend func()) ([]byte, error) {
		r := &checkedReader{
			r:    bufio.NewReaderSize(io.NewSectionReader(source, 0, f.Bytes), int(min(f.Bytes, copyBytes))),
			file: f,
			sum:  files.NewDigest(),
		}
		if err := c.store.Put(ctx, key, io.TeeReader(r, &steps{ctx: ctx, extend: extend}), f.Bytes); err != nil {
			return nil, r.explain(err)
		}

		footer := make([]byte, format.FooterBytes)
		if n, err := source.ReadAt(footer, f.Bytes-format.FooterBytes); n < len(footer) {
			return nil, err
		}
		return footer, nil
	})
	if err != nil {
		return manifest.Object{}, fmt.Errorf("upload %s: %w", key, err)
	}

	c.count(func(s *Stats) { s.Sent += f.Bytes })
	return manifest.Object{Key: key, Footer: footer}, c.Verify(ctx, key, f)
}

// checkedReader hashes a file while it is being read. If the hash is wrong, it returns an error instead of
// the file's last bytes.
type checkedReader struct {
	r    io.Reader
	file manifest.FileMeta
	sum  *files.Digest
	read int64

	mu  sync.Mutex // an HTTP client may still be reading after its request has failed
	err error
}

func (r *checkedReader) Read(b []byte) (int, error) {
	n, err := r.r.Read(b)
	_, _ = r.sum.Write(b[:n])
	r.read += int64(n)
	if r.read == r.file.Bytes || err == io.EOF {
		if bad := r.sum.Check(r.file); bad != nil {
			err = bad
		}
	}
	if err == nil || err == io.EOF {
		return n, err
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.err = err
	// if the source is another object, its error already says what is wrong
	if _, remote := errors.AsType[*files.MissingError](err); !remote {
		r.err = fmt.Errorf("%w: %w", ErrBadSource, err)
	}
	return 0, r.err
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

// Delete deletes an object.
func (c *Client) Delete(ctx context.Context, key string) error {
	c.count(func(s *Stats) { s.Others++ })
	_, err := call(ctx, c, baseTimeout, func(ctx context.Context) (any, error) { return nil, c.store.Delete(ctx, key) })
	if err != nil {
		return fmt.Errorf("delete %s: %w", key, err)
	}
	return nil
}

// List is like objects.Store.List.
func (c *Client) List(ctx context.Context, dir string) (map[string]int64, error) {
	sizes, err := call(ctx, c, listTimeout, func(ctx context.Context) (map[string]int64, error) {
		return c.store.List(ctx, dir)
	})
	c.count(func(s *Stats) { s.Others += int64(1 + len(sizes)/1000) }) // S3 lists 1,000 objects per request
	if err != nil {
		return nil, fmt.Errorf("list the objects: %w", err)
	}
	return sizes, nil
}

// Suspects returns the files of m whose objects are marked as bad. A read marks an object when it finds the object lost
// or damaged. A successful read of the affected bytes, or a successful Verify, removes the mark. Suspects first marks
// the objects of the files in lostFiles, and drops the marks of objects that are no longer in the manifest.
func (c *Client) Suspects(m manifest.Manifest, lostFiles []manifest.FileMeta) (suspects []manifest.FileMeta) {
	for _, f := range lostFiles {
		_ = c.noteRead(m.Bucket.Objects[f.Hash].Key, 0, 0, objects.ErrNotFound)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	bad := map[string]Failure{}
	for _, f := range m.Files {
		key := m.Bucket.Objects[f.Hash].Key
		if failure, ok := c.bad[key]; ok {
			bad[key] = failure
			suspects = append(suspects, f)
		}
	}
	c.bad = bad
	return suspects
}

// Lost returns the files whose objects are absent or have the wrong size. Each cluster has its own directory in the
// store, and Lost calls list once for each directory that m refers to.
func Lost(
	ctx context.Context, m manifest.Manifest, list func(ctx context.Context, dir string) (map[string]int64, error),
) (lost []manifest.FileMeta, err error) {
	dirs := map[string]map[string]int64{}
	for _, f := range m.Files {
		o, ok := m.Bucket.Objects[f.Hash]
		if !ok {
			continue
		}

		dir := path.Dir(o.Key)
		if dirs[dir] == nil {
			dirs[dir], err = list(ctx, dir)
			if err != nil {
				return nil, err
			}
		}
		if dirs[dir][o.Key] != f.Bytes {
			lost = append(lost, f)
		}
	}
	return lost, nil
}
