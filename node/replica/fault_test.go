package replica

import (
	"errors"
	"strings"
	"testing"
	"time"

	"chorale/internal/message"
	"chorale/node/status"
	"chorale/node/watchdog"
)

// fill publishes about this many bytes through the node.
func (n *testNode) fill(bytes int) (err error) {
	for ; bytes > 0 && err == nil; bytes -= 1000 {
		_, err = n.publish(batchOf(message.ProducerID{}, 0, "a/b", strings.Repeat("x", 1000)))
	}
	return err
}

// TestDiskFails checks that a leader stops if its disk fails, and that the others continue.
func TestDiskFails(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		leader := c.leader()
		if err := leader.files.Fault(`on sync "*" fail EIO`); err != nil {
			t.Fatal(err)
		}
		_ = leader.fill(100 << 10)
		err := <-leader.ended
		if err == nil || !strings.Contains(err.Error(), "input/output error") {
			t.Fatalf("Run returned %v", err)
		}
		if why := leader.replica.Readiness().Text; !strings.Contains(why, "input/output error") {
			t.Errorf("not ready because %q", why)
		}
		if _, err := leader.publish(batchOf(message.ProducerID{}, 0, "a", "x")); !errors.Is(err, ErrUnavailable) {
			t.Errorf("publishing to a stopped node: got %v", err)
		}
		leader.isolate()
		leader.replica = nil
		c.leader().mustPublish("a", "y")
		c.sameEverywhere()
	})
}

// TestDiskHangs checks that a leader stops in time if its disk hangs, and that its publishers get an answer.
func TestDiskHangs(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		leader := c.leader()
		if err := leader.files.Fault(`on sync "*" stall`); err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		filled := make(chan error, 1)
		go func() { filled <- leader.fill(1 << 20) }()
		leader.reports(status.KindNotReady, "waits for its disk")
		err := <-leader.ended
		if !errors.Is(err, errHung) || !strings.Contains(err.Error(), "disk hangs") {
			t.Errorf("Run returned %v", err)
		}
		if d := time.Since(start); d > watchdog.Deadline+watchdog.Deadline/10+defaultStopWait+time.Second {
			t.Errorf("it took %v", d)
		}
		if err := <-filled; !errors.Is(err, ErrUnknown) {
			t.Errorf("the batch in flight: got %v", err)
		}
		leader.isolate()
		leader.replica = nil
		c.leader().mustPublish("a", "y")
		leader.files.ClearFaults()
		pass(time.Minute) // the calls that hung return
		c.sameEverywhere()
	})
}

// TestReadsHang checks that a leader stops if its reads of data files hang, although its writes work.
func TestReadsHang(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		leader := c.leader()
		if err := leader.fill(2 << 20); err != nil { // more than the tip holds
			t.Fatal(err)
		}
		if err := leader.files.Fault(`on read "*" stall`); err != nil {
			t.Fatal(err)
		}
		go leader.tryRead()

		leader.reports(status.KindNotReady, "waits for its disk .reading")
		if err := <-leader.ended; err == nil || !strings.Contains(err.Error(), "disk hangs: reading") {
			t.Errorf("Run returned %v", err)
		}
		leader.isolate()
		leader.replica = nil
		c.leader().mustPublish("a", "y")
		leader.files.ClearFaults()
		pass(time.Minute) // the calls that hung return
		c.sameEverywhere()
	})
}

// TestFailedLeaderReleasesPublishes fails a leader whose write to the log hangs. One batch is in that write, and the
// others wait for it.
func TestFailedLeaderReleasesPublishes(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		c.untilWell()
		leader := c.leader()
		synced := make(chan error)
		defer close(synced)
		leader.nextSync.Store(&synced)

		const batches = 4
		results := make(chan error, batches)
		for range batches {
			go func() { results <- leader.fill(1) }()
			pass(10 * syncTime)
		}

		leader.replica.Fail(errors.New("the disk hangs"))
		pass(time.Millisecond)
		if len(results) != batches {
			t.Errorf("%d of %d batches have a result", len(results), batches)
		}
		for range len(results) {
			if err := <-results; !errors.Is(err, ErrUnknown) && !errors.Is(err, ErrUnavailable) {
				t.Errorf("got %v, want an error after which the publisher retries", err)
			}
		}
	})
}

