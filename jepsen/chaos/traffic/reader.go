package traffic

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"chorale/client"
	"chorale/internal/wait"
	"chorale/jepsen/history"
	"chorale/jepsen/procs"
)

// stallCheck is how often a stalled reader checks whether it may continue.
const stallCheck = 10 * time.Millisecond

// Reader reads in sessions. Each session uses a new client, and resumes where the last one ended. Use it from one goroutine.
type Reader struct {
	ID      int // unique in a record
	Filters []string
	Final   bool          // see history.Read
	Limit   int           // the maximum number of messages in a session; 0 means no limit
	Delay   time.Duration // after each message

	// reached is the seq of the last message that the reader got. Any goroutine may read it.
	reached atomic.Uint64

	from     client.Start
	fromTime int64 // in Unix ns, until the first message
	fromNow  bool
	latest   uint64
	last     uint64 // the argument of client.Last, until the first session
}

// FinalReader returns a reader for all of the record's messages. Use it with one node only.
func (r *Record) FinalReader(id int) *Reader {
	return &Reader{ID: id, Filters: r.everything(), Final: true}
}

func (r *Record) everything() []string {
	if r.root == OwnRoot {
		return []string{"**"}
	}
	return []string{r.root + "/**"}
}

// Session reads through the given nodes and records what it gets. It ends without an error if ctx ends. With untilTip, it ends at
// the end of the stream, and then returns true.
func (r *Record) Session(ctx context.Context, s *Reader, untilTip bool, nodes ...*procs.Node) (ended bool, err error) {
	c, names, err := r.dial(nodes)
	if err != nil {
		return false, err
	}
	defer c.Close()
	out := history.Read{
		Reader: s.ID, Node: names, Filters: s.Filters, FromTime: s.fromTime, FromNow: s.fromNow, Final: s.Final, Acknowledged: r.Acknowledged(),
	}
	out.Last, out.Now = s.last, out.Acknowledged
	sub, err := c.Subscribe(ctx, client.SubscribeOptions{
		Filters: s.Filters, From: s.from, UntilTip: untilTip,
		OnExpired: func(e client.Expired) { out.Expired = append(out.Expired, history.Expired(e)) },
	})
	if err == nil {
		defer sub.Close()
		if s.fromNow {
			s.latest = sub.Position().LatestSeq
		}
		out.After, out.Latest, out.History = sub.Position().Seq, s.latest, sub.Position().HistorySeq
		out.Messages, err = r.receive(ctx, s, sub)
		out.To, out.Ended = sub.Position().Seq, errors.Is(err, io.EOF)
		r.Read(out)
		s.from, s.fromNow, s.last = client.Resume(sub.Position()), false, 0
	}
	if len(out.Messages) > 0 {
		s.fromTime = 0 // it only selects the first message
	}
	if err == nil || out.Ended || ctx.Err() != nil {
		return out.Ended, nil
	}
	return false, fmt.Errorf("reader %d: %w", s.ID, err)
}

func (r *Record) receive(ctx context.Context, s *Reader, sub *client.Subscription) (out []history.Message, err error) {
	for s.Limit == 0 || len(out) < s.Limit {
		if r.stalls.Load() > 0 {
			r.stalled.Add(1)
			wait.Until(ctx, stallCheck, func() bool { return r.stalls.Load() == 0 })
			r.stalled.Add(-1)
		}
		d, err := sub.Next(ctx)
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
