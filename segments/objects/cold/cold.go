// Package cold uploads data files to an object store, and reads them from there through a cache on the local disk. It
// doesn't trust the store: an upload is read back, and each part of a file is verified before it is used or cached.
package cold

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"sync"
	"time"

	"chorale/internal/disk"
	"chorale/segments/manifest"
	"chorale/segments/objects"
)

var (
	// ErrDamaged means that the store returned wrong bytes.
	ErrDamaged = errors.New("the object is damaged")
	// ErrBadSource means that a file was not uploaded because its hash is wrong or it couldn't be read.
	ErrBadSource = errors.New("the file to upload is damaged")
)

// Client is one node's access to the object store. It is safe for concurrent use.
type Client struct {
	store objects.Store
	cache *cache
	life  context.Context
	stop  context.CancelFunc

	caller    caller       // of the methods that a node and a backup share, such as List
	mayChange func() error // see GuardChanges; may be nil

	slots       chan struct{} // one element per running read
	urgentSlots chan struct{} // the same for object.Hurry
	pending     chan struct{} // one element per attempt that hasn't returned

	mu       sync.Mutex           // guards the remaining fields
	loading  map[partKey]*load    // the running request for each index or block
	reached  bool                 // the store has answered at least once
	lastRead time.Time            // when the store last answered a reader
	down     *Failure             // nil unless the store is down; only the probe resets it
	wanted   string               // the key that a reader asked for last; see probe
	lastGood string               // the key that was last read successfully; see probe
	refused  *Failure             // nil unless the store has refused a reader, and has served no request since
	waiting  map[*request]Failure // the requests of jobs that are waiting for the store
	bad      map[string]Failure   // lost or damaged objects, by key
	stats    Stats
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

func (f Failure) Unwrap() error { return f.Err }

// Stats counts what a client has done since it was created.
type Stats struct {
	Gets, Others    int64 // requests that read an object, and all other requests
	Errors          int64 // requests that failed or returned wrong bytes
	Sent            int64 // bytes
	Needed, Fetched int64 // bytes of indexes and blocks: what readers have asked for, and what was fetched for them
	CacheBytes      int64
	UncachedIndexes int64         // bytes of the indexes of cold files that are in no index file of the cache
	Latency         time.Duration // moving average of the duration of a read
	BadObjects      int           // objects that were lost or damaged when they were last needed
	Problem         string        // why reads fail or a job waits, or ""
}

// New returns a client whose cache keeps up to cacheBytes in the directory CacheDir. It deletes the previous cache.
// The cache takes up to about memoryBytes of memory. Call Close to end all requests.
func New(store objects.Store, fsys disk.FS, cacheBytes, memoryBytes int64) (*Client, error) {
	cache, err := openCache(fsys, cacheBytes, memoryBytes)
	if err != nil {
		return nil, fmt.Errorf("open the cache of the object store: %w", err)
	}
	return newClient(store, cache), nil
}

// Uncached returns a client without a cache, for programs other than a node.
func Uncached(store objects.Store) *Client {
	return newClient(store, &cache{writing: disk.NewIOLock(), closed: true})
}

// ForJob is like Uncached, but all requests wait through an outage. It is for long work, such as a backup.
func ForJob(store objects.Store) *Client {
	c := Uncached(store)
	c.caller = job
	return c
}

// GuardChanges makes the client call check before each attempt to write or delete an object. An error ends the request.
// One check before the request wouldn't do, because the request can be repeated minutes later. No request may be
// running when GuardChanges is called.
func (c *Client) GuardChanges(check func() error) { c.mayChange = check }

func newClient(store objects.Store, cache *cache) *Client {
	c := &Client{
		store:       store,
		cache:       cache,
		slots:       make(chan struct{}, maxRequests),
		urgentSlots: make(chan struct{}, maxUrgentRequests),
		pending:     make(chan struct{}, maxPending),
		loading:     map[partKey]*load{},
		waiting:     map[*request]Failure{},
		bad:         map[string]Failure{},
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
	s.UncachedIndexes = c.cache.uncachedIndexBytes()
	s.BadObjects = len(c.bad)

	var oldest time.Time
	report := func(what string, f Failure) {
		if s.Problem == "" || f.Since.Before(oldest) {
			oldest = f.Since
			s.Problem = fmt.Sprintf("can't %s %v", what, f)
		}
	}
	for key, f := range c.bad {
		report("read object "+key, f)
	}
	for r, f := range c.waiting {
		report(r.what, f)
	}
	if f := cmp.Or(c.down, c.refused); f != nil {
		s.Problem = fmt.Sprintf("can't read from the object store %v", f)
	}
	return s
}

// Failing reports whether the store or some of its objects can't be read. It implements segments.Cold.
func (c *Client) Failing() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.down != nil || len(c.bad) > 0
}

// Down reports whether reads fail at once, because the store doesn't answer them.
func (c *Client) Down() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.down != nil
}

func (c *Client) count(update func(*Stats)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	update(&c.stats)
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
	if err != nil {
		return err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastGood = key
	return nil
}

// IsBad reports whether an error concerns one object, not the whole store.
func IsBad(err error) bool { return errors.Is(err, objects.ErrNotFound) || errors.Is(err, ErrDamaged) }

// noteRead records the result of reading an object at an offset. If the object is lost or damaged, noteRead returns an
// error that says since when. It returns other errors as they are.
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
	}
	return err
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
