package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"chorale/api"
	"chorale/internal/wait"

	"google.golang.org/grpc"
)

// This file is the background half of a Publisher. A session is one gRPC stream to one node, with one goroutine that
// sends batches and one that receives their answers, in the same order.
//
// When a stream breaks, the publisher can't know which of the batches in flight were stored. Dropping them could lose
// messages, and sending them as new ones could store them twice. So each atomic batch has a number, and stays in the
// queue until it is decided: stored, or refused for good. After any failure, the next session sends the whole queue
// again under the same numbers. The cluster accepts a producer's numbers only in order, and answers a repeated one with
// its original outcome. Kafka's idempotent producer follows the same idea.
//
// For example, numbers 7 to 9 are in flight, and the node fails after 7 and 8 were committed. The next node gets 7 to 9
// again. It reports 7 and 8 as duplicates with their original seqs, and stores 9.
//
// A given producer is one whose ID the program has chosen. Otherwise the ID is random, and the publisher may change it.

var errCallback = errors.New("a callback ended the goroutine that receives answers")

// errRenew ends a session in which no batch is in flight, because its token was replaced, or it has calmed down.
var errRenew = errors.New("the session is renewed")

// run is the publisher's goroutine. While there is something to send, it picks a node and runs a session with it.
func (p *Publisher) run() {
	defer close(p.ended)
	defer p.client.publishers.Delete(p)
	defer p.abandon() // also if a callback ends this goroutine

	r := p.client.nodes.streamRoute()
	for p.pending() {
		n, err := p.client.nodes.next(p.ctx, r)
		if n == nil {
			break
		}

		// A renewal or a quota is no failure of the node, so the next session stays with it.
		for again := err == nil; again; again = err == errRenew || p.slowDown(n, err) {
			err = p.session(n)
			p.rewind(err)
		}
		if p.ctx.Err() == nil {
			p.handle(n, err)
		}
	}
}

// pending waits until there is an atomic batch to send, or an instance to open. It returns false if the publisher ends.
func (p *Publisher) pending() bool {
	for p.ctx.Err() == nil {
		p.mu.Lock()
		hasMessages := len(p.queue)+len(p.open.atomicBatches) > 0
		hasWork := hasMessages || (p.opening && !p.isOpen())
		p.mu.Unlock()
		if hasWork {
			return true
		}

		p.waits.idle()
		wait.For(p.ctx, p.wake)
	}
	return false
}

// session sends batches to a node, with several in flight, until sending or receiving fails.
func (p *Publisher) session(n *node) error {
	ctx, cancel := context.WithCancelCause(p.ctx)
	defer cancel(nil)

	replaced, unchanged := p.client.nodes.source.watch(ctx)
	s, err := p.connect(ctx, n)
	if err == nil && !p.isOpen() {
		err = p.takeOver(ctx, n)
	}

	if err == nil {
		received := make(chan error, 1)
		p.client.running.Go(func() {
			err := errCallback // stays if a callback calls runtime.Goexit, as t.FailNow does
			defer func() {
				received <- err
				cancel(err)
			}()
			err = p.receive(n, s)
		})

		renew := p.send(ctx, s, replaced, unchanged)
		cancel(nil)
		err = <-received // the receiver has the most specific error
		if renew && err != errCallback {
			err = errRenew
		}
	}
	return err
}

type publishStream = grpc.BidiStreamingClient[api.PublishRequest, api.PublishResponse]

// connect opens a stream. It checks the node's cluster ID before any batch is sent.
func (p *Publisher) connect(ctx context.Context, n *node) (publishStream, error) {
	s, err := n.stream.Publish(ctx)
	if err != nil {
		return nil, err
	}

	header, err := s.Header()
	id := header.Get(api.ClusterKey)
	if err == nil && len(id) == 0 { // the stream has failed, and only Recv says why
		_, err = s.Recv()
	}
	if err != nil {
		return nil, err
	}
	if err := p.client.nodes.belongs(n, id[0]); err != nil {
		return nil, err
	}
	return s, nil
}

