package budget

import (
	"cmp"
	"container/list"
	"context"
	"slices"
	"sync"
	"time"
)

// This file admits requests by their length, before the node reads them. Both protocols use it.
//
// The problem: if 100 publishers send 4 MB at once, and the node reads from all, its memory is full when each request
// is half there. Closing connections doesn't help, because their clients begin again.
//
// The rule: a request waits for a turn, which reserves all the memory that the request will need. Meanwhile, its bytes
// stay with the client. With 1 GiB, three of those publishers send, and 97 wait. A request that has begun can finish.

const (
	// A request of up to smallRequestBytes needs no turn. It takes no more memory than its call does anyway.
	smallRequestBytes = 16 << 10
	// A request has a wire form, a decoded form and an encoded form in memory at the same time.
	copies = 3
	// Decoding takes memory for each message, so a request with tiny messages needs listFactor times its length on top,
	// up to maxListBytes. That is half of the worst case, for which Limits.turnBytes leaves room.
	listFactor, maxListBytes = 5, 6 << 20
	// Between two sweeps, a slow sender delivers less than 1/slowSweeps of its request, and a stalled one less than
	// minSweepBytes.
	slowSweeps, minSweepBytes = 4, 16 << 10
)

// laneEnds has the longest request of each lane but the last. Each lane has its own queue and its own room, so a
// request never waits behind much larger ones.
var laneEnds = [...]int64{128 << 10, 1 << 20}

// turnBytes is the room of the lane for a length. Only the last lane needs much to keep the node busy. Elsewhere, more
// room would only put more bytes ahead of a small message, in the network and in the Raft log.
func (l Limits) turnBytes(length int64) int64 {
	if length > laneEnds[len(laneEnds)-1] {
		return l.Bytes / 3
	}
	return l.Bytes / 6
}

// intake holds the requests that have a turn, or wait for one.
type intake struct {
	mu       sync.Mutex // may be taken while holding the mutex of a Conn
	lanes    [len(laneEnds) + 1]lane
	reserved int64 // by the turns of all lanes
}

// lane has the requests of one range of lengths.
type lane struct {
	reserved int64 // by all turns
	occupied int64 // the part of reserved that counts against the room: slow senders don't
	tenants  map[*account]*laneTenant
	waiting  []*laneTenant // those that have a queue; the one that has had its last turn longest ago is first
}

// laneTenant is a tenant that has turns in a lane, or waits for some.
type laneTenant struct {
	account  *account
	reserved int64
	queue    list.List // of *Turn, in the order of arrival
}

// Turn is the right of a request to take memory. It ends with its call at the latest. A nil *Turn does nothing.
type Turn struct {
	call    *Call
	length  int64 // of the request
	lane    *lane
	tenant  *laneTenant
	granted chan struct{} // is closed when the turn begins; nil if it has begun at once

	// These are guarded by intake.mu.
	place           *list.Element // nil unless it waits
	bytes, occupied int64

	// These are guarded by the mutex of the call's connection.
	arriving bool      // the turn has begun, and a part of the request is missing
	checked  time.Time // when the sender's progress was last looked at
	received int64     // Call.received at that time
}

// requestBytes estimates the memory for a request. If hasLists is false, the node passes it on without decoding it.
func requestBytes(length int64, hasLists bool) int64 {
	if hasLists {
		return length*copies + min(length*listFactor, maxListBytes)
	}
	return length * copies
}

// awaitTurn waits until the call may receive a request. It fails if ctx ends, or with ErrClosed. The caller holds
// conn.mu, which awaitTurn releases while it waits.
//
// Other nodes never wait: a follower holds a turn while it forwards a request, so two nodes could wait for each other.
// Callers without credentials get no turn, because their handlers accept only small requests.
func (k *Call) awaitTurn(ctx context.Context, length int64, hasLists bool) error {
	c, b := k.conn, k.conn.budget
	k.turn = nil
	if length <= smallRequestBytes || !k.identified || c.account == b.peers {
		return nil
	}
	if !k.open {
		return ErrClosed
	}

	t := &Turn{call: k, length: length, bytes: requestBytes(length, hasLists)}
	b.enqueue(t, c.account)
	k.turns = append(k.turns, t)

	if t.granted != nil {
		c.mu.Unlock()
		err := t.await(ctx)
		c.mu.Lock()
		if err != nil {
			t.end()
			return err
		}
	}

	k.turn = t
	t.arriving, t.checked, t.received = true, time.Now(), k.received
	return nil
}

func (t *Turn) await(ctx context.Context) error {
	c := t.call.conn
	defer c.budget.countWait(time.Now())
	select {
	case <-t.granted:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-c.done:
		return ErrClosed
	}
}

// Turn returns the turn of the request that the call has received last, or nil if that request needed none. A call that
// outlasts the memory of its request must end the turn.
func (k *Call) Turn() *Turn {
	if k == nil {
		return nil
	}
	k.conn.mu.Lock()
	defer k.conn.mu.Unlock()
	return k.turn
}

// End lets other requests use the memory. Further calls do nothing. It is safe for concurrent use.
func (t *Turn) End() {
	if t != nil {
		t.call.conn.mu.Lock()
		defer t.call.conn.mu.Unlock()
		t.end()
	}
}

