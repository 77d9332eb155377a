package consensus

import (
	"io"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/must"

	"github.com/hashicorp/raft"
)

// TestUnreadAnswers sends entries through a pipeline whose answers Raft no longer reads. That must fail instead of
// hanging, either by itself after a refusal, or when the transport is closed.
func TestUnreadAnswers(t *testing.T) {
	for name, c := range map[string]struct {
		answer raft.AppendEntriesResponse
		closes bool
	}{
		"newer term": {answer: raft.AppendEntriesResponse{Term: 2, Success: true}},
		"refusal":    {answer: raft.AppendEntriesResponse{Term: 1}},
		"shutdown":   {answer: raft.AppendEntriesResponse{Term: 1, Success: true}, closes: true},
	} {
		t.Run(name, func(t *testing.T) {
			transport, p := tcpPipeline(t, c.answer)
			failed := make(chan struct{})
			go func() {
				defer close(failed)
				for err := error(nil); err == nil; {
					_, err = p.AppendEntries(&raft.AppendEntriesRequest{Term: 1}, new(raft.AppendEntriesResponse))
				}
			}()

			<-p.Consumer() // Raft reads the refusal, and no more
			if c.closes {
				must.OK(t, transport.Close())
			}
			select {
			case <-failed:
			case <-time.After(20 * time.Second):
				t.Fatal("sending entries hangs")
			}
		})
	}
}

// tcpPipeline returns a transport, and its pipeline to a follower that always gives the same answer.
func tcpPipeline(t *testing.T, answer raft.AppendEntriesResponse) (*raftTransport, raft.AppendPipeline) {
	listen := func() *raft.NetworkTransport {
		n, err := raft.NewTCPTransport("127.0.0.1:0", nil, 1, time.Minute, io.Discard)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = n.Close() })
		return n
	}
	leader, follower := listen(), listen()
	go func() {
		for {
			select {
			case q := <-follower.Consumer():
				q.Respond(&answer, nil)
			case <-t.Context().Done():
				return
			}
		}
	}()
	voice := newRaftTransport(leader)
	p, err := voice.AppendEntriesPipeline("follower", follower.LocalAddr())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = p.Close() })
	return voice, p
}

// TestCommitBeforeEntries checks that a follower learns of a commit before it has to sync the next entry.
func TestCommitBeforeEntries(t *testing.T) {
	transport, p := tcpPipeline(t, raft.AppendEntriesResponse{Term: 1, Success: true})
	if _, err := p.AppendEntries(&raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 1, PrevLogTerm: 1},
		new(raft.AppendEntriesResponse)); err != nil {
		t.Fatal(err)
	}
	<-p.Consumer()
	next := &logWrite{[]*raft.Log{{Term: 1, Index: 2}}, make(chan struct{})}
	close(next.stored)
	transport.newest.Store(next)
	transport.commit(position{index: 1, term: 1})
	for entries := range 2 {
		if q := (<-p.Consumer()).Request(); q.LeaderCommitIndex != 1 || len(q.Entries) != entries {
			t.Fatalf("a request has commit index %d and %d entries, want 1 and %d", q.LeaderCommitIndex, len(q.Entries), entries)
		}
	}
}

// fullLog is a log whose writes fail after they have called stall.
type fullLog struct {
	raft.LogStore
	stall func()
}

func (l fullLog) StoreLogs([]*raft.Log) error {
	l.stall()
	return syscall.ENOSPC
}

// TestPipelineDuringFailedWrite sends Raft's periodic requests while the leader's write stalls and then fails. None may
// block, because Raft could then never stop its heartbeats.
func TestPipelineDuringFailedWrite(t *testing.T) {
	transport, p := tcpPipeline(t, raft.AppendEntriesResponse{Term: 1, Success: true})
	send := func(previous uint64) error {
		_, err := p.AppendEntries(&raft.AppendEntriesRequest{Term: 1, PrevLogEntry: previous},
			new(raft.AppendEntriesResponse))
		return err
	}
	stall := func() {
		for range 10 {
			if err := send(1); err != nil {
				t.Error(err)
			}
			p.(*pipeline).sendAhead()
		}
	}
	if err := (announcingLog{fullLog{stall: stall}, transport}).StoreLogs([]*raft.Log{{Term: 1, Index: 2}}); err == nil {
		t.Error("the write succeeded")
	}
	if err := send(2); err == nil {
		t.Error("the pipeline is still open")
	}
}

// TestPublishTakesOneSync checks that the leader and its followers sync at the same time.
func TestPublishTakesOneSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := startNodes(t, 3, withSlowLog)[0]
		for range 3 {
			start := time.Now()
			leader.publish(1)
			if took := time.Since(start); took != syncTime {
				t.Errorf("a publish takes %v of virtual time, want %v", took, syncTime)
			}
		}
	})
}

// TestFollowersApplyAtOnce checks that followers need neither a timer nor the next entry to learn of a commit.
func TestFollowersApplyAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 3, withSlowLog)
		nodes[0].publish(1)
		synctest.Wait()

		for _, follower := range nodes[1:] {
			if got, want := follower.state.index.Load(), nodes[0].state.index.Load(); got != want {
				t.Errorf("a follower has applied entry %d, want %d", got, want)
			}
		}
	})
}

// TestAnswerWaitsForLeadersWrite lets a follower store an entry while the leader is still writing it. Raft must get the
// follower's answer only after that write, and never if the write fails.
func TestAnswerWaitsForLeadersWrite(t *testing.T) {
	for name, c := range map[string]struct {
		log     raft.LogStore
		answers int
	}{
		"the write succeeds": {raft.NewInmemStore(), 1},
		"the write fails":    {fullLog{stall: func() {}}, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			nodes := newNodes(t, 2)
			leader, follower := nodes[0], nodes[1]
			follower.start()

			p, err := leader.transport.AppendEntriesPipeline(follower.id, follower.address)
			leader.must(err)
			defer p.Close()
			first := &raft.AppendEntriesRequest{RPCHeader: leader.header(), Term: 1}
			_, err = p.AppendEntries(first, new(raft.AppendEntriesResponse))
			leader.must(err)
			<-p.Consumer()

			go announcingLog{slowLog{c.log}, leader.transport}.StoreLogs([]*raft.Log{{Index: 1, Term: 1}})
			synctest.Wait()
			if !follower.HasLog() {
				t.Errorf("%s: the follower doesn't get the entry during the write", name)
			}
			if len(p.Consumer()) > 0 {
				t.Errorf("%s: Raft gets the answer during the write", name)
			}

			time.Sleep(2 * syncTime)
			if got := len(p.Consumer()); got != c.answers {
				t.Errorf("%s: Raft gets %d answers, want %d", name, got, c.answers)
			}
		})
	}
}
