package client

import (
	"context"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/wait"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// reporter tells the node of a subscription how far the program has handled it, so that operators see the real lag. The
// node itself knows only what it has sent, which may still wait in buffers. The reporter's goroutine runs only while
// there are messages that it hasn't reported. It is safe for concurrent use.
type reporter struct {
	client  *Client
	ctx     context.Context // ends with the subscription
	handled func() uint64

	mu       sync.Mutex
	node     *node
	id       string // "" if the node wants no reports
	interval time.Duration
	goal     uint64  // the reports end at this seq
	reported *uint64 // what the node knows; nil if it must be told in any case
	running  bool
}

// follow directs the reports to a new stream.
func (r *reporter) follow(s *source) {
	r.mu.Lock()
	defer r.mu.Unlock()

	o := s.first.Opened
	r.node = s.node
	r.id = o.GetSubscriptionId()
	r.interval = reportInterval(o.ReportEvery.AsDuration())
	r.reported = &o.AfterSeq
	if r.handled() < r.goal { // the new node must learn that the program is still busy with older messages
		r.reported = nil
		r.startFor(o.AfterSeq)
	}
}

// received notes that messages up to seq have arrived.
func (r *reporter) received(seq uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.startFor(seq)
}

// startFor makes the reports continue up to seq. The caller holds the lock.
func (r *reporter) startFor(seq uint64) {
	r.goal = seq
	if !r.running && r.id != "" {
		r.running = r.client.start(r.run) == nil
	}
}

func (r *reporter) run() {
	for {
		r.mu.Lock()
		r.running = r.id != "" && (r.reported == nil || *r.reported < r.goal)
		running, interval := r.running, r.interval
		r.mu.Unlock()
		if !running || !wait.Sleep(r.ctx, interval) {
			return
		}
		r.report()
	}
}

// report makes one call, unless the program hasn't moved. A failure does no harm, because the next call repeats it.
func (r *reporter) report() {
	r.mu.Lock()
	n := r.node
	q := &api.ReportHandledRequest{SubscriptionId: r.id, Seq: r.handled()}
	known := r.reported != nil && q.Seq <= *r.reported
	r.mu.Unlock()
	if known {
		return
	}

	answer, err := n.stream.ReportHandled(r.ctx, q)

	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.id != q.SubscriptionId: // the subscription has moved to another stream
	case err == nil:
		r.reported = &q.Seq
		r.interval = reportInterval(answer.ReportEvery.AsDuration())
	case status.Code(err) == codes.NotFound:
		r.id = ""
	}
}

// reportInterval converts a node's interval, and keeps it within reason.
func reportInterval(d time.Duration) time.Duration {
	return min(max(d, 100*time.Millisecond), 24*time.Hour)
}
