package service

import (
	"context"
	"sync"

	"chorale/api"
	"chorale/internal/wait"

	"golang.org/x/sync/semaphore"
)

// maxPending limits how many batches of one stream can wait for a result. The node then stops receiving, which puts
// backpressure on the client. The replica limits their total size.
const maxPending = 4096

// pendingResults passes the results of a publish stream to its handler, in the order of their batches. It wakes the
// handler only when there is something to send, because a wake-up is a large part of the cost of a single message.
// It is safe for concurrent use, but only one goroutine may call take.
type pendingResults struct {
	room    *semaphore.Weighted
	changed wait.Signal // take may be able to return

	mu    sync.Mutex
	queue []*api.PublishResponse // nil stands for a batch that has no result yet
	taken uint64                 // the number of queue[0]
	ended error                  // take returns it once the queue is empty
	abort error                  // take returns it at once
}

func newPendingResults() *pendingResults {
	return &pendingResults{room: semaphore.NewWeighted(maxPending), changed: wait.NewSignal()}
}

// add waits until there is room for another batch, and returns its number. It fails only if ctx ends.
func (p *pendingResults) add(ctx context.Context) (number uint64, err error) {
	if err := p.room.Acquire(ctx, 1); err != nil {
		return 0, err
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	p.queue = append(p.queue, nil)
	return p.taken + uint64(len(p.queue)) - 1, nil
}

// set stores the result of a batch. It doesn't block.
func (p *pendingResults) set(number uint64, result *api.PublishResponse) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.queue[number-p.taken] = result
	if number == p.taken {
		p.changed.Notify()
	}
}

// endAfterResults makes take fail as soon as no batch is pending. Only the first cause counts.
func (p *pendingResults) endAfterResults(cause error) { p.stop(&p.ended, cause) }

// endNow makes take fail, although batches may be pending. Only the first cause counts.
func (p *pendingResults) endNow(cause error) { p.stop(&p.abort, cause) }

func (p *pendingResults) stop(reason *error, cause error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if *reason == nil {
		*reason = cause
	}
	p.changed.Notify()
}

// take waits for the result of the oldest batch, and removes that batch.
func (p *pendingResults) take() (*api.PublishResponse, error) {
	for {
		if result, err := p.tryTake(); result != nil || err != nil {
			return result, err
		}
		<-p.changed
	}
}

func (p *pendingResults) tryTake() (*api.PublishResponse, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.abort != nil:
		return nil, p.abort
	case len(p.queue) == 0:
		return nil, p.ended
	case p.queue[0] == nil:
		return nil, nil
	}

	result := p.queue[0]
	p.queue[0] = nil
	if len(p.queue) == 1 {
		p.queue = p.queue[:0] // the next batch reuses the memory
	} else {
		p.queue = p.queue[1:]
	}
	p.taken++
	p.room.Release(1)
	return result, nil
}
