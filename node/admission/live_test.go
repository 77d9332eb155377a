package admission

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// frameTime is how long a live frame uses a processor.
const frameTime = timeSlice / 10

// sendFrame waits for a permit, and sends a frame with some messages. It returns false when the test has ended.
func (m *machine) sendFrame(task *Task, messages int) bool {
	if task.Acquire(m.ctx) != nil {
		return false
	}

	m.busy.Add(1)
	time.Sleep(frameTime + 1) // never together with a tick
	m.busy.Add(-1)
	task.Sent(messages)
	return true
}

// addBusySubscribers starts live tasks that always have messages. It returns the number of frames of each.
func (m *machine) addBusySubscribers(n int) []atomic.Int64 {
	frames := make([]atomic.Int64, n)
	for i := range frames {
		task := m.NewLiveTask(1)
		m.tasks.Go(func() {
			for m.sendFrame(task, busyMessages+i) {
				frames[i].Add(1)
			}
		})
	}

	synctest.Wait()
	m.pass(n / 4) // two rounds
	return frames
}

func TestLiveDeliverySharesTheTime(t *testing.T) {
	onMachine(t, 1, func(m *machine) {
		frames := m.addBusySubscribers(100)
		recovery := m.add(Recovery, 1, endless)
		m.pass(1200)

		if got := recovery.worked.Load(); got < 750 {
			m.t.Errorf("the recovery got %d of 1,200 slices, want about two thirds", got)
		}
		for i := range frames {
			if got := frames[i].Load(); got < 25 {
				m.t.Errorf("subscriber %d got %d frames, but its share has time for 40", i, got)
			}
		}
	})
}

func TestQuietSubscriberPassesBusyOnes(t *testing.T) {
	onMachine(t, 1, func(m *machine) {
		const busy = 1000
		m.addBusySubscribers(busy)

		quiet := m.NewLiveTask(1)
		for range 20 {
			time.Sleep(busy * frameTime / 3) // three messages per round of the others

			began := time.Now()
			m.sendFrame(quiet, 1)
			if took := time.Since(began); took > timeSlice {
				m.t.Fatalf("a quiet subscriber's frame took %v", took)
			}
		}
	})
}

func TestLateEndsByItself(t *testing.T) {
	onMachine(t, 1, func(m *machine) {
		before := m.Late()
		m.ReportLate()
		during := m.Late()
		time.Sleep(lateShown)

		if after := m.Late(); before || !during || after {
			m.t.Errorf("late is %v before the report, %v after it, and %v in the end", before, during, after)
		}
	})
}

func TestLinger(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		what             string
		messages, others int
		wait, want       time.Duration
	}{
		{"an idle node", 10, 1000, 0, 0},
		{"a quiet subscription", 1, 1000, 5 * ms, 0},
		{"a few subscribers", 60, 3, 5 * ms, 0},
		{"a crowd", 10, 1000, 5 * ms, 35 * ms},
		{"a crowd with more messages", 100, 1000, 5 * ms, 150 * ms},
		{"an overloaded node", 60, 1000, time.Second, maxLinger},
	} {
		l := linger{average: maxLinger} // the node was busy before
		for range 100 {
			l.waited = c.wait
			l.update(c.messages, c.others, 0)
		}
		if got := l.next.Round(ms); got != c.want {
			t.Errorf("%s: a pause of %v, want %v", c.what, got, c.want)
		}
	}
}

// addRecovered lets some tasks begin a slow start, and send two frames each. It returns the last one.
func (m *machine) addRecovered(tasks, messages int) (task *Task) {
	for range tasks {
		task = m.NewLiveTask(1)
		task.SlowStart()
		task.Sent(messages)
		task.Sent(messages)
	}
	return task
}

func TestSlowStartGrowsWithTheCrowd(t *testing.T) {
	const ms = time.Millisecond
	onMachine(t, 1, func(m *machine) {
		for crowd, want := range map[int]time.Duration{1: 0, 20: 2 * ms, 40: 63 * ms, 64: maxLinger, 500: maxLinger} {
			m.addRecovered(100, 1) // quiet subscriptions don't count
			if got := m.addRecovered(crowd, busyMessages).linger.average.Round(ms); got != want {
				m.t.Errorf("a crowd of %d pauses for %v, want %v", crowd, got, want)
			}
			time.Sleep(slowStartTime + ms) // nor does an earlier crowd
		}
	})
}

func TestEndedSubscriptionsAreNoCrowd(t *testing.T) {
	onMachine(t, 1, func(m *machine) {
		for range slowStartCrowd {
			m.addRecovered(1, busyMessages).EndSlowStart()
		}
		if pause := m.addRecovered(1, busyMessages).linger.average; pause != 0 {
			m.t.Errorf("the only subscription pauses for %v", pause)
		}
	})
}

func TestSlowStartEnds(t *testing.T) {
	onMachine(t, 1, func(m *machine) {
		task := m.addRecovered(slowStartCrowd, busyMessages)
		m.lingering.Store(1000)
		pauseInACrowd := func() time.Duration {
			for range 100 {
				task.Sent(busyMessages)
			}
			return task.linger.next
		}

		first := pauseInACrowd()
		time.Sleep(slowStartTime)
		if later := pauseInACrowd(); first != maxLinger || later != 0 {
			m.t.Errorf("the pauses are %v at first, and %v later", first, later)
		}
	})
}

// neverIdle stands for processors that publishers keep busy. Only the runtime's periodic poll ends a wait.
type neverIdle struct{}

func (neverIdle) DiskBusy() bool { return false }
func (neverIdle) Idle() int      { return 0 }
func (neverIdle) AwaitIdle()     { time.Sleep(20 * time.Millisecond) }

func TestPublishersDontStarveLiveDelivery(t *testing.T) {
	onMachine(t, 1, func(m *machine) {
		m.processors = neverIdle{}
		frames := m.addBusySubscribers(100)
		time.Sleep(time.Second)

		if got := frames[99].Load(); got < 8 {
			m.t.Errorf("a subscriber got %d frames in a second", got)
		}
	})
}