// end is End for a caller that holds conn.mu.
func (t *Turn) end() {
	k := t.call
	if i := slices.Index(k.turns, t); i >= 0 {
		k.turns = slices.Delete(k.turns, i, i+1)
		t.arriving = false
		k.conn.budget.shrink(t, 0, 0)
	}
}

// arrived notes that the node has the whole request. The caller holds conn.mu.
func (t *Turn) arrived() {
	if t != nil {
		t.arriving = false
	}
}

// checkSender keeps a slow sender from holding up the requests that wait. If the sender makes progress, its memory
// stays reserved, but no longer counts against the lane's room. If it has stalled, it loses its turn. It can still
// finish, unless the memory runs out meanwhile. Each sweep calls checkSender, and holds conn.mu.
func (t *Turn) checkSender() {
	if t == nil || !t.arriving || time.Since(t.checked) < sweepEvery/2 {
		return
	}

	k, b := t.call, t.call.conn.budget
	progress := k.received - t.received
	t.checked, t.received = time.Now(), k.received

	b.intake.mu.Lock()
	othersWait, bytes := len(t.lane.waiting) > 0, t.bytes
	b.intake.mu.Unlock()

	switch {
	case othersWait && progress < minSweepBytes:
		t.end()
	case othersWait && progress < t.length/slowSweeps:
		b.shrink(t, bytes, 0)
	}
}

// enqueue begins a turn, or queues it and sets Turn.granted.
func (b *Budget) enqueue(t *Turn, a *account) {
	b.intake.mu.Lock()
	defer b.intake.mu.Unlock()

	number, _ := slices.BinarySearch(laneEnds[:], t.length)
	l := &b.intake.lanes[number]
	if l.tenants == nil {
		l.tenants = map[*account]*laneTenant{}
	}
	if l.tenants[a] == nil {
		l.tenants[a] = &laneTenant{account: a}
	}
	t.lane, t.tenant = l, l.tenants[a]

	if len(l.waiting) == 0 && b.fits(t) {
		b.reserve(t, t.bytes, t.bytes)
		return
	}

	if t.tenant.queue.Len() == 0 {
		l.waiting = append(l.waiting, t.tenant)
	}
	t.granted = make(chan struct{})
	t.place = t.tenant.queue.PushBack(t)
	b.grantTurns(l)
}

// shrink lowers what a turn reserves and occupies, and lets waiting requests begin. With 0 bytes, the turn ends, or
// leaves its queue.
func (b *Budget) shrink(t *Turn, bytes, occupied int64) {
	b.intake.mu.Lock()
	defer b.intake.mu.Unlock()

	if t.place != nil {
		t.leaveQueue()
	} else {
		b.reserve(t, bytes-t.bytes, min(occupied-t.occupied, 0))
	}
	t.bytes = bytes
	if t.tenant.reserved == 0 && t.tenant.queue.Len() == 0 {
		delete(t.lane.tenants, t.tenant.account)
	}

	for i := range b.intake.lanes {
		b.grantTurns(&b.intake.lanes[i])
	}
}

// The callers of the remaining functions hold intake.mu.

// fits reports whether a turn may begin. An empty lane takes any request, so each waiting one has a turn ahead of it
// whose end wakes it.
func (b *Budget) fits(t *Turn) bool {
	// A tenant's first turn needn't wait until other tenants' requests have passed their quotas, or until their slow
	// senders have finished. If all that arrives at once, the tenant that holds most loses connections.
	room, reserved := b.limits.turnBytes(t.length), b.intake.reserved
	if t.tenant.reserved == 0 {
		room += room / 2
		reserved = 0
		for i := range b.intake.lanes {
			reserved += b.intake.lanes[i].occupied
		}
	}

	// What has arrived of a request is both charged and reserved, so this errs on the safe side.
	nodeHasRoom := b.charged.Load()+reserved+t.bytes <= b.limits.Bytes
	// A request can exceed the whole room. It then waits for the others, but not for slow senders.
	laneHasRoom := t.lane.occupied == 0 || t.lane.occupied+t.bytes <= room
	return t.lane.reserved == 0 || (nodeHasRoom && laneHasRoom)
}

// reserve adds to the counts of a turn's tenant and lane.
func (b *Budget) reserve(t *Turn, bytes, occupied int64) {
	b.intake.reserved += bytes
	t.lane.reserved += bytes
	t.tenant.reserved += bytes
	t.lane.occupied += occupied
	t.occupied += occupied
}

// grantTurns begins turns while they fit. The tenant that has reserved least goes first, and equal ones take turns.
func (b *Budget) grantTurns(l *lane) {
	for len(l.waiting) > 0 {
		next := slices.MinFunc(l.waiting, func(a, b *laneTenant) int { return cmp.Compare(a.reserved, b.reserved) })
		t := next.queue.Front().Value.(*Turn)
		if !b.fits(t) {
			return
		}

		t.leaveQueue()
		if i := slices.Index(l.waiting, next); i >= 0 {
			l.waiting = append(slices.Delete(l.waiting, i, i+1), next)
		}
		b.reserve(t, t.bytes, t.bytes)
		close(t.granted)
	}
}

func (t *Turn) leaveQueue() {
	t.tenant.queue.Remove(t.place)
	t.place = nil
	if t.tenant.queue.Len() == 0 {
		t.lane.waiting = slices.DeleteFunc(t.lane.waiting, func(w *laneTenant) bool { return w == t.tenant })
	}
}
