package admission

import (
	"context"
	"time"

	"chorale/internal/wait"
)

// This file makes busy subscriptions back off before the processors are full.
//
// The problem: with permits alone, frames grow only when the node has no idle time left. It then takes the processors
// from the other programs on its machine, and uses up the CPU quota of its container. Three nodes that shared two cores
// with their clients sent so many small frames that the clients had no time to read them.
//
// The rule: waiting for a processor is the sign of congestion, as delay is in TCP Vegas (Brakmo and Peterson, 1995).
// After a frame, a subscription pauses for a multiple of its recent waits, and more so the more messages it gets. Kafka
// calls such a pause "linger", but leaves its length to the operator.
//
// For example, if frames of 10 messages wait 5 ms, the subscription pauses for 35 ms. With 100 messages, it pauses for
// 150 ms. The waits then get shorter, and so do the pauses. Where pauses would save little, there are none: after a
// frame with a single message, and on a node with few busy subscriptions.

const (
	// The pause is the wait times a factor: baseFactor, plus one for each messagesPerFactor of the frame. It is at most
	// the number of messages, so a quiet subscription soon stops pausing. node/admission/DESIGN.md has the reasons.
	baseFactor, maxFactor, messagesPerFactor = 5, 64, 4
	maxLinger                                = 250 * time.Millisecond

	// slowStartTime must be longer than a large crowd takes to recover, or its first clients take the processors from
	// the last ones; see Task.SlowStart.
	slowStartTime = 30 * time.Second
	// slowStartCrowd is the size of a crowd from which the pauses of that time are longest.
	slowStartCrowd = 64

	// lingerFrames is about how many frames the average covers. Without it, one slow moment would pause all subscribers.
	lingerFrames = 8

	// timerResolution is how late Go's timers can be on an idle machine.
	timerResolution = 1200 * time.Microsecond
)

// linger computes the pauses of a live task.
type linger struct {
	messages int           // in the last frame
	waited   time.Duration // for a processor, since the last frame
	average  time.Duration // of the pauses that the recent waits call for
	next     time.Duration

	slowStart  time.Time   // its end; see Task.SlowStart
	leaveCrowd *time.Timer // takes the task out of Queue.recovered; nil until it was added
}

// update sets the pause after a frame. The argument "others" is the number of live tasks that wait or linger, and
// shortest is the result of Task.slowStartPause.
func (l *linger) update(messages, others int, shortest time.Duration) {
	pause := l.waited * time.Duration(min(baseFactor+messages/messagesPerFactor, messages, maxFactor))
	l.messages = messages
	l.average += (min(pause, 2*maxLinger) - l.average) / lingerFrames
	l.waited = 0
	l.average = max(l.average, shortest)

	l.next = 0
	if worthIt := messages > 1 && others > liveBurst && l.average > timerResolution; worthIt {
		l.next = min(l.average, maxLinger)
	}
}

// SlowStart makes a busy live task in a crowd pause for a while, even if it hasn't had to wait. Call it when a
// subscription has recovered. The node has then only written the old messages to the network's buffers, and can't see
// how long the client needs for them. The pauses also leave more time for the rest of the crowd.
func (t *Task) SlowStart() { t.linger.slowStart = time.Now().Add(slowStartTime) }

// EndSlowStart takes the task out of the crowd. Call it when the subscription ends, so that a few clients that keep
// reconnecting don't count as many.
func (t *Task) EndSlowStart() {
	if timer := t.linger.leaveCrowd; timer != nil && timer.Stop() {
		t.queue.recovered.Add(-1)
	}
}

// slowStartPause returns the pause that a slow start asks for after a frame, or 0. The caller holds the queue's mutex.
//
// A small crowd has few frames to save, and a pause would only delay it. But the first clients of a large crowd must
// soon leave time for the rest. So the pause grows with the square of the tasks beyond liveBurst: it is 2 ms for a
// crowd of 20, about 60 ms for 40, and 250 ms for 64.
//
// The crowd is the busy tasks that have just recovered, and all tasks that wait for a permit. Counting those that
// linger wouldn't do: while the pauses are short, few tasks linger, so the pauses would stay short.
func (t *Task) slowStartPause(messages int, now time.Time) time.Duration {
	q, l := t.queue, &t.linger
	if messages < busyMessages || !now.Before(l.slowStart) {
		return 0
	}

	if l.leaveCrowd == nil {
		q.recovered.Add(1)
		l.leaveCrowd = time.AfterFunc(slowStartTime, func() { q.recovered.Add(-1) })
	}

	live := q.order.classes[Live].waiting // most of these are among the recovered ones
	crowd := max(int(q.recovered.Load()), live) + q.order.ready() - live
	share := min(float64(max(crowd-liveBurst, 0))/(slowStartCrowd-liveBurst), 1)
	return time.Duration(share * share * float64(maxLinger))
}

// Linger pauses a live task after Sent, for up to a quarter of a second, so that its next frame has more messages.
// It returns early if ctx ends.
func (t *Task) Linger(ctx context.Context) {
	l := &t.linger
	if l.next == 0 {
		return
	}

	began := time.Now()
	t.queue.lingering.Add(1)
	wait.Sleep(ctx, l.next)
	t.queue.lingering.Add(-1)

	// Its place from before the pause would now be ahead of the quiet subscriptions.
	t.queue.mu.Lock()
	t.queue.order.moveBack(t, l.messages)
	t.queue.mu.Unlock()

	// Waking up late is waiting for a processor, too.
	l.waited += max(time.Since(began)-l.next-timerResolution, 0)
}
