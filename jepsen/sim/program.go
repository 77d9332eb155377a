package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"chorale/client"
	"chorale/jepsen/history"
	"chorale/jepsen/sim/ledger"
)

// The client IDs of simulated applications (see the type program) start at this value.
const programs = 50

// program simulates an application that publishes with the Go client. It crashes now and then, and resumes with the
// first atomic batch that has no final answer. Use it from one goroutine.
//
// It resends with the same producer ID and numbers, so nothing may be stored twice. Each attempt goes into the test
// history (c.rec), where the checkers verify that. All answers are final, except for Failed (this attempt stored
// nothing) and Unknown. c.learn keeps their seqs for later conditions, and c.expired means that the deadline is over.
type program struct {
	c        *cluster
	id       int
	rng      *rand.Rand
	number   uint64
	token    string // a secret, or ""
	producer int    // the number from which its producer ID is made

	// unconfirmedOpens counts the program's processes that have crashed while they opened the producer. Their request may
	// still be on its way, so each can fence one later process. See raftfsm/DESIGN.md.
	unconfirmedOpens int
}

func (c *cluster) program(id int) *program {
	return &program{c: c, id: id, rng: c.rng("program", id), producer: id}
}

// run publishes until ctx ends and every atomic batch has a final answer.
func (p *program) run(ctx context.Context) {
	var left []outgoing
	for ; ctx.Err() == nil || len(left) > 0; time.Sleep(50 * time.Millisecond) {
		left = p.live(ctx, left)
		if p.c.expired() {
			return
		}
	}
}

// live runs the program until it exits or crashes. It resends the given atomic batches and publishes new ones. It
// returns all atomic batches that still have no final answer.
func (p *program) live(ctx context.Context, atomicBatches []outgoing) (left []outgoing) {
	cl := p.c.dialWith(p.token, p.rng)
	defer cl.Close()

	first := p.number + 1 - uint64(len(atomicBatches))
	publisher, err := cl.Publisher(client.PublisherOptions{
		Producer: client.ProducerID(ledger.ProducerOf(p.producer)), FirstNumber: first, GiveUpAfter: time.Hour,
	})
	if err != nil {
		p.c.found("bad-publisher", "program %d: %v", p.id, err)
		return nil
	}

	var answered sync.WaitGroup
	var answers []*history.Attempt
	var fenced atomic.Bool
	publish := func(o outgoing) {
		attempt := p.c.rec.Invoke(o.index, "any")
		result := publisher.PublishAtomic(context.Background(), o.messages()...)
		a := new(history.Attempt)
		answers = append(answers, a)
		answered.Go(func() {
			ack, err := result.Wait(context.Background())
			switch {
			case errors.Is(err, client.ErrFenced) && p.unconfirmedOpens > 0:
				fenced.Store(true)
			case errors.Is(err, client.ErrProducer):
				p.c.found("bad-answer", "program %d, number %d: %v", p.id, o.atomicBatch.Number, err)
			}
			*a = answer(ack, err)
			p.c.rec.Answer(attempt, *a)
			p.c.learn(o, *a)
		})
	}

	for _, o := range atomicBatches {
		publish(o)
	}
	for range p.rng.IntN(200) {
		if ctx.Err() != nil {
			break
		}
		p.number++
		atomicBatches = append(atomicBatches, p.c.draw(p.rng, p.id, p.number, fmt.Sprintf("program%d#%d", p.id, p.number)))
		publish(atomicBatches[len(atomicBatches)-1])
		time.Sleep(time.Duration(p.rng.Int64N(int64(p.c.plan.meanPause))))
	}

	if ctx.Err() != nil || p.rng.IntN(3) > 0 { // no crash
		done, cancel := context.WithTimeout(context.Background(), settleWithin)
		defer cancel()
		_ = publisher.Close(done) // if Close fails, result.Wait above returns the same error
	}
	cl.Close()
	answered.Wait()

	for i, a := range answers {
		switch {
		case a.Result == history.Failed || a.Result == history.Unknown:
			left = append(left, atomicBatches[i])
		case len(left) > 0:
			p.c.found("bad-answer", "program %d: atomic batch %d has a final answer, but the earlier atomic batch %d has none",
				p.id, atomicBatches[i].atomicBatch.Number, left[0].atomicBatch.Number)
		}
	}

	switch {
	case fenced.Load():
		p.unconfirmedOpens--
	case len(left) > 0 && !hasOpened(publisher):
		p.unconfirmedOpens++
	}
	p.c.sawIf(len(left) > 0, "a program continued after a crash")
	return left
}

// hasOpened reports whether a publisher that has ended had taken over its producer.
func hasOpened(ended *client.Publisher) bool {
	_, err := ended.Open(context.Background())
	return err == nil
}

// messages returns the atomic batch in the form that the client takes.
func (o outgoing) messages() []client.Message {
	out := make([]client.Message, len(o.drafts))
	for i, d := range o.drafts {
		m := o.atomicBatch.Messages[i]
		out[i] = client.Message{Topic: m.Topic, Headers: d.Headers, Payload: d.Payload, ExpectedLastSeq: m.Expected}
		out[i].Unchanged = (*client.Unchanged)(unchangedOf(m))
	}
	return out
}

// answer converts the client's result for an atomic batch to the form that the history records.
func answer(ack client.Ack, err error) history.Attempt {
	refused, changed := new(client.ConditionError), new(client.ChangedError)
	switch {
	case errors.As(err, &changed) && changed.TooOld:
		return history.Attempt{Result: history.TooOld, Index: uint32(changed.Index)}
	case errors.As(err, &changed):
		return history.Attempt{Result: history.Changed, Seq: changed.Seq, Index: uint32(changed.Index)}
	case errors.As(err, &refused):
		return history.Attempt{Result: history.Refused, Seq: refused.LastSeq, Index: uint32(refused.Index)}
	case errors.Is(err, client.ErrStorageFull):
		return history.Attempt{Result: history.OverQuota}
	case errors.Is(err, client.ErrForgotten):
		return history.Attempt{Result: history.Forgotten}
	case errors.Is(err, client.ErrUnpublished):
		return history.Attempt{Result: history.Failed, Error: err.Error()}
	case err != nil:
		return history.Attempt{Result: history.Unknown, Error: err.Error()}
	case ack.Duplicate:
		return history.Attempt{Result: history.Duplicate, Seq: ack.Seq}
	}
	return history.Attempt{Result: history.Stored, Seq: ack.Seq}
}
