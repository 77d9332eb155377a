package traffic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"chorale/client"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/internal/wait"
	"chorale/jepsen/history"
	"chorale/jepsen/history/record"
	"chorale/jepsen/procs"
)

// stallCheck is how often a stalled reader checks whether it may continue.
const stallCheck = 10 * time.Millisecond

// Reader reads in sessions. Each session uses a new client, and resumes where the last one ended. Use
// it from one goroutine.
type Reader struct {
	ID      int // unique in a record
	Filters []string
	Final   bool          // it reads a node's whole stream at the end of the run
	Limit   int           // the maximum number of messages in a session; 0 means no limit
	Delay   time.Duration // after each message

	// reached is the seq of the last message that the reader got. Any goroutine may read it.
	reached atomic.Uint64

	library  library // nil means the Go client
	timed    bool    // it reads all messages live, so each wait for the next one is a pause
	from     start   // of the next session
	fromTime int64   // in Unix ns, until the first message
	latest   uint64  // Position.Latest of the session that started at the tip or the latest messages
}

// FinalReader returns a reader for all of the record's messages. Use it with one node only.
// The judge compares the nodes by these reads. A root other than OwnRoot means that the cluster has other users, so
// readers stay in that subtree.
func (r *Record) FinalReader(id int) *Reader {
	if r.root == OwnRoot {
		return &Reader{ID: id, Filters: topic.Everything(), Final: true}
	}
	return &Reader{ID: id, Filters: r.everything(), Final: true}
}

func (r *Record) everything() []string {
	if r.root == OwnRoot {
		return []string{"**"}
	}
	return []string{r.root + "/**"}
}

// Session reads through the given nodes and records what it gets. It ends without an error if ctx ends. With untilTip,
// it ends at the end of the stream, and then returns true.
func (r *Record) Session(ctx context.Context, s *Reader, untilTip bool, nodes ...*procs.Node) (ended bool, err error) {
	l := cmp.Or[library](s.library, r.goLibrary)
	out := history.Read{
		Reader:       s.ID,
		Node:         l.describe(nodes),
		Filters:      s.Filters,
		FromTime:     s.fromTime,
		FromNow:      s.from.Tip || s.from.Latest,
		Last:         s.from.Last,
		Final:        s.Final,
		Acknowledged: r.Acknowledged(),
		RoundedTimes: l.roundsTimes(),

		UnreliableClocks: true, // faults set them, and those of an attached cluster are unknown
	}
	// The checkers need a lower bound for the end of the stream: a read must see what was acknowledged before it.
	out.Now = out.Acknowledged

	sub, err := l.subscribe(ctx, nodes, subscribeOptions{
		Filters: s.Filters, From: s.from, UntilTip: untilTip,
		onExpired: func(e client.Gap) { out.Expired = append(out.Expired, record.Expired(e)) },
	})
	if err == nil {
		defer sub.Close()
		// The position says what the session may leave out. Up to Latest, it gets only each topic's last message. Up to
		// History.End, it gets only what the cluster still keeps.
		opened, _ := verify.ParsePosition(sub.Position().String()) // always valid
		if out.FromNow {
			s.latest = opened.Latest
		}
		out.After = sub.Position().Seq()
		out.Latest = s.latest
		out.History = opened.History.End

		out.Messages, err = r.receive(ctx, s, sub)
		out.To = sub.Position().Seq()
		out.Ended = errors.Is(err, io.EOF)
		r.Read(out)
		s.from = start{Resume: new(sub.Position())}
	}

	if len(out.Messages) > 0 {
		s.fromTime = 0 // it only selects the first message
	}
	if err == nil || out.Ended || ctx.Err() != nil {
		return out.Ended, nil
	}
	return false, fmt.Errorf("reader %d: %w", s.ID, err)
}

// receive reads until an error or the reader's limit. It pauses while the fault "stall" is active.
func (r *Record) receive(ctx context.Context, s *Reader, sub subscription) (out []history.Message, err error) {
	for s.Limit == 0 || len(out) < s.Limit {
		if r.stalls.Load() > 0 {
			r.stalled.Add(1)
			wait.Until(ctx, stallCheck, func() bool { return r.stalls.Load() == 0 })
			r.stalled.Add(-1)
		}

		asked := r.Now()
		d, err := sub.Next(ctx)
		if s.timed {
			r.Pause(history.Pause{Client: "the live subscriber", From: asked, To: r.Now()})
		}
		if err != nil {
			return out, err
		}

		s.reached.Store(d.Seq)
		body := r.share(d.Seq, Body(d.Headers, d.Payload))
		out = append(out, history.Message{Seq: d.Seq, Prev: d.Prev, Time: d.Time.UnixNano(), Topic: d.Topic, Body: body})
		if s.Delay > 0 && !wait.Sleep(ctx, s.Delay) {
			break
		}
	}
	return out, nil
}
