package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/node/recovery"
	"chorale/segments"
	"chorale/tip"

	"github.com/hashicorp/go-hclog"
)

// world has a node's history and tip, and a slice with the same messages.
type world struct {
	t      *testing.T
	rnd    *rand.Rand
	source recovery.Source
	last   map[uint32]uint64

	mu  sync.Mutex // held while something is appended
	all []message.Record
}

func newWorld(t *testing.T, seed uint64, ring int64) *world {
	w := &world{t: t, rnd: rand.New(rand.NewPCG(seed, 0)), last: make(map[uint32]uint64)}
	topics := topic.NewTable()
	log, err := segments.Open(segments.Options{
		FS: disk.NewMem(seed).Mount(), Dir: "segments", Topics: topics, MaxSealed: 2,
	})
	if err != nil {
		t.Fatal(err)
	}
	w.source = recovery.Source{History: log, Tip: tip.New(ring), Topics: topics}
	return w
}

// publish appends a few messages as the state machine does: to the history first.
func (w *world) publish(n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.source
	for range n {
		id, _ := s.Topics.Intern(fmt.Appendf(nil, "a/p%d/t%d", w.rnd.IntN(5), w.rnd.IntN(4)))
		seq := uint64(len(w.all) + 1)
		r := message.NewRecord(message.Draft{Payload: make([]byte, w.rnd.IntN(300))}, id, seq, w.last[id], int64(seq))
		w.last[id] = seq
		w.all = append(w.all, r)
		s.History.Append(r)
		s.Tip.Append(s.Topics.Partition(id), r, false)
	}
	s.History.Publish()
	s.Tip.Publish()
}

// segment writes a segment with the new messages.
func (w *world) segment() {
	w.mu.Lock()
	defer w.mu.Unlock()
	must.OK(w.t, w.source.History.Cut())
	for more := true; more; {
		var err error
		more, err = w.source.History.BuildOne()
		must.OK(w.t, err)
	}
	refused, mismatch := w.source.History.Install(segments.Edit{Add: w.source.History.Proposals()})
	must.OK(w.t, errors.Join(refused, mismatch))
}

// restart empties the tip like a restore: it only has messages that are in no file.
func (w *world) restart() {
	w.mu.Lock()
	defer w.mu.Unlock()
	files := w.source.History.Manifest().Files
	next := files[len(files)-1].Last + 1
	w.source.Tip.Reset(next)
	for _, r := range w.all[next-1:] {
		w.source.Tip.Append(w.source.Topics.Partition(r.Topic()), r, false)
	}
	w.source.Tip.Publish()
}

func (w *world) warmUp() *warmUp {
	ready := make(chan struct{})
	close(ready)
	return newWarmUp(w.source, func(f func()) {
		w.mu.Lock()
		defer w.mu.Unlock()
		f()
	}, ready, hclog.NewNullLogger())
}

// whole checks that the tip has the newest messages.
func (w *world) whole() {
	w.t.Helper()
	first := w.source.Tip.First()
	r := w.source.Tip.NewReader(topic.NewSelection(w.source.Topics, topic.EveryTopic()), first-1)
	buf, p, err := r.Read(nil, 1<<30)
	if err != nil || p.Scanned != uint64(len(w.all)) {
		w.t.Fatalf("read from %d to %d of %d: %v", first, p.Scanned, len(w.all), err)
	}
	var want []byte
	for _, r := range w.all[first-1:] {
		want = message.AppendPadded(want, r)
	}
	if !bytes.Equal(buf, want) {
		w.t.Fatalf("the tip has wrong messages from %d on", first)
	}
}

// TestWarmUp checks that the tip is full again after a restart, while messages are published and read.
func TestWarmUp(t *testing.T) {
	for seed := range uint64(30) {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t, seed, int64(8<<10+w(seed)*7<<10))
			for range 2 + w.rnd.IntN(12) {
				w.publish(20 + w.rnd.IntN(60))
				w.segment()
			}
			w.publish(w.rnd.IntN(10))
			w.restart()
			before := w.source.Tip.Stats()
			ctx, stop := context.WithCancel(t.Context())
			f := w.warmUp()
			f.tipEmptied()
			var g sync.WaitGroup
			g.Go(func() {
				if err := f.run(ctx); err != nil {
					t.Error(err)
				}
			})
			for range 3 {
				from := w.rnd.Uint64N(uint64(len(w.all)))
				g.Go(func() { w.follow(ctx, from) })
			}
			for range 40 {
				w.publish(w.rnd.IntN(4))
				if w.rnd.IntN(4) == 0 {
					time.Sleep(time.Millisecond)
				}
			}
			synctest.Wait()
			w.publish(1)
			synctest.Wait()
			stop()
			g.Wait()
			w.whole()
			after := w.source.Tip.Stats()
			if f.Status().From != 0 {
				t.Errorf("a warm-up still runs: %+v", f.Status())
			}
			// It was worth it unless the restart left much in the tip.
			if f.Status().Done == 0 && before.Bytes < before.Capacity/2 ||
				after.Bytes < min(before.Capacity/2, int64(len(w.all))*50) {
				t.Errorf("seed %d: %d warm-ups, the tip changed from %+v to %+v", seed, f.Status().Done, before, after)
			}
		})
	}
}

