package procs

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"time"

	"chorale/client"
	"chorale/internal/procs"
	"chorale/jepsen/history"
	"chorale/message"
)

// record is the history of a cluster. Safe for concurrent use.
type record struct {
	history.Recorder

	mu     sync.Mutex
	newest uint64            // the newest seq that a publisher was told
	bodies map[uint64][]byte // of the messages that readers got, by seq
	errs   []error           // that clients got
}

func (r *record) fail(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.errs = append(r.errs, err)
}

func (r *record) acknowledge(seq uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.newest = max(r.newest, seq)
}

func (r *record) acknowledged() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.newest
}

func (r *record) errors() []error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.errs
}

// share returns an equal body that another reader got, if there is one, to save memory.
func (r *record) share(seq uint64, body []byte) []byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	first, ok := r.bodies[seq]
	if !ok {
		r.bodies[seq] = body
	}
	if bytes.Equal(first, body) {
		return first
	}
	return body
}

// maxBody is the size limit in bytes for bodies in the history. Larger messages are recorded as a hash.
const maxBody = 512

// bodyOf returns headers and payload as nodes store them, or a hash.
func bodyOf(headers []client.Header, payload []byte) []byte {
	body := message.NewRecord(message.Draft{Headers: headers, Payload: payload}, 0, 1, 0, 0).Body()
	if len(body) > maxBody {
		sum := sha256.Sum256(body)
		return sum[:]
	}
	return body
}

// publisher publishes with a producer ID. Use it from one goroutine.
type publisher struct {
	id       int
	rec      *record
	nodes    string // names of the nodes that its client knows
	client   *client.Client
	p        *client.Publisher
	rng      *rand.Rand
	number   uint64
	payload  int // additional bytes of each payload, which don't compress
	answered sync.WaitGroup

	mu      sync.Mutex
	acked   int
	last    time.Time     // of the last answer
	longest time.Duration // between two answers
}

// newPublisher returns a publisher with at most maxPending unacknowledged messages; 0 for the client's default.
func newPublisher(rec *record, id, maxPending int, nodes ...*procs.Node) (*publisher, error) {
	c, err := procs.Dial(nodes...)
	if err != nil {
		return nil, err
	}
	var producer client.ProducerID
	binary.BigEndian.PutUint64(producer[:], uint64(id))
	out := &publisher{id: id, rec: rec, client: c, rng: rand.New(rand.NewPCG(uint64(id), 1))}
	out.p, err = c.Publisher(client.PublisherOptions{Producer: producer, FirstNumber: 1, MaxMessages: maxPending, GiveUpAfter: 10 * time.Minute})
	if err != nil {
		return nil, err
	}
	for _, n := range nodes {
		out.nodes += n.Name
	}
	return out, nil
}

// run publishes at a rate until ctx ends. If it had to wait, it catches up.
func (p *publisher) run(ctx context.Context, perSecond float64) {
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	begin := time.Now()
	for sent := 0.0; ; {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		for due := time.Since(begin).Seconds() * perSecond; sent < due && ctx.Err() == nil; sent++ {
			if err := p.publish(ctx, p.draw()); err != nil {
				if ctx.Err() == nil {
					p.rec.fail(err)
				}
				return
			}
		}
	}
}

// draw returns a random message.
func (p *publisher) draw() client.Message {
	m := client.Message{
		Topic:   fmt.Sprintf("app/p%d/t%d", p.id, p.rng.IntN(20)),
		Payload: fmt.Appendf(nil, "%d#%d %x", p.id, p.number+1, make([]byte, p.rng.IntN(100))),
	}
	for range p.payload {
		m.Payload = append(m.Payload, byte(p.rng.Uint32()))
	}
	switch p.rng.IntN(4) {
	case 0:
		m.Topic = "shared/by/all"
	case 1:
		m.Headers = []client.Header{{Key: "n", Value: fmt.Append(nil, p.number)}}
	}
	return m
}

