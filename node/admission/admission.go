// Package admission decides which work gets a node's processors when there is more than they can do.
//
// Go's scheduler has no priorities. If 5,000 recoveries are ready to run, a heartbeat of Raft waits behind all of them,
// and the leader is deposed. So work that can wait asks a Queue for a permit, and the queue grants one only when a
// processor has nothing else to do. Raft and publishing never ask, and therefore go first.
//
// A permit is the right to run for one time slice. It expires by itself and is never released. A task that blocks on a
// disk, an object store or a slow client leaves its processor idle, and the queue then admits the next task.
//
// For example, take two processors and 5,000 recoveries that need 3 ms each. Without the queue, a heartbeat can have
// 7.5 s of work ahead of it. With the queue, about two recoveries run and the others sleep. The heartbeat then waits
// only for the end of a time slice, which is 0.5 ms.
//
// A slow disk leaves the processors idle, too. If all 5,000 then started, each would block a thread, and each read
// would wait for seconds behind the others, while its client hears nothing. So the classes that read files get no
// permit while the disk is busy. They wait in this queue instead, where they keep their order and can send keep-alives.
//
// The model is the admission control of CockroachDB (Sumeer Bhola, "Admission Control", in its technical notes).
// DESIGN.md has the differences.
package admission

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/access"
)

// timeSlice is how long a permit lasts. It is also about the longest that a publish waits for a processor at each of
// its steps, while recoveries keep all of them busy.
const timeSlice = 500 * time.Microsecond

const (
	// diskPoll is how often the queue looks whether the disk is still busy, while all its tasks wait for that.
	diskPoll = time.Millisecond
	// After each diskPatience, the queue grants some permits anyway. The blocked goroutines may wait for another device,
	// such as a network file system that hangs.
	diskPatience = 100 * time.Millisecond
)

// Class is a kind of work. Classes are listed by priority, highest first, but none starves.
type Class int

const (
	// Live is sending a frame to a subscriber that has caught up. See live.go for its share.
	Live Class = iota
	// Start is accepting a connection or opening a subscription. It goes early because it is short, and because a client
	// hears nothing from its node until then.
	Start
	// Recovery is reading old messages.
	Recovery
	// Compute is testing the predicate of a search, or going through all topics.
	Compute
	// Background is work such as a compaction, for which no application waits.
	Background

	// Classes is the number of classes.
	Classes
)

// readsFiles reports whether the class waits while the disk is busy.
func (c Class) readsFiles() bool { return c == Recovery || c == Background }

// String returns the name of the class in metrics.
func (c Class) String() string {
	return [Classes]string{"live", "start", "recovery", "compute", "background"}[c]
}

// Queue holds the tasks that wait for a permit. It is safe for concurrent use.
type Queue struct {
	processors Processors
	lingering  atomic.Int64 // tasks in Linger
	recovered  atomic.Int64 // busy live tasks that have recently begun a slow start

	mu          sync.Mutex
	order       order
	dispatching bool // a goroutine runs dispatch; always true while a task waits
	waited      [Classes]time.Duration
	burst       int       // live frames that have gone at once since a processor was last idle; see liveBurst
	lastLate    time.Time // see ReportLate
}

// NewQueue returns an empty queue for the processors.
func NewQueue(p Processors) *Queue { return &Queue{processors: p} }

// Stats returns how many tasks of a class are waiting, and the sum of the waits that have ended.
func (q *Queue) Stats(c Class) (waiting int, waited time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.order.classes[c].waiting, q.waited[c]
}

// Task is a piece of work that needs any number of permits, such as one recovery. It holds no resources. Only one
// goroutine may use it at a time.
type Task struct {
	queue     *Queue
	expires   time.Time      // of the last permit
	nextYield time.Time      // see yieldToProcesses
	granted   chan time.Time // ends a wait; has the expiry of a permit that was passed on, or zero

	// Only live tasks use these:
	passes bool // the permit stands for an idle processor, so Sent passes it on
	linger linger

	rank // guarded by Queue.mu while the task waits
}

// Listeners is the tenant that accepts connections. It takes turns with the real ones, so a health check doesn't wait
// behind the thousands of subscriptions that a crowd is opening.
const Listeners = ^access.ID(0)

// NewTask returns a task without a permit. Work that is done for no tenant belongs to tenant 0.
func (q *Queue) NewTask(c Class, tenant access.ID) *Task {
	first := rank{class: c, tenant: tenant, arrival: q.order.arrivals.Add(1)}
	return &Task{queue: q, rank: first}
}

// CaughtUp makes the task count as short again, and keeps its time of arrival. So a live subscription that falls behind
// for a moment goes before a crowd that has come after it.
//
// The queue sorts tasks into levels by the permits that they have used, so that short tasks pass long ones (order.go).
func (t *Task) CaughtUp() {
	t.permits = 0
	t.delivered = 0
	t.level = 0
	t.turnEnd = 0
}

// Delivered notes that the task has sent so many bytes to its client. Once the client has enough to work on, the tasks
// that have sent little go first.
func (t *Task) Delivered(bytes int) { t.delivered = min(t.delivered+bytes, headStartBytes) }

// Acquire returns when the task has a permit. Call it before each step of the work, at a point where the task can wait
// for long. It fails only if ctx ends. The task keeps its place even then, so the caller can tell its client that it
// is still waiting, and call Acquire again.
func (t *Task) Acquire(ctx context.Context) error { return t.acquire(ctx, false) }