// w varies the sizes of tips.
func w(seed uint64) uint64 { return seed % 7 }

// follow reads everything after a position, like a subscriber.
func (w *world) follow(ctx context.Context, after uint64) {
	c := recovery.NewCursor(w.source, topic.EveryTopic(), after)
	defer c.Close()
	at := after
	for {
		buf, _, err := c.Next(ctx, nil, 4<<10)
		for len(buf) > 0 {
			r := message.Record(buf)
			if at++; r.Seq() != at {
				w.t.Errorf("got seq %d after %d", r.Seq(), at-1)
				return
			}
			buf = buf[message.Stride(r.Size()):]
		}
		switch {
		case ctx.Err() != nil:
			if at != uint64(len(w.all)) {
				w.t.Errorf("read %d to %d, want to %d", after+1, at, len(w.all))
			}
			return
		case err != nil:
			w.t.Error(err)
			return
		}
	}
}

// TestWarmUpAgain checks that a restore during a warm-up starts another one.
func TestWarmUpAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, 64<<10)
		for range 6 {
			w.publish(50)
			w.segment()
		}
		w.restart()
		ctx, stop := context.WithCancel(t.Context())
		f := w.warmUp()
		paused, emptied := f.paused, false
		f.paused = func(join func()) {
			if !emptied {
				emptied = true
				w.publish(20)
				w.segment()
				w.restart()
				f.tipEmptied()
			}
			paused(join)
		}
		f.tipEmptied()
		var g sync.WaitGroup
		g.Go(func() { _ = f.run(ctx) })
		synctest.Wait()
		time.Sleep(2 * warmUpRetry)
		stop()
		g.Wait()
		w.whole()
		if w.source.Tip.First() > 120 || f.Status().Done == 0 {
			t.Errorf("got %+v, and a tip from %d on", f.Status(), w.source.Tip.First())
		}
	})
}

// TestNoWarmUp checks that no warm-up starts without older messages or without room.
func TestNoWarmUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, 16<<10)
		f := w.warmUp()
		if from, err := f.firstSeq(); from != 0 || err != nil {
			t.Errorf("an empty stream: got a warm-up from %d, %v", from, err)
		}
		w.publish(30)
		w.segment()
		if from, err := f.firstSeq(); from != 0 || err != nil {
			t.Errorf("a tip with all messages: got a warm-up from %d, %v", from, err)
		}
		w.publish(300)
		w.segment()
		if from, err := f.firstSeq(); from != 0 || err != nil {
			t.Errorf("a full tip: got a warm-up from %d, %v", from, err)
		}
	})
}

// TestWarmUpMeetsGap deletes the second of three messages during a warm-up. The warm-up must give up, even if the third
// message doesn't fit into the same read.
func TestWarmUpMeetsGap(t *testing.T) {
	for _, size := range []int{1, warmUpRead} {
		w := newWorld(t, 1, 1<<20)
		h := w.source.History
		for i, name := range []string{"a", "deleted", "b"} {
			id, _ := w.source.Topics.Intern([]byte(name))
			h.Append(message.NewRecord(message.Draft{Payload: make([]byte, i/2*size)}, id, uint64(i+1), 0, 1))
		}
		h.Publish()
		w.segment()
		w.source.Tip.Reset(4)
		m := h.Manifest()
		stores, err := h.Merge(segments.MergeOptions{
			Inputs: m.Files, Pace: func(int64) error { return nil },
			TrimPoint: func(_ uint32, name string) uint64 { return map[string]uint64{"deleted": 4}[name] },
		})
		if err = errors.Join(err,
			errors.Join(h.Install(m.Replace(1, []segments.Hash{m.Files[0].Hash}, stores)))); err != nil {
			t.Fatal(err)
		}
		cursor := recovery.NewCursor(w.source, topic.EveryTopic(), 0)
		defer cursor.Close()
		for next := tip.New(4 * warmUpRead); err == nil && cursor.Position() < 3; {
			_, err = w.warmUp().copy(t.Context(), cursor, next, nil)
		}
		if err == nil {
			t.Errorf("size %d: the warm-up has copied a gap", size)
		}
	}
}