// publish sends a message and records it. The answer is recorded later.
func (p *publisher) publish(ctx context.Context, m client.Message) error {
	p.number++
	draft := history.Draft{Topic: m.Topic, Body: bodyOf(m.Headers, m.Payload)}
	unit := p.rec.Unit(history.Unit{Client: p.id, Number: p.number, Messages: []history.Draft{draft}})
	attempt := p.rec.Invoke(unit, p.nodes)
	p.answered.Add(1)
	err := p.p.PublishFunc(ctx, m, func(a client.Ack, err error) {
		defer p.answered.Done()
		p.rec.Answer(attempt, answer(a, err))
		p.measure(a, err)
	})
	if err != nil { // it wasn't sent, and there will be no answer
		p.rec.Answer(attempt, history.Attempt{Result: history.Failed, Error: err.Error()})
		p.answered.Done()
		p.number--
	}
	return err
}

func (p *publisher) measure(a client.Ack, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	if !p.last.IsZero() {
		p.longest = max(p.longest, now.Sub(p.last))
	}
	p.last = now
	if err != nil {
		p.rec.fail(err)
		return
	}
	p.acked++
	p.rec.acknowledge(a.Seq)
}

// measured returns the number of acknowledgements since the last call and the longest time without an answer, which may still
// last.
func (p *publisher) measured() (acked int, longest time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	acked, longest = p.acked, p.longest
	if !p.last.IsZero() {
		longest = max(longest, time.Since(p.last))
	}
	p.acked, p.longest = 0, 0
	return acked, longest
}

func answer(a client.Ack, err error) history.Attempt {
	switch {
	case errors.Is(err, client.ErrUnpublished), errors.Is(err, client.ErrInvalid):
		return history.Attempt{Result: history.Failed, Error: err.Error()}
	case err != nil:
		return history.Attempt{Result: history.Unknown, Error: err.Error()}
	case a.Forgotten:
		return history.Attempt{Result: history.Forgotten}
	case a.Duplicate:
		return history.Attempt{Result: history.Duplicate, Seq: a.Seq}
	}
	return history.Attempt{Result: history.Stored, Seq: a.Seq}
}

// close waits for all answers.
func (c *cluster) close(p *publisher) {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	if err := p.p.Close(ctx); err != nil {
		c.t.Errorf("publisher %d: %v", p.id, err)
	}
	p.answered.Wait()
	c.must(p.client.Close())
}

// session is one subscription of a reader.
type session struct {
	reader   int
	filters  []string
	after    uint64
	untilTip bool
	limit    int // maximum number of messages; 0 for any
}

// read subscribes through the given nodes until the session is over or ctx ends, and records it. It returns the new position.
func (r *record) read(ctx context.Context, s session, nodes ...*procs.Node) (uint64, error) {
	c, err := procs.Dial(nodes...)
	if err != nil {
		return s.after, err
	}
	defer c.Close()
	sub, err := c.Subscribe(ctx, client.SubscribeOptions{Filters: s.filters, From: client.AfterSeq(s.after), UntilTip: s.untilTip})
	if err != nil {
		if ctx.Err() != nil {
			err = nil
		}
		return s.after, err
	}
	defer sub.Close()
	out := history.Read{Reader: s.reader, Filters: s.filters, After: s.after, To: s.after}
	for _, n := range nodes {
		out.Node += n.Name
	}
	defer func() { r.Read(out) }()
	for s.limit == 0 || len(out.Messages) < s.limit {
		d, err := sub.Next(ctx)
		if errors.Is(err, io.EOF) || err != nil && ctx.Err() != nil {
			out.To = max(out.To, sub.Position().Seq)
			break
		}
		if err != nil {
			return out.To, fmt.Errorf("reader %d: %w", s.reader, err)
		}
		body := r.share(d.Seq, bodyOf(d.Headers, d.Payload))
		out.Messages = append(out.Messages, history.Message{Seq: d.Seq, Prev: d.Prev, Time: d.Time.UnixNano(), Topic: d.Topic, Body: body})
		out.To = d.Seq
	}
	return out.To, nil
}
