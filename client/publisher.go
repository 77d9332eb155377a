package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/wait"

	"golang.org/x/sync/semaphore"
)

// This file is the half of a Publisher that the program calls: it numbers atomic batches, and collects them in batches.
// The goroutine Publisher.run sends the queue to a node. After a failure, it sends it again under the same numbers, by
// which the cluster recognizes what it has already stored.

const (
	// A batch that could still grow is sent only while fewer than batchesInFlight are unanswered. Full batches gain
	// nothing by waiting, so there can be enough of them to keep the leader's disk and its followers busy at once.
	batchesInFlight, fullBatchesInFlight = 8, 16

	maxMessages       = 16_384
	defaultBytes      = 32 << 20
	defaultGiveUpTime = 2 * time.Minute
)

// PublisherOptions are the options of a publisher. The zero value suits most programs.
type PublisherOptions struct {
	// Producer identifies the publisher across restarts; zero means a random ID. See NamedProducer. With its first
	// message, or in Open, the publisher takes over the producer. Earlier publishers with this ID then end with ErrFenced,
	// and none of their messages is stored after a message of this one.
	Producer ProducerID
	// FirstNumber is the number of the first message or atomic batch. 0 continues after the producer's last number, so
	// every message counts as new. Set it to repeat messages whose outcome you don't know: none is stored twice. If a
	// message differs from the one that used its number before, the publisher ends with ErrNumberReused. A number
	// above 1 requires Producer.
	FirstNumber uint64
	// MaxMessages is how many messages may be awaiting an outcome before Publish blocks. 0 means 16,384, which is also the
	// maximum. A negative or larger value gives ErrInvalid.
	MaxMessages int
	// MaxBytes is how many encoded bytes may be awaiting an outcome before Publish blocks; 0 means 32 MiB. A message or
	// atomic batch that is larger than this limit waits until all earlier ones have their outcome.
	MaxBytes int64
	// StopOnInvalid ends the publisher at the first invalid message, so that nothing published after it is
	// stored. Otherwise only that message fails. Setting Producer implies StopOnInvalid, because a producer's
	// numbers must not have gaps.
	StopOnInvalid bool
	// GiveUpAfter ends the publisher if messages are waiting and no outcome arrives for this long. 0 means 2 minutes.
	// Messages that were already sent then fail with ErrUncertain. The others fail with ErrUnpublished.
	GiveUpAfter time.Duration
	// WaitForQuota makes GiveUpAfter count only outages, so the publisher waits as long as a quota holds its messages
	// back. It is implied if GiveUpAfter is 0. Otherwise such a wait can end the publisher with ErrThrottled.
	WaitForQuota bool
	// OnWait is called when the publisher waits for nodes or a quota, and when it continues. See Wait.
	OnWait func(Wait)
}

// Publisher publishes messages in the order of the calls, as one idempotent producer. It fails over between
// the nodes of one cluster. If a node belongs to another cluster, the publisher ends with ErrOtherCluster.
// Safe for concurrent use.
type Publisher struct {
	client  *Client
	options PublisherOptions
	// These semaphores limit the undecided atomic batches: those that have no outcome yet. They are the backpressure that
	// makes Publish block.
	messages, bytes *semaphore.Weighted
	waits           *waiter

	ctx    context.Context
	cancel context.CancelFunc
	wake   wait.Signal   // there may be something to send
	ended  chan struct{} // closed when the goroutine has ended

	mu sync.Mutex
	// queue holds the undecided batches in order, and queue[:sent] are in flight. The open batch is still being
	// filled: its messages stay in the builder until closeOpen encodes them.
	queue   []*batch
	sent    int
	window  int // how many batches may be in flight
	open    *batch
	builder message.Builder

	// If the program has chosen the producer, nothing is sent until takeOver has fenced the producer's earlier instances.
	opened    chan struct{} // closed when that is done or unnecessary
	opening   bool          // Open was called
	requested uint64        // the instance that takeOver asks for; only the publisher's goroutine uses it
	instance  uint64
	inherited uint64 // the last number of the earlier instances

	producer           ProducerID
	accepted, resolved uint64        // how many atomic batches were accepted, and how many have an outcome
	moved              chan struct{} // closed when resolved grows; nil while nobody waits for that
	closed             bool
	invalid            error // the error of the message without a number that stopped the publisher
	failure            error // the error that ended the publisher
	unreported         error // for the next Flush: an outcome was forgotten, or a limit has refused a message

	progress time.Time   // when a batch last got its outcome; with WaitForQuota, also the end of a pause
	giveUp   *time.Timer // calls overdue, at the latest when the oldest atomic batch has waited too long
	armed    bool        // giveUp is running
}

