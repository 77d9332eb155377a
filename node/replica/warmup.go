package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/internal/wait"
	"chorale/node/recovery"
	"chorale/node/status"
	"chorale/segments"
	"chorale/tip"

	"github.com/hashicorp/go-hclog"
)

const (
	// warmUpRead is how many bytes are read at once.
	warmUpRead = 1 << 20
	// warmUpRetry is the pause after a warm-up that failed, perhaps because a file is missing.
	warmUpRetry = 5 * time.Second
)

// warmUp refills the tip from files. After a restart, the tip only has the messages that aren't in a file yet. To avoid
// blocking readers, warmUp fills a second tip, which then replaces the first.
type warmUp struct {
	source  recovery.Source
	paused  func(func()) // calls a function while nothing is appended to the tip
	ready   <-chan struct{}
	log     hclog.Logger
	emptied wait.Signal
	purges  atomic.Int64 // counts the calls of purge

	mu     sync.Mutex
	status status.WarmUp
}

func newWarmUp(source recovery.Source, paused func(func()), ready <-chan struct{}, log hclog.Logger) *warmUp {
	return &warmUp{source: source, paused: paused, ready: ready, log: log, emptied: wait.NewSignal()}
}

// tipEmptied starts a warm-up.
func (w *warmUp) tipEmptied() {
	w.emptied.Notify()
}

// purge removes the bytes of erased messages from memory. It empties the tip if that has messages up to seq, and
// starts a warm-up. A running warm-up begins again, because it may have read such messages.
func (w *warmUp) purge(seq uint64) {
	w.paused(func() {
		w.purges.Add(1)
		if live := w.source.Tip; live.First() <= seq {
			empty := tip.New(live.Stats().Capacity) // Reset would keep the old ring, with the bytes in it
			empty.Reset(live.Head() + 1)
			live.ReplaceWith(empty)
			w.tipEmptied()
		}
	})
}

func (w *warmUp) Status() status.WarmUp {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.status
}

func (w *warmUp) change(edit func(*status.WarmUp)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	edit(&w.status)
}

// run waits until the node serves clients. From then on, it warms up the tip whenever the tip has been emptied.
func (w *warmUp) run(ctx context.Context) error {
	wait.For(ctx, w.ready)
	for ctx.Err() == nil {
		wait.For(ctx, w.emptied)
		for ctx.Err() == nil {
			err := w.fill(ctx)
			if err == nil {
				break
			}
			w.log.Debug("warming up the tip (the in-memory buffer of the newest messages) failed and will be retried",
				"error", err)
			wait.Sleep(ctx, warmUpRetry)
		}
	}
	return nil
}

// fill loads a second tip and swaps it in. It does nothing if there are no older messages, or no room for them.
func (w *warmUp) fill(ctx context.Context) error {
	live := w.source.Tip
	begin := time.Now()
	purges := w.purges.Load()
	first, err := w.firstSeq()
	if err != nil || first == 0 {
		return err
	}

	w.log.Info("warming up the tip", "from", first, "to", live.Head())
	next := tip.New(live.Stats().Capacity)
	next.Reset(first)
	cursor := recovery.NewCursor(w.source, topic.EveryTopic(), first-1)
	defer cursor.Close()
	w.change(func(s *status.WarmUp) { s.From, s.At = first, first }) // the first read can take long
	defer w.change(func(s *status.WarmUp) { s.From, s.At = 0, 0 })

	var buf []byte
	for cursor.Position() < live.Head() {
		if buf, err = w.copy(ctx, cursor, next, buf); err != nil {
			return err
		}
		w.change(func(s *status.WarmUp) { s.From, s.At = first, cursor.Position() })
	}

	// Most of the copying is done. Publishers wait only for the rest, and for the swap.
	w.paused(func() {
		if cursor.Position()+1 < live.First() || w.purges.Load() != purges {
			err = errors.New("the tip was emptied again")
		}
		for err == nil && cursor.Position() < live.Head() { // copy the messages that arrived in the meantime
			buf, err = w.copy(ctx, cursor, next, buf)
		}
		if err == nil && !live.ReplaceWith(next) {
			err = fmt.Errorf("the tip ends with message %d, its replacement with %d", live.Head(), next.Head())
		}
	})

	if err == nil {
		w.change(func(s *status.WarmUp) { s.Done++ })
		w.log.Info("the tip is warm", "from", live.First(), "to", live.Head(),
			"took", time.Since(begin).Round(time.Millisecond))
	}
	return err
}

// copy appends the cursor's next messages to a tip. It reuses buf.
func (w *warmUp) copy(ctx context.Context, from *recovery.Cursor, to *tip.Tip, buf []byte) ([]byte, error) {
	next := from.Position() + 1
	buf, _, err := from.Next(ctx, buf[:0], warmUpRead)
	for r := range message.Records(buf) {
		if r.Seq() != next {
			break
		}
		to.Append(w.source.Topics.Partition(r.Topic()), r, w.source.Topics.View().Reserved(r.Topic()))
		next++
	}
	to.Publish()

	if err == nil && next <= from.Position() {
		err = fmt.Errorf("message %d was deleted in the meantime", next)
	}
	return buf, err
}

// firstSeq returns the seq at which the warm-up starts: as far back as the tip has room for. It returns 0 if a warm-up
// would gain too little.
func (w *warmUp) firstSeq() (first uint64, err error) {
	s := w.source
	stats := w.source.Tip.Stats()
	room := stats.Capacity/8*7 - stats.Bytes // the rest is for new messages
	if room <= stats.Capacity/8 {
		return 0, nil
	}

	for _, r := range slices.Backward(s.History.Manifest().Ranges()) {
		if r.First >= stats.First {
			continue
		}
		if !r.Full() {
			break // some messages have expired, and a tip can't have gaps
		}

		// A run can have a hundred times as many messages as the tip. Count only as many as could fit if they were empty.
		last := min(r.Last, stats.First-1)
		from := last - min(last-r.First, uint64(room/message.HeadBytes))
		bytes := int64(0)
		all := topic.NewSelection(s.Topics, topic.EveryTopic())
		err := s.History.Explain(all, segments.TrimPoints{}, from-1, last, func(p segments.Plan) error {
			bytes += int64(p.Bytes.Estimate)
			return nil
		})
		if err != nil {
			return 0, err
		}

		// If only the end of the range fits, assume that its messages have equal sizes.
		if bytes > room {
			return last - uint64(float64(last-from)*float64(room)/float64(bytes)), nil
		}
		if from > r.First {
			return from, nil
		}
		first = r.First
		room -= bytes
	}
	return first, nil
}
