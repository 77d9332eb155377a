package scan

import (
	"container/list"
	"sync"
)

// cache is an LRU cache for values that are expensive to load and that many readers need. Concurrent requests for the same
// value share a single load. The cache is safe for concurrent use.
type cache[K comparable, V any] struct {
	limit int64

	mu      sync.Mutex
	used    int64
	entries map[K]*entry[K, V]
	order   list.List // holds each *entry that has finished loading, most recently used first
}

type entry[K comparable, V any] struct {
	key    K
	value  V
	bytes  int64
	err    error
	loaded chan struct{} // closed when value or err is set
	at     *list.Element
}

func newCache[K comparable, V any](limit int64) *cache[K, V] {
	return &cache[K, V]{limit: limit, entries: make(map[K]*entry[K, V])}
}

// get returns the value for a key. On a miss, one caller runs the load function, which returns the value and its size. Other
// callers wait. If loading fails, they all get the error, and the next call tries again.
func (c *cache[K, V]) get(key K, load func() (V, int64, error)) (V, error) {
	e := c.find(key, load)
	<-e.loaded
	return e.value, e.err
}

// try is like get, but returns false at once if another caller is loading the value.
func (c *cache[K, V]) try(key K, load func() (V, int64, error)) (value V, ok bool, err error) {
	e := c.find(key, load)
	select {
	case <-e.loaded:
		return e.value, true, e.err
	default:
		return value, false, nil
	}
}

// find returns the entry for a key, and loads the value on a miss. It doesn't wait if another caller is loading the value.
func (c *cache[K, V]) find(key K, load func() (V, int64, error)) *entry[K, V] {
	c.mu.Lock()
	if e := c.entries[key]; e != nil {
		if e.at != nil {
			c.order.MoveToFront(e.at)
		}
		c.mu.Unlock()
		return e
	}
	e := &entry[K, V]{key: key, loaded: make(chan struct{})}
	c.entries[key] = e
	c.mu.Unlock()

	e.value, e.bytes, e.err = load()

	c.mu.Lock()
	defer c.mu.Unlock()
	if e.err != nil {
		delete(c.entries, key)
	} else {
		e.at = c.order.PushFront(e)
		c.used += e.bytes
	}
	for c.used > c.limit {
		old := c.order.Remove(c.order.Back()).(*entry[K, V])
		delete(c.entries, old.key)
		c.used -= old.bytes
	}
	close(e.loaded)
	return e
}

// has reports whether a value is in the cache or being loaded.
func (c *cache[K, V]) has(key K) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.entries[key] != nil
}

// Bytes returns the size of all values.
func (c *cache[K, V]) Bytes() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.used
}
