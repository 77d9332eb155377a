package budget

import (
	"context"
	"time"
)

// This file applies backpressure to responses. A tenant may have only a share of the node's memory in responses that
// its clients haven't taken yet. A handler calls TryReserve or Reserve before each read, and waits while that is full.

// A handler learns the size of a response only after it has allocated it, and thousands of handlers can be at
// that point at once. So each reserves as much as its tenant's largest recent response. Responses up to
// smallBytes need no reservation: a handler can wait long for the disk, and a crowd of such reservations would
// hold up the tenant's other subscribers.
const smallBytes = 512 << 10

// TryReserve reports whether the handler may produce another response now. If not, it should call Reserve. It fails
// while other calls of the tenant wait, so that it doesn't overtake them.
func (k *Call) TryReserve() bool {
	if k == nil {
		return true
	}
	k.conn.mu.Lock()
	defer k.conn.mu.Unlock()
	return k.conn.account.waiting.Load() == 0 && k.reserve()
}

// Reserve waits until the tenant's unsent responses fit into its share. Calls get their permits in order. It fails only
// if ctx ends. The reservation lasts until the next response is counted, Unreserve is called, or the call ends.
func (k *Call) Reserve(ctx context.Context) error {
	if k == nil {
		return nil
	}

	c := k.conn
	c.mu.Lock()
	a := c.account
	c.mu.Unlock()

	// The tenant's account has one permit. Its holder is first in line, and gets sentSignal when room becomes free.
	defer c.budget.countWait(time.Now())
	a.waiting.Add(1)
	defer a.waiting.Add(-1)
	select {
	case a.permit <- struct{}{}:
		defer func() { <-a.permit }()
	case <-ctx.Done():
		return ctx.Err()
	}

	for {
		c.mu.Lock()
		ok := k.reserve()
		c.mu.Unlock()
		if ok {
			return nil
		}

		select {
		case <-a.sentSignal:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Expect raises the call's reservation to the size of the response that its handler is about to build. Call it as soon
// as that size is known, because it also warns the tenant's other handlers. Otherwise 800 subscribers would each encode
// the first large message, before the first of them has written it.
func (k *Call) Expect(bytes int64) {
	if k == nil || bytes <= smallBytes {
		return
	}

	k.conn.mu.Lock()
	defer k.conn.mu.Unlock()
	bytes = min(bytes, k.conn.budget.limits.bufferBytes()) // an estimate may make others wait, but must close nothing
	k.noteResponse(bytes)
	k.setReserved(max(bytes, k.charged.reserved))
}

// TryReserveSpare reserves memory for a large response that the handler can do without, because it could send small
// ones instead. A tenant may have half as much again as its share in such responses, while the node has plenty of
// memory. They count neither against the share nor as its largest response. So their slow readers make no call wait,
// and cause no connection to be closed as stalled.
func (k *Call) TryReserveSpare(bytes int64) bool {
	if k == nil {
		return true
	}

	k.conn.mu.Lock()
	defer k.conn.mu.Unlock()
	b := k.conn.budget
	if k.conn.account.spare.Load()+bytes > b.limits.bufferBytes()/2 || b.charged.Load() > b.limits.Bytes/2 {
		return false
	}
	k.spare = true
	k.add(charges{total: bytes, reserved: bytes})
	return true
}

// responseCopies returns how often an HTTP response counts. The handler of a spare one counts its copies itself.
func (k *Call) responseCopies() int64 {
	k.conn.mu.Lock()
	defer k.conn.mu.Unlock()
	if k.spare {
		return 1
	}
	return copies
}

// ShareBytes returns how many bytes a tenant may have unsent. Other optional memory can scale with it.
func (k *Call) ShareBytes() int64 {
	if k == nil {
		return maxShareBytes
	}
	return k.conn.budget.limits.bufferBytes()
}

// Unreserve ends the call's reservation, if it has one.
func (k *Call) Unreserve() {
	if k != nil {
		k.conn.mu.Lock()
		defer k.conn.mu.Unlock()
		k.setReserved(0)
		k.spare = k.spare && k.charged.unsent > 0
	}
}

// The callers of the remaining methods hold conn.mu.

func (k *Call) reserve() bool {
	a := k.conn.account
	k.setReserved(0)
	if a.unsent.Load() >= k.conn.budget.limits.bufferBytes() {
		return false
	}
	k.setReserved(a.largest.Load())
	return true
}

func (k *Call) setReserved(bytes int64) {
	if bytes <= smallBytes {
		bytes = 0
	}
	if more := bytes - k.charged.reserved; more != 0 {
		k.add(charges{total: more, reserved: more})
	}
}

// noteResponse raises the tenant's largest recent response, which Budget.Sweep lowers by an eighth each second.
func (k *Call) noteResponse(bytes int64) {
	if a := k.conn.account; !k.spare && bytes > smallBytes && bytes > a.largest.Load() {
		a.largest.Store(bytes)
	}
}

// produced counts a response in place of the reservation.
func (k *Call) produced(bytes int64) {
	k.noteResponse(bytes)
	k.add(charges{total: bytes, unsent: bytes})
	k.setReserved(0)
}
