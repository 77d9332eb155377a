package recovery_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/segments"
	"chorale/tip"
)

// draft fills the model with n messages over a small tree, before anything runs,
// so that readers can compare while the writer writes.
func (w *world) draft(n int, rng *rand.Rand) {
	for i := range n {
		name := fmt.Sprintf("p%d/q/t%d", rng.IntN(6), rng.IntN(8))
		id, _ := w.table.Intern([]byte(name))
		seq := uint64(i + 1)
		w.all = append(w.all,
			message.NewRecord(message.Draft{Payload: make([]byte, rng.IntN(120))}, id, seq, w.last[id], int64(i/10)))
		w.first[id], w.last[id] = cmp.Or(w.first[id], seq), seq
	}
}

// TestCursorsBesideWriter runs cursors concurrently with writes, builds and edits, mainly for the race
// detector. The tip is so small that cursors often fall back to files.
func TestCursorsBesideWriter(t *testing.T) {
	w := newWorld(t, tip.MinBytes, 20_000)
	w.draft(20_000, rand.New(rand.NewPCG(1, 1)))
	end := uint64(len(w.all))

	ctx, stop := context.WithCancel(context.Background())
	var builder, readers sync.WaitGroup
	builder.Go(func() {
		if err := w.history.Build(ctx); err != nil {
			t.Error(err)
		}
	})

	// Each reader compares all that it gets with the model.
	lists := [][]string{{"**"}, {"p1/**"}, {"p2/q/t3"}, {"*/q/t1", "p0/**"}, {"p9/none"}, {"**"}}
	for i, list := range lists {
		readers.Go(func() {
			f, err := topic.ParseFilters(list...)
			if err != nil {
				t.Error(err)
				return
			}

			rng := rand.New(rand.NewPCG(2, uint64(i)))
			s := w.subscribe(f, 0)
			for s.pos < end {
				nap, cancel := context.WithTimeout(ctx, time.Duration(rng.IntN(2))*time.Millisecond)
				_ = s.Wait(nap)
				cancel()
				if err := w.next(ctx, s, 1+rng.IntN(5000)); err != nil {
					t.Error(err)
					break
				}
				if rng.IntN(50) == 0 { // a client comes back
					s.Close()
					s = w.subscribe(f, s.pos)
				}
			}
			s.Close()
		})
	}

	// Write the messages while the readers run.
	w.replay(t, rand.New(rand.NewPCG(3, 3)))
	readers.Wait()
	stop()
	builder.Wait()
}

// replay applies the model in entries of random length and commits what is built.
func (w *world) replay(t *testing.T, rng *rand.Rand) {
	for at := 0; at < len(w.all); {
		for range min(1+rng.IntN(40), len(w.all)-at) {
			w.append(w.all[at])
			at++
		}
		w.history.Publish()
		w.tip.Publish()
		must.OK(t, w.history.CutIfFull())
		for _, m := range w.history.Proposals() {
			refused, mismatch := w.history.Install(segments.Edit{Add: []segments.FileMeta{m}})
			must.OK(t, errors.Join(refused, mismatch))
		}
	}
}

// TestCursorWaitsAtTheEnd: at the live end Next blocks until there is news, and no
// longer than its context.
func TestCursorWaitsAtTheEnd(t *testing.T) {
	w := newWorld(t, tip.MinBytes, 1000)
	f, err := topic.ParseFilters("a")
	must.OK(t, err)
	s := w.subscribe(f, 0)
	defer s.Close()
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { w.publish([]string{"b", "a"}, func() int { return 1 }) })
	must.OK(t, w.nextAfter(ctx, s, &wg))
	cancel()
	if err := w.next(ctx, s, 100); !errors.Is(err, context.Canceled) {
		t.Fatalf("want the context's error, have %v", err)
	}
	if s.Position() != 2 {
		t.Fatalf("position %d, want 2", s.Position())
	}
}

// TestSleeperReadsNothing checks that a cursor doesn't read what it slept through, even after the tip has evicted it.
// It must still report the trim points.
func TestSleeperReadsNothing(t *testing.T) {
	w := newWorld(t, tip.MinBytes, 1<<20)
	f, err := topic.ParseFilters("a/b/mine")
	must.OK(t, err)
	s := w.subscribe(f, 0)
	defer s.Close()
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for range 100 {
		if s.Wait(ended) == nil {
			t.Fatal("woken by another topic")
		}
		w.publish([]string{"a/b/other"}, func() int { return 100 })
	}
	w.rise("a/b/other", 50)
	must.OK(t, w.next(t.Context(), s, 100))
	if s.Position() != 100 || s.BytesExamined() != 0 || len(s.told) != 1 {
		t.Errorf("position %d, %d bytes examined, trim points %v", s.Position(), s.BytesExamined(), s.told)
	}
}

// TestCursorIsTakenOver checks that a cursor continues after the tip is replaced, even if the new tip already
// has its next message.
func TestCursorIsTakenOver(t *testing.T) {
	w := newWorld(t, tip.MinBytes, 1000)
	f, err := topic.ParseFilters("**")
	must.OK(t, err)
	s := w.subscribe(f, 0)
	defer s.Close()
	one := func() int { return 1 }
	ctx, stop := context.WithTimeout(t.Context(), 10*time.Second)
	defer stop()
	for range 3 {
		w.publish([]string{"a"}, one)
		must.OK(t, w.next(ctx, s, 100))
		fuller := tip.New(w.ring)
		fuller.Reset(uint64(len(w.all) + 1))
		if !w.tip.ReplaceWith(fuller) {
			t.Fatal("not taken over")
		}
	}
	if s.Position() != 3 {
		t.Errorf("position %d, want 3", s.Position())
	}
}

// nextAfter reads without the model, which the writer is filling, and only then
// compares.
func (w *world) nextAfter(ctx context.Context, s *subscriber, writer *sync.WaitGroup) error {
	b, p, err := s.Next(ctx, nil, 100)
	writer.Wait()
	if p.Count != 1 || len(b) == 0 || p.Scanned != 2 {
		w.t.Fatalf("%d messages, scanned %d", p.Count, p.Scanned)
	}
	s.pos = p.Scanned
	return err
}
