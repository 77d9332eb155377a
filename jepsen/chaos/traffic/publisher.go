package traffic

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chorale/client"
	"chorale/internal/wait"
	"chorale/jepsen/history"
	"chorale/jepsen/procs"
)

// resent is how many acknowledged atomic batches a publisher sends again after a crash.
const resent = 20

// Publisher publishes with a producer ID, and records each attempt and its answer in the history. It can simulate a
// crash, after which it sends old messages again to test deduplication. Use it from one goroutine.
type Publisher struct {
	// Payload is the number of additional bytes in each payload. They don't compress, unless json is set.
	Payload int
	json    bool
	topics  []string // if not empty, the messages go to these in turn

	id, maxPending int
	rec            *Record
	library        library
	nodes          []*procs.Node
	rng            *rand.Rand

	drawn  int           // number of messages created so far
	number uint64        // of the last atomic batch
	recent []atomicBatch // what a restart sends again
	crash  wait.Signal   // asks run for a restart

	producer producer
	pending  sync.WaitGroup // the goroutines that wait for answers
	answered atomic.Uint64  // all atomic batches up to this number have their final answer
	crashing atomic.Bool    // the publisher drops its own connections, so errors aren't findings
}

// atomicBatch has what the publisher needs to send a batch again.
type atomicBatch struct {
	index    int // in the history
	number   uint64
	messages []client.Message
}

// NewPublisher returns a publisher with at most maxPending unacknowledged messages; 0 means the client's default.
// Publishers that share a Record must have different IDs.
func (r *Record) NewPublisher(id, maxPending int, nodes ...*procs.Node) (*Publisher, error) {
	return r.newPublisher(r.goLibrary, id, maxPending, nodes)
}

func (r *Record) newPublisher(l library, id, maxPending int, nodes []*procs.Node) (*Publisher, error) {
	p := &Publisher{
		id:         id,
		maxPending: maxPending,
		rec:        r,
		library:    l,
		nodes:      nodes,
		rng:        rand.New(rand.NewPCG(uint64(id), 1)),
		crash:      wait.NewSignal(),
	}
	return p, p.connect(1)
}

// connect replaces the producer, unless it fails.
func (p *Publisher) connect(firstNumber uint64) error {
	producer, err := p.library.newProducer(p.nodes, producerOptions{
		Name:        fmt.Sprintf("%s-%d", p.rec.root, p.id),
		FirstNumber: firstNumber,
		maxPending:  p.maxPending,
	})
	if err != nil {
		return fmt.Errorf("publisher %d: %w", p.id, err)
	}
	p.producer = producer
	return nil
}

// One in largeEvery payloads of JSON has largeJSON bytes, which is a little more than a block of zstd. Versions 1.20.0
// and 1.20.4 of the compressor differ on most of these payloads, and hardly ever on smaller ones.
// The fault upgrade asks for JSON, so that two versions of Chorale compress the same file differently.
const largeEvery, largeJSON = 50, 70_000

// fill appends the additional bytes of a payload.
func (p *Publisher) fill(b []byte) []byte {
	size := len(b) + p.Payload
	if p.json && p.rng.IntN(largeEvery) == 0 {
		size = largeJSON
	}

	for len(b) < size {
		if p.json {
			b = fmt.Appendf(b, `{"id":%d},`, p.rng.IntN(1e6))
		} else {
			b = append(b, byte(p.rng.Uint32()))
		}
	}
	return b[:size]
}

// Draw returns a random message.
func (p *Publisher) Draw() client.Message {
	p.drawn++
	m := client.Message{
		Topic:   fmt.Sprintf("%s/p%d/t%d", p.rec.root, p.id, p.rng.IntN(topicsPerPublisher)),
		Payload: fmt.Appendf(nil, "%d#%d %x", p.id, p.drawn, make([]byte, p.rng.IntN(100))),
	}
	m.Payload = p.fill(m.Payload)

	switch p.rng.IntN(4) {
	case 0:
		m.Topic = p.rec.root + "/shared/by/all"
	case 1:
		m.Headers = []client.Header{{Key: "n", Value: fmt.Append(nil, p.drawn)}}
	}
	if len(p.topics) > 0 {
		m.Topic = p.topics[p.drawn%len(p.topics)]
	}
	return m
}