// send sends batches until the context or the stream ends, or until the session must be renewed.
//
// Each token has its own producers. So the outcome of a batch would stay unknown if its token was revoked while it was
// in flight. A given producer can't change its token, and uses the old one for as long as it can.
func (p *Publisher) send(ctx context.Context, s publishStream, replaced, unchanged func() bool) (renew bool) {
	var sent traffic
	periods := time.NewTicker(trafficPeriod)
	defer periods.Stop()

	for id := uint64(1); ; {
		if !p.given() && replaced() {
			return p.awaitAnswers(ctx)
		}

		b := p.take()
		if b == nil {
			select {
			case <-p.wake:
			case <-periods.C:
				// A stalled publisher sends little too, and without this token, it might get no new stream.
				if sent.endPeriod() && unchanged() && p.hasNothingToSend() {
					return true
				}
			case <-ctx.Done():
				return false
			}
			continue
		}

		sent.bytes += len(b.frame.BatchBytes())
		b.frame.ID = id
		id++
		if s.SendMsg(&b.frame) != nil {
			return false
		}
	}
}

func (p *Publisher) hasNothingToSend() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.queue)+len(p.open.atomicBatches) == 0
}

// awaitAnswers waits until no batch is in flight. It returns false if ctx ends first.
func (p *Publisher) awaitAnswers(ctx context.Context) bool {
	for {
		p.mu.Lock()
		answered, moved := p.sent == 0, p.nextOutcome()
		p.mu.Unlock()
		if answered || !wait.For(ctx, moved) {
			return answered
		}
	}
}

// take returns the next batch to send, or nil. The open batch stays open until it is full or can be
// sent. So a single message is sent at once, and under load a batch collects the messages that arrive while
// earlier batches are in flight.
func (p *Publisher) take() *batch {
	p.mu.Lock()
	defer p.mu.Unlock()

	// A batch that repeats numbers of an earlier instance may be refused for its content. The next one could be stored all
	// the same, so it has to wait.
	repeatInFlight := p.sent > 0 && p.queue[p.sent-1].first <= p.inherited
	if p.sent >= p.window || repeatInFlight {
		return nil
	}

	if p.sent == len(p.queue) {
		if len(p.open.atomicBatches) == 0 || p.sent >= batchesInFlight {
			return nil
		}
		p.closeOpen()
	}

	p.sent++
	return p.queue[p.sent-1]
}

// closeOpen encodes the open batch and moves it to the queue. The caller holds the lock.
func (p *Publisher) closeOpen() {
	b := p.open
	b.encode(&p.builder, p.producer, p.instance)
	p.queue = append(p.queue, b)
	p.open = &batch{first: b.next(), atomicBatches: make([]atomicBatch, 0, len(b.atomicBatches))}
}

// receive handles answers until the stream fails or an answer leaves its batch undecided.
func (p *Publisher) receive(n *node, s publishStream) error {
	for expected := uint64(1); ; expected++ {
		r, err := s.Recv()
		if err != nil {
			return err
		}

		p.mu.Lock()
		if p.sent == 0 || r.Id != expected {
			p.mu.Unlock()
			return &undecided{text: fmt.Sprintf("it answered batch %d, expected %d", r.Id, expected)}
		}
		b := p.queue[0]
		p.mu.Unlock()

		if u := b.decided(r); u != nil {
			// After a change of leader, this batch may have reached the log before an earlier one. So trust a missing number or
			// an unknown producer only in the first answer of a stream.
			if expected > 1 {
				u.forgotten, u.next = false, 0
			}
			return u
		}

		p.waits.serve(n.address)
		p.client.nodes.worked(n)
		p.noteForFlush(r.Outcomes)
		p.client.counters.published.Add(b.acknowledged(r))
		p.retire(b, func() { b.resolve(r) })
	}
}

// retire takes the oldest batch out of the queue and resolves its atomic batches.
func (p *Publisher) retire(b *batch, resolve func()) {
	p.mu.Lock()
	p.queue = p.queue[1:]
	p.sent = max(p.sent-1, 0)
	p.progress = time.Now()
	p.window = min(p.window+1, fullBatchesInFlight) // grows again after a quota has cut it to 1
	if hasUnsent := len(p.queue) > p.sent || len(p.open.atomicBatches) > 0; hasUnsent {
		p.wake.Notify()
	}
	p.mu.Unlock()

	b.frame.Release()
	p.release(b.atomicBatches...)
	defer p.settle(len(b.atomicBatches))
	resolve()
}