// TestReadiness checks what a follower says when it is cut off, and when it starts.
func TestReadiness(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		follower := c.follower()
		follower.isolate()
		pass(contactWait + time.Second)
		if why := follower.replica.Readiness(); why.Reason != status.NoLeader ||
			!strings.HasPrefix(why.Text, "no contact with a leader") {
			t.Errorf("without contact: got %+v", why)
		}
		follower.connect()
		c.until("it is ready again", func() bool { return follower.replica.Readiness().Ready() })
		if err := follower.stop(); err != nil {
			t.Fatal(err)
		}
		c.leader().mustPublish("a", "x")
		follower.start()
		// What it says first depends on how far its loops are, never that it is ready.
		if why := follower.replica.Readiness().Text; why == "" {
			t.Error("a node is ready right after its start")
		}
		c.until("it has caught up", func() bool { return follower.replica.Readiness().Ready() })
		if end := follower.replica.State().End(); end != 1 {
			t.Errorf("ready with %d messages of 1", end)
		}
		st := follower.replica.Status()
		if st.Role != status.RoleFollower || st.Leader != c.leader().id || len(c.leader().replica.Raft().Servers()) != 3 ||
			st.View.LastSeq != 1 || st.Topics != 1 {
			t.Errorf("%+v", st)
		}
	})
}

// TestFail checks that a leader that fails doesn't hand over, and that the others elect a new one before it has
// stopped.
func TestFail(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		leader, failure := c.leader(), errors.New("the log hangs")
		leader.replica.Fail(failure)
		leader.cancel()
		if err := <-leader.ended; !errors.Is(err, failure) {
			t.Errorf("Run returned %v", err)
		}
		leader.isolate()
		leader.replica = nil
		c.leader().mustPublish("a", "x")
	})
}

// TestLeaderStepsDown checks that a leader steps down if its heartbeats arrive but its entries don't. It must
// not disturb the next leader.
func TestLeaderStepsDown(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		old := c.leader()
		old.mustPublish("a", "small")
		defer old.narrows()()
		large := batchOf(message.ProducerID{}, 0, "a", strings.Repeat("x", 2000))
		start := time.Now()
		if _, err := old.publish(large); !errors.Is(err, ErrUnknown) {
			t.Errorf("a message that reaches no other node: got %v", err)
		}
		if d := time.Since(start); d > stepDownAfter+5*time.Second {
			t.Errorf("the leader stepped down after %v", d)
		}
		c.until("another node leads", func() bool { return c.leader() != old })
		leader := c.leader()
		for range 3 {
			if _, err := leader.publish(large); err != nil {
				t.Error(err)
			}
			c.pass(stepDownAfter)
		}
		if now := c.leader(); now != leader {
			t.Errorf("leader %s stepped down, although it makes progress", leader.id)
		}
		c.sameEverywhere()
	})
}

// TestStopWait checks that a node waits as long as it was told to for a write that hangs during the shutdown.
func TestStopWait(t *testing.T) {
	inBubble(t, 1, func(s *Settings) { s.StopWait = time.Minute }, func(c *cluster) {
		n, sync := c.leader(), make(chan error)
		n.nextSync.Store(&sync)
		go n.publish(batchOf(message.ProducerID{}, 0, "a", "x"))
		pass(time.Millisecond)
		time.AfterFunc(2*defaultStopWait, func() { close(sync) })
		if err := n.stop(); err != nil {
			t.Error(err)
		}
		pass(time.Minute)
	})
}