// Publisher returns a new publisher. Close it when you are done.
func (c *Client) Publisher(o PublisherOptions) (*Publisher, error) {
	if o.FirstNumber > 1 && o.Producer == (ProducerID{}) {
		return nil, fmt.Errorf("%w: FirstNumber is %d, but Producer isn't set: set PublisherOptions.Producer, "+
			"or leave out FirstNumber", ErrInvalid, o.FirstNumber)
	}
	if o.MaxMessages < 0 || o.MaxMessages > maxMessages {
		return nil, fmt.Errorf("%w: MaxMessages is %d: 0 to %d are allowed", ErrInvalid, o.MaxMessages, maxMessages)
	}

	if o.MaxMessages == 0 {
		o.MaxMessages = maxMessages
	}
	if o.MaxBytes <= 0 {
		o.MaxBytes = defaultBytes
	}
	if o.GiveUpAfter <= 0 {
		o.GiveUpAfter = defaultGiveUpTime
		o.WaitForQuota = true
	}

	p := &Publisher{
		client: c, options: o, producer: o.Producer, waits: c.newWaiter(o.OnWait),
		messages: semaphore.NewWeighted(int64(o.MaxMessages)), bytes: semaphore.NewWeighted(o.MaxBytes),
		wake: wait.NewSignal(), ended: make(chan struct{}),
		open: &batch{first: max(o.FirstNumber, 1)}, opened: make(chan struct{}), window: fullBatchesInFlight,
	}
	if !p.given() {
		rand.Read(p.producer[:])
		close(p.opened)
	}

	p.ctx, p.cancel = context.WithCancel(c.ctx)
	p.giveUp = time.AfterFunc(time.Hour, p.overdue)
	p.giveUp.Stop()

	c.publishers.Store(p, nil)
	if err := c.start(p.run); err != nil {
		c.publishers.Delete(p)
		return nil, err
	}
	return p, nil
}

// given reports whether the program chose the producer.
func (p *Publisher) given() bool { return p.options.Producer != (ProducerID{}) }

// Publish accepts a message and returns its future outcome. If MaxMessages or MaxBytes is reached, Publish blocks
// until there is room or ctx ends. Once the message is accepted, canceling ctx has no effect on it. If ctx ends
// before that, a publisher with a Producer ends. Topic, headers and payload are copied before Publish returns.
func (p *Publisher) Publish(ctx context.Context, m Message) *Result { return p.PublishAtomic(ctx, m) }

// PublishAtomic is like Publish for several messages, which may have different topics. Either all of them are
// stored, with consecutive seqs, or none is.
func (p *Publisher) PublishAtomic(ctx context.Context, messages ...Message) *Result {
	r := &Result{done: make(chan struct{}), waits: p.waits}
	entries := make([]message.Entry, len(messages))
	for i, m := range messages {
		entries[i] = m.entry()
	}
	if err := p.accept(ctx, r.resolve, entries); err != nil {
		r.resolve(Ack{}, err)
	}
	return r
}

