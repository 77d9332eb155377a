package budget

import (
	"context"
	"sync/atomic"
)

// This file limits the memory that a slow member of a group can occupy on its node. If its responses were only charged
// to the budget, an honest member would lose its connection again and again. So its slots also wait for each other.
// A permit here is a place among the call's readers, and is unrelated to admission control.

// A call can have hundreds of readers, one for each slot of its groups. Each reads at least one whole message. So only
// maxReading of them read at a time, and they stop once aheadBytes of their responses wait.
const maxReading, aheadBytes = 4, 2 << 20

// ahead is what the readers of a call share.
type ahead struct {
	reading chan struct{} // has an element for each reader that has a permit
	waiting atomic.Int64  // bytes
}

// Reader is one of many goroutines that produce the responses of a call. Only that goroutine may use it. A nil *Reader
// counts nothing and never waits.
type Reader struct {
	*ahead
	call      *Call
	hasPermit bool
}

// NewReader adds a reader to the call.
func (k *Call) NewReader() *Reader {
	if k == nil {
		return nil
	}
	k.conn.mu.Lock()
	defer k.conn.mu.Unlock()
	if k.ahead == nil {
		k.ahead = &ahead{reading: make(chan struct{}, maxReading)}
	}
	return &Reader{ahead: k.ahead, call: k}
}

// Begin waits for a permit to read. It fails only if ctx ends. Call End after the read, even if that has found nothing.
func (r *Reader) Begin(ctx context.Context) error {
	if r == nil {
		return nil
	}
	select {
	case r.reading <- struct{}{}:
		r.hasPermit = true
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// End releases the permit, if the reader still has it.
func (r *Reader) End() {
	if r != nil && r.hasPermit {
		r.hasPermit = false
		<-r.reading
	}
}

// Pass counts a response while handOver waits for the handler to take it. Unless too much is waiting, it releases the
// permit first. Otherwise the reader keeps it, so the other readers stop once all permits are held in this way.
// Pass returns the error of handOver, or ErrClosed if the connection is closed.
func (r *Reader) Pass(response any, handOver func() error) error {
	if r == nil {
		return handOver()
	}
	bytes := Size(response)
	defer r.waiting.Add(-bytes)
	if r.waiting.Add(bytes) <= aheadBytes {
		r.End()
	}
	return r.call.While(bytes, handOver)
}
