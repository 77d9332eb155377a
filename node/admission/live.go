package admission

import (
	"time"

	"chorale/internal/access"
)

// This file has the rules for live delivery, whose work has no fixed size.
//
// The problem: a frame costs a node about as much as fifty messages in it. If 2,000 subscribers of one topic each
// get a frame for each of 200 commits per second, that takes eight processors. Left alone, live delivery therefore
// grows until nothing is idle, and Raft, publishers and newcomers wait behind it.
//
// The rule: each frame needs a permit, and then carries all that has arrived meanwhile. An idle node grants permits at
// once. A node with time for 40,000 frames per second gets round those subscribers in 50 ms, and sends each of them ten
// messages at a time. So the size of a frame follows the load, and there is no rate to tune. This is group commit,
// applied to sending.

const (
	// liveBurst is how many frames may go at once, although no processor is idle. That spares the few subscribers of a
	// commit the queue. Together they take about one time slice.
	liveBurst = 16

	// liveSlice is how long live tasks pass a permit on. It is shorter than a time slice, because the goroutines that
	// write their frames to the sockets have no permits, and take twice as long again.
	liveSlice = 150 * time.Microsecond

	// While other classes wait too, live delivery goes first for liveTurn of each livePeriod. A fixed priority would
	// starve recoveries, because live delivery can use any amount of time. A share of the permits wouldn't do either:
	// accepting a connection uses a twentieth of its permit.
	liveTurn, livePeriod = 2 * timeSlice, 6 * timeSlice

	// maxMissedTurns limits how many turns live delivery makes up for at once; see Queue.grantMissedTurns.
	maxMissedTurns = 8

	// A subscription is busy if its frames have at least busyMessages; see Task.Sent.
	busyMessages = 8
)

// NewLiveTask returns the task of a subscription's live frames. Each takes the calls Acquire, Sent and Linger.
// It begins as a quiet one, so a short read or a device that wakes up doesn't wait behind the busy subscriptions.
func (q *Queue) NewLiveTask(tenant access.ID) *Task {
	t := q.NewTask(Live, tenant)

	q.mu.Lock()
	defer q.mu.Unlock()
	q.order.moveBack(t, 0)
	return t
}

// Sent ends the permit of a live task that has sent a frame with so many messages.
//
// Its next frame must wait for the tasks that are in the queue now, or for a part of them if this frame was small. Say
// that 2,000 wait, and that they take 100 ms. A busy subscription then sends every 100 ms. One that had a single
// message lets 250 go first, so from 13 ms on, its next message passes the whole queue. This is fair queueing (Demers,
// Keshav and Shenker, 1989), except that large frames all cost the same.
//
// A frame takes far less than a time slice, and less than finding an idle processor. So Sent passes the rest of the
// permit on to the next live task.
func (t *Task) Sent(messages int) {
	q, now := t.queue, time.Now()
	q.mu.Lock()
	defer q.mu.Unlock()

	q.order.frames++
	q.order.moveBack(t, messages)
	used := timeSlice - t.expires.Sub(now)
	if t.passes && used < liveSlice && q.order.liveGoesFirst(now) {
		q.order.pop(&q.order.classes[Live]).granted <- t.expires
	}

	t.expires = time.Time{}
	t.passes = false
	t.CaughtUp()

	t.linger.update(messages, q.order.classes[Live].waiting+int(q.lingering.Load()), t.slowStartPause(messages, now))
}

// moveBack sets the place of a live task after a frame: the value of o.frames at which it is due again.
func (o *order) moveBack(t *Task, messages int) {
	t.arrival = o.frames + uint64(o.classes[Live].waiting*min(messages, busyMessages)/busyMessages)
}

// liveGoesFirst reports whether the next permit belongs to a live task.
func (o *order) liveGoesFirst(now time.Time) bool {
	waiting := o.classes[Live].waiting
	hasTurn := time.Duration(now.UnixNano())%livePeriod < liveTurn
	return waiting > 0 && (hasTurn || waiting == o.ready())
}

// grantMissedTurns grants a live permit for each livePeriod in which no processor was idle. Publishers need no permits,
// and can keep all processors busy. Live delivery would then get only a few frames per poll of the runtime, and be
// seconds late. Recoveries can wait for that to end, but live subscribers shouldn't.
func (q *Queue) grantMissedTurns(busyFor time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()

	live := &q.order.classes[Live]
	for range min(int(busyFor/livePeriod), maxMissedTurns, live.waiting) {
		q.order.pop(live).granted <- time.Time{}
	}
}

// inBurst reports whether a task may run as one of liveBurst, and counts it. The caller holds q.mu.
func (q *Queue) inBurst(t *Task) bool {
	if t.class != Live || q.burst >= liveBurst || q.order.classes[Live].waiting > 0 {
		return false
	}
	q.burst++
	return true
}

// lateShown is how long Late remembers a report. A waiting subscription reports only when its keep-alive is due.
const lateShown = 10 * time.Second

// ReportLate notes that a live subscription has fallen behind while it waited for permits.
func (q *Queue) ReportLate() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.lastLate = time.Now()
}

// Late reports whether the processors have recently been too few for the live subscriptions.
func (q *Queue) Late() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return time.Since(q.lastLate) < lateShown
}