// PublishFunc is like Publish, but faster, because it uses a callback instead of a Result. It calls done once with the
// outcome, unless done is nil. If PublishFunc returns an error, the message was not accepted and done is not called.
//
// The callbacks are called in the order of publishing. They must not block, so don't publish from a callback:
// Publish can block.
func (p *Publisher) PublishFunc(ctx context.Context, m Message, done func(Ack, error)) error {
	return p.accept(ctx, done, []message.Entry{m.entry()})
}

func (m Message) entry() message.Entry {
	return message.Entry{
		Topic: m.Topic, Draft: message.Draft{Headers: m.Headers, Payload: m.Payload}, Expected: m.ExpectedLastSeq,
		Unchanged: (*message.Unchanged)(m.Unchanged),
	}
}

// accept adds the entries to the open batch as an atomic batch.
func (p *Publisher) accept(ctx context.Context, done func(Ack, error), entries []message.Entry) error {
	size, err := checkAtomicBatch(entries, message.MaxPayloadBytes)
	if err != nil {
		err = invalid{err}
		p.stopAt(err)
		return err
	}

	ab := atomicBatch{done, len(entries), size}
	messages, bytes := p.weight(ab)
	if err := p.messages.Acquire(ctx, messages); err != nil {
		return p.notAccepted(err)
	}
	if err := p.bytes.Acquire(ctx, bytes); err != nil {
		p.messages.Release(messages)
		return p.notAccepted(err)
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.over(); err != nil {
		p.release(ab)
		return err
	}

	if len(p.open.atomicBatches) > 0 {
		full := p.builder.Bytes()+size > batchBytes || p.builder.Count()+len(entries) > message.MaxBatchMessages
		if full || p.builder.FiltersWith(entries...).Check() != nil { // a batch also limits the filters of conditions
			p.closeOpen()
		}
	}

	p.builder.Add(p.open.next(), entries...)
	p.open.atomicBatches = append(p.open.atomicBatches, ab)
	p.accepted++

	if len(p.open.atomicBatches) == 1 {
		p.open.since = time.Now()
		if !p.armed {
			p.armed = true
			p.giveUp.Reset(p.options.GiveUpAfter)
		}
		p.wake.Notify()
	}
	return nil
}

// notAccepted returns the error for a message whose context has ended too early. The message takes no number, so a
// named publisher ends. Otherwise the next message would take that number.
func (p *Publisher) notAccepted(err error) error {
	err = p.waits.explain(err)
	if p.given() {
		p.stopAt(err)
	}
	return err
}

// weight returns how much an atomic batch counts against the limits. Each result is capped at its limit. Without the
// cap, an atomic batch that is larger than a limit would block forever.
func (p *Publisher) weight(ab atomicBatch) (messages, bytes int64) {
	return min(int64(ab.messages), int64(p.options.MaxMessages)), min(int64(ab.bytes), p.options.MaxBytes)
}

// release gives the weight of atomic batches back, so that blocked calls of Publish can continue.
func (p *Publisher) release(atomicBatches ...atomicBatch) {
	var messages, bytes int64
	for _, ab := range atomicBatches {
		m, b := p.weight(ab)
		messages, bytes = messages+m, bytes+b
	}
	p.messages.Release(messages)
	p.bytes.Release(bytes)
}

// over returns why the publisher accepts nothing more, or nil. The caller holds the lock.
func (p *Publisher) over() error {
	switch {
	case p.failure != nil:
		return fmt.Errorf("%w: %w", ErrClosed, p.failure)
	case p.invalid != nil:
		return fmt.Errorf("%w: the publisher stopped at an earlier message: %w", ErrClosed, p.invalid)
	case p.closed || p.ctx.Err() != nil:
		return fmt.Errorf("%w: the publisher", ErrClosed)
	}
	return nil
}

// stops reports whether the publisher ends at an invalid message.
func (p *Publisher) stops() bool { return p.given() || p.options.StopOnInvalid }

// stopAt makes the publisher refuse all further messages, if it is configured to stop at an invalid message.
// Messages that it has already accepted are still published.
func (p *Publisher) stopAt(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.invalid == nil && p.stops() {
		p.invalid = err
	}
}

// Producer returns the ID under which the publisher publishes. A random ID changes when a node refuses a
// message, or when the cluster has forgotten the ID.
func (p *Publisher) Producer() ProducerID {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.producer
}

// Flush waits until everything that was accepted before the call has an outcome, or ctx ends. It returns the
// context's error, or the error that ended the publisher. It returns ErrForgotten once if the cluster had forgotten an
// outcome. With a Producer, the same goes for ErrTooManyTopics and ErrStorageFull, so nil means that each message is
// stored, unless its condition has failed. The outcome of each message is in its Result.
func (p *Publisher) Flush(ctx context.Context) error {
	if err := p.awaitOutcomes(ctx); err != nil {
		return err
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	err := cmp.Or(p.failure, p.invalid, p.unreported)
	p.unreported = nil
	return err
}

// noteForFlush keeps the first outcome that Flush must report.
func (p *Publisher) noteForFlush(outcomes []*api.Outcome) {
	for _, o := range outcomes {
		var err error
		switch {
		case o.Kind == api.Outcome_OUTCOME_FORGOTTEN:
			err = ErrForgotten
		case o.Kind == api.Outcome_TOO_MANY_TOPICS && p.given():
			err = ErrTooManyTopics
		case o.Kind == api.Outcome_STORAGE_FULL && p.given():
			err = ErrStorageFull
		default:
			continue
		}

		p.mu.Lock()
		p.unreported = cmp.Or(p.unreported, err)
		p.mu.Unlock()
		return
	}
}

// awaitOutcomes waits like Flush, but returns only the context's error.
func (p *Publisher) awaitOutcomes(ctx context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for accepted := p.accepted; p.resolved < accepted; {
		moved := p.nextOutcome()
		p.mu.Unlock()
		var err error
		if !wait.For(ctx, moved) {
			err = p.waits.explain(ctx.Err())
		}
		p.mu.Lock()
		if err != nil {
			return err
		}
	}
	return nil
}

// nextOutcome returns a channel that is closed when another batch has its outcome. The caller holds the lock.
func (p *Publisher) nextOutcome() <-chan struct{} {
	if p.moved == nil {
		p.moved = make(chan struct{})
	}
	return p.moved
}

// Close stops accepting messages, waits as Flush does, and ends the publisher. When it returns, even with an error,
// every Result has its outcome.
func (p *Publisher) Close(ctx context.Context) error {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()

	err := p.Flush(ctx)
	p.cancel()
	<-p.ended
	return err
}

// Result is the future outcome of a publish. Safe for concurrent use.
type Result struct {
	done  chan struct{}
	ack   Ack
	err   error
	waits *waiter
}

// Done is closed when the outcome is known.
func (r *Result) Done() <-chan struct{} { return r.done }

// Wait returns the outcome, or the context's error if ctx ends first. In that case the publish continues, and you may
// call Wait again. A failed publish returns *ConditionError, *ChangedError, ErrInvalid, ErrDenied, ErrTooManyTopics,
// ErrStorageFull, ErrUncertain or ErrUnpublished. The last two also wrap the error that ended the
// publisher, such as ErrFenced. If the publisher didn't accept the message, the error can also be ErrClosed or the
// error of Publish's context.
func (r *Result) Wait(ctx context.Context) (Ack, error) {
	// Prefer a known outcome. One select would choose at random if ctx has ended, too.
	select {
	case <-r.done:
		return r.ack, r.err
	default:
	}

	select {
	case <-r.done:
		return r.ack, r.err
	case <-ctx.Done():
		return Ack{}, r.waits.explain(ctx.Err())
	}
}

func (r *Result) resolve(a Ack, err error) {
	r.ack, r.err = a, err
	close(r.done)
}
