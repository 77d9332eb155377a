package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"chorale/internal/message"
	"chorale/jepsen/history"
	"chorale/jepsen/sim/ledger"
	"chorale/node/replica"
	"chorale/raftfsm"
)

const (
	// window is how many batches of new atomic batches a publisher creates at a time.
	window = 3
	// patience is how long a publisher waits for an answer.
	patience = 5 * time.Second
)

// publisher sends atomic batches directly to a node's replica. If it has a producer ID, it retries each atomic batch
// until the answer is final. Use it from one goroutine.
//
// It bypasses the Go client, whose automatic retries would hide the answer to each attempt.
// It records each attempt in the test history (c.rec). Without a producer ID, a retry could be stored twice, so it
// makes none. It gives up at the run's deadline (c.expired).
type publisher struct {
	c        *cluster
	id       int
	name     string
	producer message.ProducerID // if zero, the publisher never retries
	rng      *rand.Rand
	number   uint64 // the producer's number for its newest atomic batch
	made     int    // counts its atomic batches, to make their payloads unique
	node     int    // the index of the machine that it sends to
	trouble  string // why an atomic batch of the last round has no final answer
}

func (c *cluster) publisher(id int, producer bool) *publisher {
	p := &publisher{c: c, id: id, name: fmt.Sprintf("p%d", id), rng: c.rng("publisher", id)}
	if producer {
		p.producer = ledger.ProducerOf(id)
	}
	return p
}

// flying is a batch in flight.
type flying struct {
	atomicBatches []outgoing
	attempts      []int
	answered      chan struct{}
	outcomes      []raftfsm.Outcome
	err           error
	once          sync.Once
}

// run publishes until ctx ends, and then waits until every atomic batch has a final answer.
func (p *publisher) run(ctx context.Context) {
	var waiting []outgoing // atomic batches without a final answer, oldest first
	for ctx.Err() == nil || len(waiting) > 0 {
		if len(waiting) == 0 {
			for range window {
				waiting = append(waiting, p.draw()...)
			}
		}

		left := p.round(waiting)
		if len(left) > 0 { // try another node soon
			p.node = p.rng.IntN(nodes)
			time.Sleep(time.Duration(p.rng.Int64N(int64(100 * time.Millisecond))))
		}

		if waiting = left; p.producer == (message.ProducerID{}) {
			waiting = nil
		}
		time.Sleep(time.Duration(p.rng.Int64N(2 * int64(p.c.plan.meanPause))))
		if p.c.expired() {
			return
		}
	}
}

// draw creates the atomic batches in one batch.
func (p *publisher) draw() []outgoing {
	var out []outgoing
	for range 1 + p.rng.IntN(p.c.plan.maxAtomicBatches) {
		number := uint64(0)
		if p.producer != (message.ProducerID{}) {
			p.number++
			number = p.number
		}
		p.made++
		out = append(out, p.c.draw(p.rng, p.id, number, fmt.Sprintf("%s#%d", p.name, p.made)))
	}
	return out
}

// round sends the atomic batches in a few batches, and returns those without a final answer. Each round divides them
// into batches differently.
func (p *publisher) round(atomicBatches []outgoing) []outgoing {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	var sent []*flying
	for rest := atomicBatches; len(rest) > 0; {
		n := min(1+p.rng.IntN(2*p.c.plan.maxAtomicBatches), len(rest))
		f := p.send(ctx, rest[:n])
		sent = append(sent, f)
		rest = rest[n:]
	}

	var left []outgoing
	for _, f := range sent {
		<-f.answered
		left = append(left, p.settle(f)...)
	}
	return left
}

// send submits a batch to the publisher's node. The batch gets exactly one answer: the node's response, a
// connection error or a timeout.
func (p *publisher) send(ctx context.Context, atomicBatches []outgoing) *flying {
	f := &flying{atomicBatches: atomicBatches, answered: make(chan struct{})}
	m := p.c.machines[p.node]
	for _, ab := range atomicBatches {
		f.attempts = append(f.attempts, p.c.rec.Invoke(ab.index, m.name))
	}

	node := m.process()
	if node == nil {
		f.answer(nil, fmt.Errorf("%w: %s is down", errRefused, m.name))
		return f
	}

	batch := encode(atomicBatches, p.producer)
	calls, done := context.WithCancel(ctx)
	go func() {
		defer done()
		select {
		case <-node.down:
			f.answer(nil, fmt.Errorf("the connection to %s broke", m.name))
		case <-ctx.Done():
			f.answer(nil, ctx.Err())
		case <-f.answered:
		}
	}()
	node.replica.Submit(calls, replica.Root, batch, f.answer)
	return f
}

func (f *flying) answer(outcomes []raftfsm.Outcome, err error) {
	f.once.Do(func() {
		f.outcomes, f.err = outcomes, err
		close(f.answered)
	})
}

// settle records the answers to a batch and returns the atomic batches that have no final answer yet.
func (p *publisher) settle(f *flying) []outgoing {
	as, bad := answers(f.atomicBatches, f.outcomes, f.err)
	if bad != nil {
		p.c.found("bad-answer", "%s: %v", p.name, bad)
		return nil
	}

	var left []outgoing
	for i, a := range as {
		ab := f.atomicBatches[i]
		p.c.rec.Answer(f.attempts[i], a)
		p.c.learn(ab, a)
		// These results are final. Refused, Changed and TooOld come from conditions. Forgotten means that the cluster has
		// handled this number, but no longer knows the outcome.
		switch a.Result {
		case history.Stored, history.Duplicate, history.Refused, history.Changed, history.TooOld, history.Forgotten:
		default:
			left = append(left, ab)
			p.trouble = fmt.Sprintf("%s %s", a.Result, a.Error)
		}
	}
	return left
}
