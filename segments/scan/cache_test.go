package scan

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"

	"pgregory.net/rapid"
)

// TestCacheModel checks that the cache returns the right values, respects its limit, and has the
// value that was used last.
func TestCacheModel(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		const limit = 8 * entryBytes
		c := newCache[int, int](limit)
		for range rapid.IntRange(1, 60).Draw(rt, "steps") {
			key := rapid.IntRange(0, 20).Draw(rt, "key")
			had, made := c.has(key), false
			size := int64(key%7) * (limit/probationShare - entryBytes) / 6 // a larger value can be evicted at once
			v, err := c.get(key, func() (int, int64, error) { made = true; return key * 3, size, nil })
			if err != nil || v != key*3 || made == had || !c.has(key) || c.Bytes() > limit {
				rt.Fatalf("%d is %d, %v; had it %v, made it %v; %d bytes", key, v, err, had, made, c.Bytes())
			}
		}
	})
}

// TestScanDoesNotFlush reads many values once. Those that were used twice before must stay.
func TestScanDoesNotFlush(t *testing.T) {
	c := newCache[int, int](100 * entryBytes)
	use := func(from, to int) {
		for key := from; key < to; key++ {
			_, _ = c.get(key, func() (int, int64, error) { return 0, 0, nil })
		}
	}
	use(0, 50)
	use(0, 50)
	use(50, 10_000)
	for key := range 50 {
		if !c.has(key) {
			t.Fatalf("value %d was evicted", key)
		}
	}
}

func TestLoadedOnceForAll(t *testing.T) {
	c := newCache[string, int](entryBytes + 10)
	var calls atomic.Int32
	release := make(chan struct{})
	var all sync.WaitGroup
	for range 8 {
		all.Go(func() {
			v, err := c.get("k", func() (int, int64, error) { calls.Add(1); <-release; return 7, 1, nil })
			if v != 7 || err != nil {
				t.Errorf("%d, %v", v, err)
			}
		})
	}
	close(release)
	all.Wait()
	if n := calls.Load(); n != 1 {
		t.Fatalf("made %d times", n)
	}
}

// TestFind checks that find doesn't wait if another caller is loading the value.
func TestFind(t *testing.T) {
	c := newCache[string, int](entryBytes + 10)
	begun, release := make(chan struct{}), make(chan struct{})
	var other sync.WaitGroup
	defer other.Wait()
	other.Go(func() { _, _ = c.get("k", func() (int, int64, error) { close(begun); <-release; return 7, 1, nil }) })
	<-begun
	e := c.find("k", func() (int, int64, error) { t.Error("made twice"); return 0, 0, nil })
	if e.ready() {
		t.Error("the value is ready while it is being loaded")
	}
	close(release)
	if v, err := e.wait(); v != 7 || err != nil || !e.ready() {
		t.Errorf("got %d, %v", v, err)
	}
}

func TestErrorsAreNotKept(t *testing.T) {
	c := newCache[string, int](entryBytes + 10)
	bad := errors.New("bad")
	if _, err := c.get("k", func() (int, int64, error) { return 0, 5, bad }); !errors.Is(err, bad) || c.has("k") ||
		c.Bytes() != 0 {
		t.Fatal(err)
	}
	if v, err := c.get("k", func() (int, int64, error) { return 1, 5, nil }); v != 1 || err != nil {
		t.Fatal(v, err)
	}
	if v, err := c.get("huge", func() (int, int64, error) { return 2, 50, nil }); v != 2 || err != nil ||
		c.Bytes() > entryBytes+10 {
		t.Fatal("a value that is too large was not given out, or was kept")
	}
}