// SkipEmptyQueue gives the task a permit at once if no other task is waiting, even though no processor is idle. It is
// for work that takes less time than the wait itself would. The caller must limit how many tasks do that at once,
// because they compete with Raft and publishers.
func (t *Task) SkipEmptyQueue() {
	q := t.queue
	q.mu.Lock()
	defer q.mu.Unlock()

	if !q.dispatching {
		t.permits++
		t.expires = time.Now().Add(timeSlice)
	}
}

// Yield is like Acquire, for the middle of a step. Call it several times per millisecond.
//
// In the middle of a step, a task holds buffers and can't talk to its client. So it goes before the tasks that have yet
// to begin a step. Otherwise a crowd would pile up thousands of half-done reads.
func (t *Task) Yield(ctx context.Context) error { return t.acquire(ctx, true) }

func (t *Task) acquire(ctx context.Context, midStep bool) error {
	if err := ctx.Err(); err != nil || time.Until(t.expires) > 0 {
		return err
	}

	t.yieldToProcesses()
	if mustWait := t.queue.request(t, midStep); mustWait {
		return t.queue.await(ctx, t)
	}
	return nil
}

// yieldToProcesses lets other processes go before a long task. The queue can't see them, and Linux would make a proxy
// or another node on this machine wait for milliseconds. A process that never rests would take most of the time, so the
// task then runs for a third of the time that it has yielded.
func (t *Task) yieldToProcesses() {
	isLong := t.permits >= levelEnds[1]
	if began := time.Now(); isLong && began.After(t.nextYield) {
		yieldThread()
		t.nextYield = time.Now().Add(time.Since(began) / 3)
	}
}

// request grants a permit at once if the node has a processor to spare. Otherwise it queues the task.
func (q *Queue) request(t *Task, midStep bool) (mustWait bool) {
	q.mu.Lock()
	defer q.mu.Unlock()

	if q.grantAtOnce(t, midStep) {
		return false
	}

	if t.granted == nil {
		t.granted = make(chan time.Time, 1)
	}
	q.order.push(t)
	if !q.dispatching {
		q.dispatching = true
		go q.dispatch()
	}
	return true
}

// grantAtOnce reports whether the task has got a permit without queueing. The caller holds q.mu.
func (q *Queue) grantAtOnce(t *Task, midStep bool) bool {
	q.order.update(t, midStep)
	if !q.inBurst(t) && !q.hasRoom(t.class) {
		return false
	}
	t.permits++
	t.expires = time.Now().Add(timeSlice)
	return true
}

// hasRoom reports whether a processor is idle, no task waits for it, and the disk allows the class to run. The caller
// holds q.mu.
func (q *Queue) hasRoom(c Class) bool {
	othersWait := q.dispatching && (c.readsFiles() || !q.order.awaitsDisk())
	if othersWait || q.processors.Idle() == 0 {
		return false
	}
	q.burst = 0
	return !c.readsFiles() || !q.processors.DiskBusy()
}

// await waits until a queued task has its permit, or takes it out of the queue when ctx ends.
func (q *Queue) await(ctx context.Context, t *Task) (err error) {
	since := time.Now()
	select {
	case t.expires = <-t.granted:
		if t.expires.IsZero() {
			t.expires = time.Now().Add(timeSlice)
		}
		t.passes = true
	case <-ctx.Done():
		err = ctx.Err()
	}

	q.mu.Lock()
	defer q.mu.Unlock()
	waited := time.Since(since)
	q.waited[t.class] += waited
	t.linger.waited += waited
	if err != nil {
		select {
		case <-t.granted: // the permit came at the same moment
		default:
			q.order.remove(t)
		}
	}
	return err
}

// dispatch grants a permit for each processor that becomes idle, until no task waits.
func (q *Queue) dispatch() {
	diskWasFree := time.Now()
	for {
		began := time.Now()
		q.processors.AwaitIdle()
		q.grantMissedTurns(time.Since(began))

		diskBusy := q.processors.DiskBusy() && time.Since(diskWasFree) < diskPatience
		if !diskBusy {
			diskWasFree = time.Now()
		}

		idle := 1 + q.processors.Idle() // the 1 is the processor on which this goroutine runs
		more, awaitsDisk := q.grant(idle, diskBusy)
		if !more {
			return
		}
		if awaitsDisk {
			time.Sleep(diskPoll)
		}
	}
}

// grant grants up to n permits. It reports whether tasks are still waiting, and whether they all wait for the disk.
func (q *Queue) grant(n int, diskBusy bool) (more, awaitsDisk bool) {
	q.mu.Lock()
	defer q.mu.Unlock()

	q.order.diskBusy = diskBusy
	for ; n > 0 && q.order.ready() > 0; n-- {
		t := q.order.pop(q.order.nextClass(time.Now()))
		t.permits++
		t.granted <- time.Time{}
	}
	q.burst = 0
	q.dispatching = q.order.waiting > 0
	return q.dispatching, q.order.awaitsDisk()
}

// InBackground returns a function that background work calls between its steps, to wait for a permit. Several
// goroutines may share it, and then pause together. Once ctx has ended, it returns at once.
func (q *Queue) InBackground(ctx context.Context) (yield func()) {
	var mu sync.Mutex
	task := q.NewTask(Background, 0)
	return func() {
		mu.Lock()
		defer mu.Unlock()
		_ = task.Acquire(ctx) // the work checks ctx itself
	}
}
