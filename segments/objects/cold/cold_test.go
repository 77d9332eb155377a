package cold

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/segments/format"
	"chorale/segments/manifest"
	"chorale/segments/objects"
)

// getter is a store that only implements Get.
type getter struct {
	objects.Store
	get func(off, n int64) string
}

func (g getter) Get(_ context.Context, _ string, off, n int64) (io.ReadCloser, error) {
	return io.NopCloser(strings.NewReader(g.get(off, n))), nil
}

func (getter) String() string { return "file:///getter" }

const memoryBytes = 64 << 10

func newObject(t *testing.T, get func(off, n int64) string) *object {
	c, err := New(getter{get: get}, disk.OS(t.TempDir()), 1<<20, memoryBytes)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return &object{c, "key", manifest.FileMeta{Bytes: 6}}
}

func TestHangingRequestsDontPileUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var hanging atomic.Int64
		release := make(chan struct{})
		defer close(release)
		o := newObject(t, func(_, _ int64) string { hanging.Add(1); <-release; return "" })
		if _, err := o.ReadAt(make([]byte, 1), 0); err == nil {
			t.Fatal("the read succeeded")
		}
		time.Sleep(2 * time.Hour)
		if n := hanging.Load(); n > maxPending {
			t.Errorf("%d requests hang, want at most %d", n, maxPending)
		}
	})
}

func TestDamageIsReportedUntilItIsRepaired(t *testing.T) {
	stored := "hhaaXb"
	o := newObject(t, func(off, n int64) string { return stored[off:][:n] })
	parts := []format.Part{
		{Off: 2, Bytes: 2, Sum: message.Sum([]byte("aa"))}, {Off: 4, Bytes: 2, Sum: message.Sum([]byte("bb"))},
	}
	if err := o.ReadParts(parts, make([]byte, 4)); err == nil {
		t.Fatal("the damaged part was read")
	}
	if err := o.ReadParts(parts[:1], make([]byte, 2)); err != nil || !o.c.Failing() {
		t.Errorf("after a read of the intact part: error %v, failing %t", err, o.c.Failing())
	}
	if _, err := o.ReadAt(make([]byte, 6), 0); err != nil || !o.c.Failing() {
		t.Errorf("after an unverified read: error %v, failing %t", err, o.c.Failing())
	}
	stored = "hhaabb"
	if err := o.ReadParts(parts, make([]byte, 4)); err != nil || o.c.Failing() {
		t.Errorf("after the repair: error %v, failing %t", err, o.c.Failing())
	}
}

// trickle is a store with one object of zeros. It moves a MiB per second, and hangs at the offset hangAt.
type trickle struct {
	objects.Store
	hangAt int64
}

type zeros struct{}

func (zeros) ReadAt(b []byte, _ int64) (int, error) { clear(b); return len(b), nil }

func (s trickle) copy(ctx context.Context, w io.Writer, r io.Reader, off, n int64) error {
	for done := int64(0); done < n; done += 1 << 20 {
		if off+done == s.hangAt {
			<-ctx.Done()
			return ctx.Err()
		}
		if _, err := io.CopyN(w, r, min(1<<20, n-done)); err != nil {
			return err
		}
		wait.Sleep(ctx, time.Second)
	}
	return nil
}

func (s trickle) Put(ctx context.Context, _ string, r io.ReadSeeker, size int64) error {
	return s.copy(ctx, io.Discard, r, 0, size)
}

func (s trickle) Get(ctx context.Context, _ string, off, n int64) (io.ReadCloser, error) {
	r, w := io.Pipe()
	go func() { w.CloseWithError(s.copy(ctx, w, io.NewSectionReader(zeros{}, 0, n), off, n)) }()
	return r, nil
}