// settle adds to the count of resolved atomic batches and wakes Flush.
func (p *Publisher) settle(atomicBatches int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.resolved += uint64(atomicBatches)
	if p.moved != nil {
		close(p.moved)
		p.moved = nil
	}
}

// hasWaitedTooLong reports whether the oldest undecided atomic batch has reached GiveUpAfter. If it has time left, the
// timer starts again. So an answer doesn't have to touch the timer.
func (p *Publisher) hasWaitedTooLong() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	since := p.oldest()
	left := p.options.GiveUpAfter - time.Since(since)

	p.armed = !since.IsZero() && left > 0
	if p.armed {
		p.giveUp.Reset(left)
	}
	return !since.IsZero() && left <= 0
}

// oldest returns the later of two times: when the oldest undecided atomic batch was accepted, and when the last outcome
// arrived. It returns zero if no atomic batch is undecided. The caller holds the lock.
func (p *Publisher) oldest() time.Time {
	since := p.open.since
	if len(p.queue) > 0 {
		since = p.queue[0].since
	}
	if !since.IsZero() && p.progress.After(since) {
		return p.progress
	}
	return since
}

// rewind makes the next session send all undecided batches again. It marks the batches in flight as uncertain,
// because they may have been stored. The exception is the oldest batch, if the node has answered that nothing in it
// was stored. After some answers, that also holds for the later batches: the node has ignored them, or they needed
// the oldest one to be stored.
func (p *Publisher) rewind(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	u := new(undecided)
	refused := errors.As(err, &u) && u.nothing
	laterRefused := u.retryAfter > 0 || (u.final != nil && !p.queue[0].uncertain)
	for i, b := range p.queue[:p.sent] {
		notStored := refused && (i == 0 || laterRefused)
		b.uncertain = b.uncertain || !notStored
	}
	p.sent = 0
}

// slowDown waits if a quota has ended the session, and reports whether the next session should use the same node. The
// node is healthy, and a change of node would only evade its quota.
func (p *Publisher) slowDown(n *node, err error) bool {
	u := new(undecided)
	e := n.failure(err)
	if errors.As(err, &u) && u.retryAfter > 0 {
		e = n.throttled(u.text, u.retryAfter)
	}
	if e.kind != ErrThrottled || p.ctx.Err() != nil {
		return false
	}

	p.client.nodes.worked(n)
	p.mu.Lock()
	p.window = 1 // the node would ignore further batches
	if u.parts > 1 {
		p.splitOldest(u.parts)
	}
	if p.options.WaitForQuota {
		p.progress = time.Now().Add(e.retryAfter)
	}
	p.mu.Unlock()

	p.waits.throttle(e)
	return wait.Sleep(p.ctx, e.retryAfter)
}

// splitOldest splits the oldest batch. The caller holds the lock.
func (p *Publisher) splitOldest(parts int) {
	b := p.queue[0]
	p.queue = append(b.split(parts, b.first, p.producer, p.instance), p.queue[1:]...)
}

// handle decides how the publisher continues after a session.
func (p *Publisher) handle(n *node, err error) {
	u := new(undecided)
	if errors.As(err, &u) && u.invalid {
		p.waits.serve(n.address) // nothing is wrong with the node
		p.refused(u)
		return
	}

	e := n.failure(err)
	if e.kind == ErrFenced {
		u.final = ErrFenced
	}
	if u.final != nil {
		p.fail(u.final)
		return
	}

	lost := p.client.failed(n, e, p.waits)
	b := new(batch) // the batch that the answer is about
	p.mu.Lock()
	if len(p.queue) > 0 {
		b = p.queue[0]
	}
	p.mu.Unlock()

	switch {
	case u.next > 0 && u.next < b.first:
		// The cluster expects an atomic batch that the publisher no longer has. Either the cluster has lost that atomic
		// batch, or FirstNumber was wrong. Any other gap in the numbers is fixed by sending the queue again.
		p.fail(fmt.Errorf("%w: its next number is %d in the cluster and %d here", ErrProducer, u.next, b.first))
	case u.forgotten && b.uncertain:
		p.fail(fmt.Errorf("%w: the cluster has forgotten the producer; the outcome from number %d on is uncertain",
			ErrProducer, b.first))
	case u.forgotten && p.given():
		p.fail(fmt.Errorf("%w: the cluster does not know the producer, so its messages must be numbered from 1, not from %d",
			ErrProducer, b.first))
	case u.forgotten: // the producer was idle for too long
		p.renew()
	case (errors.Is(e, ErrDenied) || errors.Is(e, ErrOtherCluster)) && !e.retry:
		p.fail(e.full())
	case lost != nil:
		p.fail(lost)
	}
}