// Publish sends messages as one atomic batch. The channel receives the answer after it was recorded. If ctx ends
// while Publish is blocked by the limit on unacknowledged messages, the atomic batch isn't sent, and the publisher must
// not send further atomic batches.
func (p *Publisher) Publish(ctx context.Context, messages ...client.Message) <-chan history.Attempt {
	p.number++
	ab := history.AtomicBatch{Client: p.id, Number: p.number}
	for _, m := range messages {
		ab.Messages = append(ab.Messages, history.Draft{
			Topic: m.Topic, Body: Body(m.Headers, m.Payload), Expected: m.ExpectedLastSeq,
		})
	}

	for len(p.recent) > 0 && p.recent[0].number+resent < p.answered.Load() {
		p.recent = p.recent[1:]
	}

	sent := atomicBatch{p.rec.AtomicBatch(ab), p.number, messages}
	p.recent = append(p.recent, sent)
	return p.send(ctx, sent)
}

func (p *Publisher) send(ctx context.Context, ab atomicBatch) <-chan history.Attempt {
	attempt := p.rec.Invoke(ab.index, p.library.describe(p.nodes))
	sent := p.rec.Now()
	await := p.producer.publish(ctx, ab.messages)

	out := make(chan history.Attempt, 1)
	p.pending.Go(func() {
		ack, err := await()
		a := answer(ack, err)
		a.Sent = sent
		a.Answered = p.rec.Now()
		p.rec.Answer(attempt, a)
		p.rec.Pause(history.Pause{Client: fmt.Sprint("publisher ", p.id), From: a.Sent, To: a.Answered})

		switch {
		case a.Acknowledged() || a.Result == history.Refused:
			p.rec.Acknowledge(ack.Seq)
			p.answered.Store(ab.number)
		case !p.crashing.Load() && !errors.Is(err, context.Canceled):
			p.rec.Fail(fmt.Errorf("publisher %d: %w", p.id, err))
		}
		out <- a
	})
	return out
}

// answer translates a result for the history. Failed means certainly not stored, and Unknown means possibly stored.
func answer(a client.Ack, err error) history.Attempt {
	if e, ok := errors.AsType[*client.ConditionError](err); ok {
		return history.Attempt{Result: history.Refused, Seq: e.LastSeq, Index: uint32(e.Index)}
	}
	switch {
	case errors.Is(err, client.ErrUnpublished), errors.Is(err, client.ErrInvalid):
		return history.Attempt{Result: history.Failed, Error: err.Error()}
	case err != nil:
		return history.Attempt{Result: history.Unknown, Error: err.Error()}
	case a.Duplicate:
		return history.Attempt{Result: history.Duplicate, Seq: a.Seq}
	}
	return history.Attempt{Result: history.Stored, Seq: a.Seq}
}

// run publishes messages at a rate until ctx ends. If it falls behind, it publishes faster until it has caught up.
// Every tenth atomic batch has several messages.
//
// A restart goes on until resending ends, which must be after ctx. The restart has dropped the answers to some atomic
// batches, so their outcomes would stay unknown if it stopped halfway.
func (p *Publisher) run(ctx, resending context.Context, perSecond float64) error {
	begin := time.Now()
	first := p.drawn
	tick := time.Tick(max(2*time.Millisecond, time.Duration(float64(time.Second)/perSecond)))

	for wait.For(ctx, tick) {
		for due := time.Since(begin).Seconds() * perSecond; float64(p.drawn-first) < due && ctx.Err() == nil; {
			messages := []client.Message{p.Draw()}
			if p.rng.IntN(10) == 0 {
				messages = append(messages, p.Draw(), p.Draw())
			}
			p.Publish(ctx, messages...)
		}

		select {
		case <-p.crash:
			if err := p.restart(resending); err != nil {
				return err
			}
		default:
		}
	}
	return nil
}

// restart acts like a program that is killed and starts again from an older checkpoint. It drops its connections, and
// sends the recent atomic batches again with their old numbers. Requests of the old connections can still be on their
// way.
func (p *Publisher) restart(ctx context.Context) error {
	if len(p.recent) == 0 {
		return nil
	}

	p.abort()
	p.crashing.Store(false)
	if err := p.connect(p.recent[0].number); err != nil {
		return err
	}

	for _, ab := range slices.Clone(p.recent) {
		p.send(ctx, ab)
	}
	return nil
}

// abort closes the connections without waiting for the cluster.
func (p *Publisher) abort() {
	p.crashing.Store(true)
	p.producer.close()
	p.pending.Wait()
}

// Wait waits until all atomic batches that were sent have an answer.
func (p *Publisher) Wait() { p.pending.Wait() }

// Close waits for all answers until ctx ends, and closes the connections.
func (p *Publisher) Close(ctx context.Context) error {
	defer p.abort()
	p.producer.flush(ctx)
	if ctx.Err() != nil { // Publisher.send has recorded any other error
		return fmt.Errorf("publisher %d still waits for answers: %w", p.id, ctx.Err())
	}
	p.pending.Wait()
	return nil
}
