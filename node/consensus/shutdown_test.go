package consensus

import (
	"errors"
	"reflect"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/must"
	"chorale/node/status/failure"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// TestShutdownEndsCalls stops a leader whose calls hang until they time out or the transport is closed.
func TestShutdownEndsCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := startNodes(t, 3, withFaultyTransport)[0]
		leader.intercept(func(raft.ServerID, *raft.AppendEntriesRequest, func() error) error {
			awaitFor(leader.transport.closed, 30*time.Second)
			return syscall.ETIMEDOUT
		})
		time.Sleep(DefaultConfig().HeartbeatTimeout / 2)

		start := time.Now()
		leader.stop()
		if took := time.Since(start); took > 0 {
			t.Errorf("the shutdown has waited for %v", took)
		}
	})
}

// TestShutdownAnswersChanges stops a leader while a committed change of the configuration waits for the state machine.
// Raft alone chooses at random whether it still answers, so the test has several rounds.
func TestShutdownAnswersChanges(t *testing.T) {
	for range 20 {
		synctest.Test(t, func(t *testing.T) {
			n := startNodes(t, 1)[0]
			n.slowDown(changeWait / 2)
			n.running().Apply(nil, 0) // bypass the committer, or Drain would wait for this entry
			synctest.Wait()

			result := make(chan error, 1)
			go func() { result <- n.AddNonvoter(t.Context(), "new", "new") }()
			synctest.Wait()

			n.stop()
			synctest.Wait()
			if len(result) == 0 {
				t.Fatal("the change has no answer")
			}
			n.must(<-result)
		})
	}
}

// TestShutdownAnswersProposals gives Raft entries after it has stopped. It buffers some, and never answers them.
func TestShutdownAnswersProposals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNodes(t, 1)[0]
		must.OK(t, n.running().Shutdown().Error())
		lost := n.running().Barrier(0)
		for tries := 0; !reflect.Indirect(reflect.ValueOf(lost)).FieldByName("errCh").IsValid(); tries++ {
			if tries == 100 {
				t.Fatal("Raft refuses each entry at once, or its futures have no field errCh")
			}
			lost = n.running().Barrier(0)
		}

		var got error
		done := func(_ []raftfsm.Outcome, _ raftfsm.Result, err error) { got = err }
		n.committer.flying <- flight{future: lost, proposals: []proposal{{done: done}}}

		n.stop()
		if !errors.Is(got, failure.ErrUnknown) {
			t.Errorf("got %v, want %v", got, failure.ErrUnknown)
		}
	})
}