// refused handles a batch that the node rejects as invalid, although it passed the client's checks. The
// batch is halved until the refused atomic batch is alone. That atomic batch fails.
//
// Numbers must not have gaps, so later atomic batches need a new producer ID. Some of them were already sent under the
// old ID, and may still reach the cluster. They are not stored, because the cluster refuses numbers after the gap.
func (p *Publisher) refused(u *undecided) {
	p.mu.Lock()
	b := p.queue[0]
	if len(b.atomicBatches) > 1 {
		p.splitOldest(2)
		p.mu.Unlock()
		return
	}
	p.mu.Unlock()

	number := b.first
	err := error(invalid{u})
	if u.denied {
		err = &nodeError{kind: ErrDenied, text: u.text}
	}
	if u.limit > 0 { // prefer the error of checkAtomicBatch: it describes the message, not the whole batch
		if _, why := checkAtomicBatch(b.entries()[0], u.limit); why != nil {
			err = invalid{why}
		}
	}
	if b.uncertain {
		p.fail(fmt.Errorf("%w: a node refused number %d, which was sent before: %w", ErrProducer, number, err))
		return
	}

	// Fail before the atomic batch is resolved. Otherwise Flush could return in between, without the error.
	switch {
	case p.given():
		p.fail(fmt.Errorf("%w: number %d was refused, and later ones cannot be stored without it: %w",
			ErrProducer, number, err))
	case p.stops():
		p.fail(fmt.Errorf("%w: the publisher stopped at an earlier message: %w", ErrClosed, err))
	}
	p.retire(b, func() { b.fail(err) })
	if !p.given() {
		p.renew()
	}
}

// overdue ends the publisher if its oldest atomic batch has waited for too long.
func (p *Publisher) overdue() {
	if !p.hasWaitedTooLong() {
		return
	}

	if throttled := p.waits.throttled(); throttled != nil && !p.options.WaitForQuota {
		p.fail(fmt.Errorf("a quota has held the messages back for %v: %w", p.options.GiveUpAfter, throttled))
		return
	}

	why := p.waits.lastError()
	if why == nil {
		why = errStalled
	}
	p.fail(fmt.Errorf("%w for %v: %w", ErrUnavailable, p.options.GiveUpAfter, why))
}

// fail ends the publisher. Its goroutine then fails the remaining atomic batches. Only the first error is kept.
func (p *Publisher) fail(err error) {
	p.mu.Lock()
	if p.failure == nil {
		p.failure = err
	}
	p.mu.Unlock()
	p.cancel()
}

// abandon fails all undecided atomic batches when the publisher ends.
func (p *Publisher) abandon() {
	p.mu.Lock()
	p.giveUp.Stop()
	p.closed = true
	if p.failure == nil && p.resolved < p.accepted {
		p.failure = fmt.Errorf("%w: the publisher still had messages with no known outcome", ErrClosed)
	}
	left := append(p.queue, p.open)
	cause := p.failure
	p.queue, p.open = nil, &batch{}
	p.mu.Unlock()

	each(left, func(b *batch) {
		kind := ErrUnpublished
		if b.uncertain {
			kind = ErrUncertain
		}
		b.frame.Release()
		p.release(b.atomicBatches...)
		defer p.settle(len(b.atomicBatches))
		b.fail(fmt.Errorf("%w: %w", kind, cause))
	})
}
