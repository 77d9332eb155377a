package admission

import (
	"container/heap"
	"container/list"
	"sync/atomic"
	"time"

	"chorale/internal/access"
)

// This file chooses the task that gets the next permit: first a class, then a tenant, then a level, then a task.

// maxPassed is how many permits in a row can go to other classes while a class waits. Live has its own rule.
var maxPassed = [Classes]int{Recovery: 4, Compute: 8, Background: 8}

// levelEnds sorts tasks by the number of permits that they have used, as in a multilevel feedback queue (Corbató,
// Merwin-Daggett and Daley, "An experimental time-sharing system", 1962).
//
// Nobody knows in advance how long a read is. In the order of arrival, a read of five messages would wait for minutes
// behind a reader of everything. If all took turns, each of 1,000 reads of 3 ms would finish only after about 3 s. So
// the levels take turns, and each serves its tasks in the order of arrival. The short read then has the first level to
// itself, and half of the crowd is done after 1.5 s. Likewise, a read of 10 ms waits for only the first 32 ms of each
// read of 200 ms.
var levelEnds = [...]int{8, 64, 512}

const (
	lastLevel = len(levelEnds)
	// A task in the last level may never end. So it goes to the back after each turnPermits.
	turnPermits = 16
	// The last level has a turn only in one of lastLevelRounds. Its clients have work to do, while the others have none.
	lastLevelRounds = 4
)

// headStartBytes is how much a task delivers before it goes straight to the last level.
//
// Permits alone are too coarse for a crowd of large readers. The second level serves each for 32 ms, in which it sends
// 10 MB, or half a minute of work for its client. The last of 400 clients would wait 17 s for its first message. But a
// client that has got 512 KiB is busy for a while, and probably isn't about to finish.
const headStartBytes = 512 << 10

// rank is the part of a Task that determines its place.
type rank struct {
	class  Class
	tenant access.ID

	permits   int    // granted so far
	delivered int    // bytes; see Task.Delivered
	level     int    // changes only between steps
	arrival   uint64 // its number in order.arrivals; for Live, see Task.Sent
	turnEnd   int    // in the last level, the value of permits at which the task goes to the back
	midStep   bool   // it holds the buffers of a half-done step, so it goes first in its level; see Task.Yield

	index int // in its taskHeap, while the task waits
}

// order holds the waiting tasks. Each operation takes O(log n) for n tasks. The zero value is empty.
type order struct {
	classes  [Classes]classQueue
	waiting  int
	arrivals atomic.Uint64
	frames   uint64 // counts the calls of Task.Sent
	diskBusy bool   // at the last grant
}

// readyIn returns how many tasks of a class wait only for a processor.
func (o *order) readyIn(c Class) int {
	if o.diskBusy && c.readsFiles() {
		return 0
	}
	return o.classes[c].waiting
}

// ready is like readyIn, for all classes.
func (o *order) ready() (n int) {
	for c := range Classes {
		n += o.readyIn(c)
	}
	return n
}

// awaitsDisk reports whether only the disk holds tasks back.
func (o *order) awaitsDisk() bool { return o.diskBusy && o.ready() == 0 }

type classQueue struct {
	tenants map[access.ID]*tenantQueue // those that have waiting tasks
	turns   list.List                  // of the same *tenantQueue, the next one first
	waiting int
	passed  int // see maxPassed
}

type tenantQueue struct {
	levels  [lastLevel + 1]taskHeap
	next    int // the level whose turn it is
	rounds  int // in which the levels have taken their turns
	waiting int
	turn    *list.Element // in classQueue.turns
}

// update sets the rank of a task that asks for a permit.
func (o *order) update(t *Task, midStep bool) {
	t.midStep = midStep
	hasHeadStart := t.delivered >= headStartBytes
	for !midStep && t.level < lastLevel && (hasHeadStart || t.permits >= levelEnds[t.level]) {
		t.level++
	}

	turnIsOver := !midStep && t.level == lastLevel && t.permits >= t.turnEnd
	if turnIsOver {
		t.arrival = o.arrivals.Add(1)
		t.turnEnd = t.permits + turnPermits
	}
}

func (o *order) push(t *Task) {
	class := &o.classes[t.class]
	if class.tenants == nil {
		class.tenants = map[access.ID]*tenantQueue{}
	}
	tenant := class.tenants[t.tenant]
	if tenant == nil {
		tenant = new(tenantQueue)
		tenant.turn = class.turns.PushBack(tenant)
		class.tenants[t.tenant] = tenant
	}

	heap.Push(&tenant.levels[t.level], t)
	tenant.waiting++
	class.waiting++
	o.waiting++
}

func (o *order) remove(t *Task) {
	class := &o.classes[t.class]
	tenant := class.tenants[t.tenant]

	heap.Remove(&tenant.levels[t.level], t.index)
	tenant.waiting--
	class.waiting--
	o.waiting--

	if tenant.waiting == 0 {
		class.turns.Remove(tenant.turn)
		delete(class.tenants, t.tenant)
	}
}

// pop removes and returns the next task of a class. At least one must be waiting.
func (o *order) pop(c *classQueue) *Task {
	t := c.nextTenant().nextLevel()[0]
	o.remove(t)
	return t
}

// nextClass returns Live if it has its turn. Otherwise it returns the highest other class that waits, unless a lower
// one has been passed over too often.
func (o *order) nextClass(now time.Time) (chosen *classQueue) {
	if o.liveGoesFirst(now) {
		return &o.classes[Live]
	}

	for c := Start; c < Classes; c++ {
		class := &o.classes[c]
		if o.readyIn(c) == 0 {
			continue
		}
		if chosen == nil || class.passed >= maxPassed[c] {
			chosen = class
		}
		class.passed++
	}
	chosen.passed = 0
	return chosen
}

func (c *classQueue) nextTenant() *tenantQueue {
	first := c.turns.Front()
	c.turns.MoveToBack(first)
	return first.Value.(*tenantQueue)
}

// nextLevel returns the level whose turn it is. At least one task must be waiting.
func (t *tenantQueue) nextLevel() taskHeap {
	for {
		number := t.next
		t.next = (t.next + 1) % len(t.levels)
		if number == lastLevel {
			t.rounds++
		}

		skipsRound := number == lastLevel && t.rounds%lastLevelRounds != 0
		if level := t.levels[number]; len(level) > 0 && !skipsRound {
			return level
		}
	}
}

// taskHeap implements heap.Interface for the tasks of one level.
type taskHeap []*Task

func (h taskHeap) Len() int { return len(h) }

func (h taskHeap) Less(i, j int) bool {
	if h[i].midStep != h[j].midStep {
		return h[i].midStep
	}
	return h[i].arrival < h[j].arrival
}

func (h taskHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index, h[j].index = i, j
}

func (h *taskHeap) Push(x any) {
	t := x.(*Task)
	t.index = len(*h)
	*h = append(*h, t)
}

func (h *taskHeap) Pop() any {
	last := len(*h) - 1
	t := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	return t
}
