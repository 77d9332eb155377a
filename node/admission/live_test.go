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
