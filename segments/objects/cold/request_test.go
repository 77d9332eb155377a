package cold

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/segments/files"
	"chorale/segments/format"
	"chorale/segments/manifest"
	"chorale/segments/objects"
	"chorale/segments/objects/faulty"
)

// bucket is a faulty store with the object "key", and a client of it. Its tests run in virtual time.
type bucket struct {
	faulty.Store
	*object
	data []byte

	before   func(off, n int64) error // may delay or fail a Get
	broken   error                    // the result of each Get of the key "broken"
	gets     atomic.Int64
	received atomic.Int64 // bytes
}

func (b *bucket) Get(ctx context.Context, key string, off, n int64) (io.ReadCloser, error) {
	b.gets.Add(1)
	if key == "broken" {
		return nil, b.broken
	}
	if b.before != nil {
		if err := b.before(off, n); err != nil {
			return nil, err
		}
	}
	body, err := b.Store.Get(ctx, key, off, n)
	if err != nil {
		return nil, err
	}
	count := writerFunc(func(p []byte) (int, error) { b.received.Add(int64(len(p))); return len(p), nil })
	return struct {
		io.Reader
		io.Closer
	}{io.TeeReader(body, count), body}, nil
}

func withBucket(t *testing.T, test func(*testing.T, *bucket)) {
	synctest.Test(t, func(t *testing.T) {
		b := &bucket{data: make([]byte, 30_000)}
		b.Store.Store = objects.Dir{FS: disk.NewMem(1), URL: "file:///bucket"}
		rand.NewChaCha8([32]byte{}).Read(b.data)
		meta := manifest.FileMeta{Bytes: int64(len(b.data)), Hash: sha256.Sum256(b.data)}
		b.object = &object{Uncached(b), "key", meta}
		defer time.Sleep(time.Minute) // for requests in flight
		defer b.c.Close()

		must.OK(t, b.upload(t.Context()))
		b.gets.Store(0)
		b.received.Store(0)
		test(t, b)
	})
}

func (b *bucket) upload(ctx context.Context) error {
	_, err := b.c.Upload(ctx, b.key, b.meta, bytes.NewReader(b.data))
	return err
}

// part returns one of 300 parts.
func (b *bucket) part(i int) []format.Part {
	return []format.Part{{Off: int64(100 * i), Bytes: 100, Sum: message.Sum(b.data[100*i:][:100])}}
}

func (b *bucket) read(from files.Remote, i int) error {
	got := make([]byte, 100)
	if err := from.ReadParts(b.part(i), got); err != nil {
		return err
	}
	if !bytes.Equal(got, b.data[100*i:][:100]) {
		return errors.New("wrong bytes")
	}
	return nil
}

func TestSingleFailuresReachNoCaller(t *testing.T) {
	for _, fault := range []faulty.Fault{faulty.Flaky, faulty.Throttling} {
		withBucket(t, func(t *testing.T, b *bucket) {
			b.Set(fault)
			var crowd sync.WaitGroup
			for i := range 300 {
				crowd.Go(func() {
					if err := b.read(b.object, i); err != nil {
						t.Errorf("%s: %v", fault, err)
					}
				})
			}
			crowd.Wait()

			for i := range 24 { // one at a time, so that each kind of request meets each mishap
				ctx := t.Context()
				_, listErr := b.c.List(ctx, ".")
				_, readErr := b.c.ReadPart(ctx, b.key, 0, 10)
				must.OK(t, errors.Join(listErr, readErr, b.read(b.object, i), b.upload(ctx),
					b.c.Put(ctx, "other", strings.NewReader("record"), 6), b.c.Delete(ctx, "other")))
			}
			if s := b.c.Stats(); s.Errors < 100 || s.Problem != "" {
				t.Errorf("%s: %d requests have failed, and the problem is %q", fault, s.Errors, s.Problem)
			}
		})
	}
}

func TestReadersGiveUpWhenTheStoreIsDown(t *testing.T) {
	for _, fault := range []faulty.Fault{faulty.Unreachable, faulty.Hanging} {
		withBucket(t, func(t *testing.T, b *bucket) {
			b.Set(fault)
			for _, want := range []time.Duration{downAfter, 0} {
				began := time.Now()
				err := b.read(b.object, 0)
				if !files.IsOutage(err) || !strings.Contains(err.Error(), "file:///bucket") || !b.c.Failing() {
					t.Errorf("%s: got %v", fault, err)
				}
				if took := time.Since(began); took < want || took > want+maxPause {
					t.Errorf("%s: the read has failed after %v, want %v", fault, took, want)
				}
			}

			time.Sleep(time.Minute)
			if n := b.gets.Load(); n > 150 {
				t.Errorf("%s: %d requests in a minute", fault, n)
			}
			b.Set(faulty.None)
			time.Sleep(downAfter + maxPause)
			must.OK(t, b.read(b.object, 0))
		})
	}
}