// TestLargeTransfers checks that a transfer may take long, but not hang for long. The clock is that of the bubble.
func TestLargeTransfers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 3 * bufferedBytes
		f := manifest.FileMeta{Bytes: size, Hash: sha256.Sum256(make([]byte, size))}
		slow := Uncached(trickle{hangAt: -1})
		if _, err := slow.Upload(t.Context(), "key", f, zeros{}); err != nil || slow.Stats().Errors > 0 {
			t.Errorf("a slow upload: %v, and %d failed requests", err, slow.Stats().Errors)
		}
		f.Bytes = 16 << 30
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		c := Uncached(trickle{hangAt: 2 << 20})
		_, err := c.Upload(ctx, "key", f, zeros{})
		for _, err := range []error{err, c.Verify(ctx, "key", f)} {
			if err == nil || !strings.Contains(err.Error(), "didn't answer") {
				t.Errorf("a transfer that hangs: %v", err)
			}
		}
	})
}

// unlistable is a store that denies access to missing objects, as S3 does without the right to list. It has
// only the object "key".
type unlistable struct {
	objects.Store
	down atomic.Bool
}

func (*unlistable) String() string { return "file:///unlistable" }

func (s *unlistable) Get(_ context.Context, key string, _, _ int64) (io.ReadCloser, error) {
	switch {
	case s.down.Load():
		return nil, errors.New("slow down")
	case key != "key":
		return nil, errors.New("access denied")
	}
	return io.NopCloser(strings.NewReader("x")), nil
}

// TestStoreThatDeniesMissingKeys checks that reads continue after an outage, and after a read of a lost object.
func TestStoreThatDeniesMissingKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := new(unlistable)
		c := Uncached(store)
		defer c.Close()
		read := func(key string) error {
			_, err := (&object{c, key, manifest.FileMeta{Bytes: 1}}).ReadAt(make([]byte, 1), 0)
			time.Sleep(2 * maxPause)
			return err
		}
		store.down.Store(true)
		if read("key") == nil {
			t.Fatal("a read succeeded during the outage")
		}
		store.down.Store(false)
		time.Sleep(2 * maxPause)
		if problem := c.Stats().Problem; problem != "" || read("key") != nil {
			t.Errorf("reads fail after the outage: %s", problem)
		}

		store.down.Store(true)
		_ = read("lost")
		store.down.Store(false)
		time.Sleep(2 * maxPause)
		if err := read("key"); err != nil {
			t.Errorf("a lost object blocks another one: %v", err)
		}
	})
}

func TestSmallPartsDontFillTheMemory(t *testing.T) {
	o := newObject(t, nil)
	for off := range int64(2000) {
		o.c.cache.put(o.keyOf, []format.Part{{Off: off, Bytes: 1}}, []byte{0})
	}
	if bytes := len(o.c.cache.places) * bytesPerPart; bytes > memoryBytes || bytes < memoryBytes/2 {
		t.Errorf("the cache takes %d bytes of memory, want nearly %d", bytes, memoryBytes)
	}
}

func TestNearPartsShareARequest(t *testing.T) {
	var requests atomic.Int64
	o := newObject(t, func(off, n int64) string { requests.Add(1); return "aa--bb"[off:][:n] })
	parts := []format.Part{{Bytes: 2, Sum: message.Sum([]byte("aa"))}, {Off: 4, Bytes: 2, Sum: message.Sum([]byte("bb"))}}
	o.Prefetch(parts)
	for range 2 { // the second time from the cache
		got := make([]byte, 2)
		if err := o.ReadParts(parts[1:], got); err != nil || string(got) != "bb" || requests.Load() != 1 {
			t.Fatalf("got %q with %d requests, error %v", got, requests.Load(), err)
		}
	}
}

// TestIndexesLeaveRoomForBlocks checks the figures of docs/how-to/object-store.md: the indexes get up to half of the
// cache, but always leave 64 MiB to other data.
func TestIndexesLeaveRoomForBlocks(t *testing.T) {
	const MiB = 1 << 20
	for cache, want := range map[int64]int64{64: 0, 80: 16, 128: 64, 1024: 512} {
		if got := indexRoom(cache * MiB); got != want*MiB {
			t.Errorf("the indexes get %d MiB of a cache of %d MiB, want %d", got/MiB, cache, want)
		}
	}
}
