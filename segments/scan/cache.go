package scan

import (
	"sync"
	"sync/atomic"
)

// cache holds values that are expensive to load and that many readers need. Concurrent requests for the same value
// share a single load. The cache is safe for concurrent use.
// A node has one for the indexes of data files, and one for decoded blocks.
//
// It is a segmented LRU cache (Karedla, Love and Wherry, "Caching strategies to improve disk system performance",
// 1994). A new value is on probation, and becomes protected when it is used again. Values on probation are evicted
// first, so a scan that uses each value once can't flush the others.
type cache[K comparable, V any] struct {
	limit int64

	mu                   sync.Mutex
	entries              map[K]*entry[K, V]
	probation, protected segment[K, V] // hold each *entry that has finished loading
}

// segment is a list of entries. Unlike container/list, it needs no allocations: a cache can have a million entries, and
// the garbage collector visits each of their objects.
type segment[K comparable, V any] struct {
	newest, oldest *entry[K, V]
	bytes          int64
}

func (s *segment[K, V]) add(e *entry[K, V]) {
	e.newer = nil
	e.older = s.newest
	if s.newest != nil {
		s.newest.newer = e
	} else {
		s.oldest = e
	}
	s.newest = e
	s.bytes += e.bytes
}

func (s *segment[K, V]) remove(e *entry[K, V]) {
	if e.newer != nil {
		e.newer.older = e.older
	} else {
		s.newest = e.older
	}
	if e.older != nil {
		e.older.newer = e.newer
	} else {
		s.oldest = e.newer
	}
	s.bytes -= e.bytes
}

// At least 1/probationShare of the cache is left to values on probation.
const probationShare = 4

// entryBytes is about how much memory an entry takes besides its value.
const entryBytes = 224

type entry[K comparable, V any] struct {
	key   K
	value V
	bytes int64
	err   error

	loading sync.WaitGroup // ends when value or err is set
	loaded  atomic.Bool

	// These are guarded by cache.mu.
	in           *segment[K, V] // nil while the value is being loaded
	newer, older *entry[K, V]
}

// ready reports whether wait would return at once.
func (e *entry[K, V]) ready() bool { return e.loaded.Load() }

// wait returns the result of loading the value.
func (e *entry[K, V]) wait() (V, error) {
	if !e.ready() {
		e.loading.Wait()
	}
	return e.value, e.err
}

// moveTo makes e the most recently used entry of a segment. If the segment is nil, e is in none.
func (e *entry[K, V]) moveTo(s *segment[K, V]) {
	if e.in != nil {
		e.in.remove(e)
	}
	e.in = s
	if s != nil {
		s.add(e)
	}
}

func newCache[K comparable, V any](limit int64) *cache[K, V] {
	return &cache[K, V]{limit: limit, entries: make(map[K]*entry[K, V])}
}

// get returns the value for a key. On a miss, one caller runs the load function, which returns the value and its size.
// Other callers wait. If loading fails, they all get the error, and the next call tries again.
func (c *cache[K, V]) get(key K, load func() (V, int64, error)) (V, error) {
	return c.find(key, load).wait()
}

// find returns the entry for a key, and loads the value on a miss. It doesn't wait if another caller is loading the
// value.
func (c *cache[K, V]) find(key K, load func() (V, int64, error)) *entry[K, V] {
	c.mu.Lock()
	if e := c.entries[key]; e != nil {
		if e.in != nil {
			c.protect(e)
		}
		c.mu.Unlock()
		return e
	}

	e := &entry[K, V]{key: key}
	e.loading.Add(1)
	c.entries[key] = e
	c.mu.Unlock()

	e.value, e.bytes, e.err = load()
	e.bytes += entryBytes

	c.mu.Lock()
	defer c.mu.Unlock()
	if e.err != nil {
		delete(c.entries, key)
	} else {
		e.moveTo(&c.probation)
	}

	// Protected entries never fill the whole cache, so one on probation can always be evicted.
	for c.probation.bytes+c.protected.bytes > c.limit {
		old := c.probation.oldest
		old.moveTo(nil)
		delete(c.entries, old.key)
	}

	e.loaded.Store(true)
	e.loading.Done()
	return e
}

// peek returns the value for a key if that is loaded.
func (c *cache[K, V]) peek(key K) (value V, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.entries[key]
	if e == nil || e.in == nil {
		return value, false
	}
	c.protect(e)
	return e.value, true
}

// getAlone is like get, but shares no load: it neither waits for another caller, nor passes its error to one.
func (c *cache[K, V]) getAlone(key K, load func() (V, int64, error)) (V, error) {
	if value, ok := c.peek(key); ok {
		return value, nil
	}
	value, bytes, err := load()
	if err == nil {
		c.find(key, func() (V, int64, error) { return value, bytes, nil })
	}
	return value, err
}

// remove removes a value, unless it is being loaded.
func (c *cache[K, V]) remove(key K) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.entries[key]; e != nil && e.in != nil {
		e.moveTo(nil)
		delete(c.entries, key)
	}
}

// protect notes that an entry was used again. The caller holds c.mu.
func (c *cache[K, V]) protect(e *entry[K, V]) {
	e.moveTo(&c.protected)
	for c.protected.bytes > c.limit-c.limit/probationShare {
		c.protected.oldest.moveTo(&c.probation)
	}
}

// has reports whether a value is in the cache or being loaded.
func (c *cache[K, V]) has(key K) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.entries[key] != nil
}

// clear removes all values, except for those that are being loaded.
// An erasure needs that, because blocks and indexes can have erased messages and names.
func (c *cache[K, V]) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for key, e := range c.entries {
		if e.in != nil {
			e.moveTo(nil)
			delete(c.entries, key)
		}
	}
}

// Bytes returns the size of all entries.
func (c *cache[K, V]) Bytes() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.probation.bytes + c.protected.bytes
}