func TestStoreThatAnswersOthersIsNotDown(t *testing.T) {
	withBucket(t, func(t *testing.T, b *bucket) {
		b.before = func(off, _ int64) error {
			if off == 0 {
				return errors.New("internal error")
			}
			return nil
		}
		unlucky := make(chan error, 1)
		go func() { unlucky <- b.read(b.object, 0) }()

		began := time.Now()
		for ; len(unlucky) == 0; time.Sleep(time.Second) {
			must.OK(t, b.read(b.object, 1))
		}
		if err := <-unlucky; !files.IsOutage(err) || time.Since(began) < busyPatience || b.c.Failing() {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}

func TestOneObjectDoesntKeepTheStoreDown(t *testing.T) {
	for _, failure := range []error{objects.ErrRefused, errors.New("internal error")} {
		withBucket(t, func(t *testing.T, b *bucket) {
			b.broken = failure
			if err := b.read(&object{b.c, "broken", b.meta}, 0); err == nil {
				t.Fatalf("%v: the read has succeeded", failure)
			}
			synctest.Wait()
			must.OK(t, b.read(b.object, 0))
			must.Equal(t, b.c.Stats().Problem, "")
		})
	}
}

// TestRefusalIsNoOutage matters to a backup, which waits if a node reports an outage.
func TestRefusalIsNoOutage(t *testing.T) {
	withBucket(t, func(t *testing.T, b *bucket) {
		b.before = func(_, _ int64) error { return objects.ErrRefused }
		began := time.Now()
		_, err := b.ReadAt(make([]byte, 1), 0)
		if err == nil || files.IsOutage(err) || time.Since(began) > time.Second {
			t.Fatalf("got %v after %v", err, time.Since(began))
		}
		if problem := b.c.Stats().Problem; !strings.Contains(problem, "refused") {
			t.Errorf("the problem is %q", problem)
		}
	})
}

func TestSlowStoreGetsLongerTimeouts(t *testing.T) {
	withBucket(t, func(t *testing.T, b *bucket) {
		b.before = func(_, _ int64) error { time.Sleep(3 * time.Second); return nil }
		for i := range 10 {
			must.OK(t, b.read(b.object, i))
		}
		if n := b.gets.Load(); n != 12 {
			t.Errorf("%d requests for 10 reads, want 2 more", n)
		}
	})
}

func TestUrgentReadsPassTheQueue(t *testing.T) {
	withBucket(t, func(t *testing.T, b *bucket) {
		b.before = func(_, _ int64) error { time.Sleep(time.Second); return nil }
		for i := 1; i < 300; i++ {
			b.Prefetch(b.part(i))
		}
		synctest.Wait()

		began := time.Now()
		b.Hurry(b.part(0))
		if err := b.read(b.object, 0); err != nil || time.Since(began) != time.Second {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}

func TestJobsWaitThroughAnOutage(t *testing.T) {
	jobs := map[string]func(context.Context, *bucket) error{
		"upload":  func(ctx context.Context, b *bucket) error { return b.upload(ctx) },
		"verify":  func(ctx context.Context, b *bucket) error { return b.c.Verify(ctx, b.key, b.meta) },
		"rewrite": func(ctx context.Context, b *bucket) error { return b.read(b.ForJob(ctx), 0) },
	}
	for name, run := range jobs {
		for _, fault := range []faulty.Fault{faulty.Unreachable, faulty.Hanging} {
			withBucket(t, func(t *testing.T, b *bucket) {
				b.Set(fault)
				time.AfterFunc(5*time.Minute, func() {
					if problem := b.c.Stats().Problem; !strings.Contains(problem, "since") {
						t.Errorf("%s, %s: the problem is %q", name, fault, problem)
					}
					b.Set(faulty.None)
				})
				must.OK(t, run(t.Context(), b))
				time.Sleep(time.Minute)
				if problem := b.c.Stats().Problem; problem != "" {
					t.Errorf("%s, %s: afterwards, the problem is %q", name, fault, problem)
				}

				b.Set(fault)
				for _, limit := range []time.Duration{time.Minute, time.Hour} {
					ctx, cancel := context.WithTimeout(t.Context(), limit)
					began, want := time.Now(), min(limit, objects.MaxOutage)
					err := run(ctx, b)
					if took := time.Since(began); err == nil || took < want || took > want+want/10 {
						t.Errorf("%s, %s: got %v after %v, want an error after %v", name, fault, err, took, want)
					}
					cancel()
				}
			})
		}
	}
}

func TestJobsDontWaitForAnOperator(t *testing.T) {
	withBucket(t, func(t *testing.T, b *bucket) {
		began := time.Now()
		b.Set(faulty.Full)
		if err := b.upload(t.Context()); !objects.IsRefusal(err) || time.Since(began) > time.Second || b.c.Failing() {
			t.Errorf("a full store: got %v after %v", err, time.Since(began))
		}

		b.Set(faulty.Unreachable)
		if _, err := ForJob(b).List(t.Context(), "."); err == nil || time.Since(began) > 2*downAfter {
			t.Errorf("a wrong URL: got %v after %v", err, time.Since(began))
		}
	})
}

// An operator who reads that the node is shutting down looks for a restart.
func TestCanceledJobBlamesNoShutdown(t *testing.T) {
	withBucket(t, func(t *testing.T, b *bucket) {
		b.Set(faulty.Hanging)
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()

		err := b.readParts(ctx, b.part(0), make([]byte, 100))
		if err == nil || !strings.Contains(err.Error(), "canceled") {
			t.Errorf("got %v", err)
		}
	})
}

// largeBucket has 500 pages, of which only each hundredth has an object. A page takes 5 s, and every tenth request
// fails.
type largeBucket struct {
	objects.Store
	requests int
}

func (b *largeBucket) List(ctx context.Context, _, token string) (page objects.Page, _ error) {
	b.requests++
	if !wait.Sleep(ctx, 5*time.Second) || b.requests%10 == 0 {
		return page, errors.New("connection reset")
	}

	number := len(token) + 1
	if number%100 == 0 {
		page.Sizes = map[string]int64{strconv.Itoa(number): 1}
	}
	if number < 500 {
		page.Next = token + "x"
	}
	return page, nil
}

func TestLongListingContinuesWhereItBroke(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &largeBucket{Store: objects.Dir{FS: disk.NewMem(1)}}
		c := Uncached(b)
		defer c.Close()

		sizes := must.Get(c.List(t.Context(), "."))
		must.Equal(t, len(sizes), 5)
		must.Equal(t, b.requests, 555) // 55 have failed
	})
}

// circularBucket has two pages, each of which names the other as the next.
type circularBucket struct{ objects.Store }

func (circularBucket) List(_ context.Context, _, token string) (objects.Page, error) {
	return objects.Page{Next: map[string]string{"": "a", "a": "b", "b": "a"}[token]}, nil
}

func TestCircularListingFails(t *testing.T) {
	c := Uncached(circularBucket{objects.Dir{}})
	defer c.Close()

	if _, err := c.List(t.Context(), "."); err == nil {
		t.Error("the listing has succeeded")
	}
}

// interrupted ignores its context, like a directory. Its caller gives up during the first of its two pages.
type interrupted struct {
	objects.Store
	giveUp func()
}

func (s interrupted) List(_ context.Context, _, token string) (objects.Page, error) {
	if token != "" {
		return objects.Page{Sizes: map[string]int64{"b": 1}}, nil
	}
	s.giveUp()
	return objects.Page{Sizes: map[string]int64{"a": 1}, Next: "b"}, nil
}

// An erasure takes the objects that a listing omits for deleted. The end of the listing races with that of the context.
func TestInterruptedListingIsNeverPartial(t *testing.T) {
	for range 5000 {
		ctx, cancel := context.WithCancel(t.Context())
		c := Uncached(interrupted{objects.Dir{}, cancel})
		if sizes, err := c.List(ctx, "."); err == nil && len(sizes) != 2 {
			t.Fatalf("the listing has succeeded with only %v", sizes)
		}
		c.Close()
	}
}

func TestDownloadContinuesWhereItBroke(t *testing.T) {
	withBucket(t, func(t *testing.T, b *bucket) {
		b.Set(faulty.Flaky)
		const rounds = 10
		for range rounds {
			var got bytes.Buffer
			if err := b.c.Copy(t.Context(), b.key, b.meta, &got); err != nil || !bytes.Equal(got.Bytes(), b.data) {
				t.Fatalf("got %d bytes, %v", got.Len(), err)
			}
		}
		if got, want := b.received.Load(), rounds*b.meta.Bytes; got != want {
			t.Errorf("the store has sent %d bytes, want %d", got, want)
		}
	})
}

// TestOverdueAttemptWritesNothing uses a store that ignores its context, and answers the first attempt during the next.
func TestOverdueAttemptWritesNothing(t *testing.T) {
	withBucket(t, func(t *testing.T, b *bucket) {
		var attempts atomic.Int64
		store := getter{get: func(off, n int64) string {
			wait.Sleep(t.Context(), map[int64]time.Duration{1: 3 * time.Second, 2: 1500 * time.Millisecond}[attempts.Add(1)])
			return string(b.data[off:][:n])
		}}
		must.OK(t, Uncached(store).Verify(t.Context(), b.key, b.meta))
	})
}
