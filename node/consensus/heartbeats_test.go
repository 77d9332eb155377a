package consensus

import (
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// shortcutTransport lets a test call the handler of heartbeats, as a network transport does.
type shortcutTransport struct {
	*raft.InmemTransport
	handle func(raft.RPC)
}

func (t *shortcutTransport) SetHeartbeatHandler(handle func(raft.RPC)) { t.handle = handle }

// slowTerms is a stable store that takes longer to store lower terms. It records the terms in the order in
// which they are stored.
type slowTerms struct {
	*raft.InmemStore
	stored chan uint64
}

func (s slowTerms) SetUint64(key []byte, term uint64) error {
	time.Sleep(time.Second / time.Duration(1+term))
	s.stored <- term
	return s.InmemStore.SetUint64(key, term)
}

// lateInbox delays each heartbeat after the inbox has chosen the shortcut, as a pause of the process does.
type lateInbox struct {
	inbox
	delay time.Duration
}

func (in lateInbox) SetHeartbeatHandler(shortcut func(raft.RPC)) {
	in.inbox.SetHeartbeatHandler(func(call raft.RPC) {
		time.Sleep(in.delay)
		shortcut(call)
	})
}

// TestTermNeverFalls sends a heartbeat of term 3 while a heartbeat of a lower term is being handled.
func TestTermNeverFalls(t *testing.T) {
	for name, c := range map[string]struct {
		term  uint64 // of the first heartbeat; the node is in term 1
		delay time.Duration
	}{
		"both terms are new":                     {2, 0},
		"the node becomes a candidate meanwhile": {1, time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { raceHeartbeats(t, c.term, c.delay) })
		})
	}
}

func raceHeartbeats(t *testing.T, first uint64, delay time.Duration) {
	config := raft.DefaultConfig()
	logs := raft.NewInmemStore()
	snapshots := raft.NewInmemSnapshotStore()
	config.LocalID, config.LogOutput = "follower", io.Discard
	_, inner := raft.NewInmemTransport("follower")
	servers := []raft.Server{{ID: "follower", Address: "follower"}, {ID: "leader", Address: "leader"}}
	if err := raft.BootstrapCluster(config, logs, logs, snapshots, inner,
		raft.Configuration{Servers: servers}); err != nil {
		t.Fatal(err)
	}

	// Start a follower that is slow to store its term.
	network := &shortcutTransport{InmemTransport: inner}
	stable := slowTerms{logs, make(chan uint64, 10)}
	var follower *raft.Raft
	in := newInbox(newRaftTransport(network), stable, func() *raft.Raft { return follower })
	follower, err := raft.NewRaft(config, new(noState), logs, in.terms, snapshots, lateInbox{in, delay})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { follower.Shutdown().Error() }()

	answers := make(chan raft.RPCResponse, 2)
	send := func(term uint64) {
		header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("leader"), Addr: []byte("leader")}
		go network.handle(raft.RPC{Command: &raft.AppendEntriesRequest{RPCHeader: header, Term: term}, RespChan: answers})
	}

	// Send a second heartbeat without waiting for the answer to the first.
	send(first)
	time.Sleep(delay + time.Millisecond)
	send(3)
	<-answers
	<-answers

	// The stored term must never go back.
	terms := []uint64{<-stable.stored, <-stable.stored, <-stable.stored}
	if !slices.IsSorted(terms) || follower.CurrentTerm() != 3 {
		t.Errorf("stored the terms %v, and ended in term %d", terms, follower.CurrentTerm())
	}
}

// TestCommitOnlyVerified sends a follower entries that it has, with a commit index beyond them. The follower's next
// entry is from a former leader, and must not be committed.
func TestCommitOnlyVerified(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		config, logs := raft.DefaultConfig(), raft.NewInmemStore()
		config.LocalID, config.LogOutput = "follower", io.Discard
		_, own := raft.NewInmemTransport("follower")
		_, leader := raft.NewInmemTransport("leader")
		leader.Connect("follower", own)
		in := newInbox(newRaftTransport(own), logs, func() *raft.Raft { return nil })
		follower, err := raft.NewRaft(config, new(noState), logs, in.terms, raft.NewInmemSnapshotStore(), in)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { follower.Shutdown().Error() }()
		header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("leader"), Addr: []byte("leader")}
		entries := []*raft.Log{{Index: 1, Term: 1, Type: raft.LogNoop}, {Index: 2, Term: 1, Type: raft.LogNoop}}
		for _, q := range []raft.AppendEntriesRequest{
			{Term: 1, Entries: entries}, {Term: 2, Entries: entries[:1], LeaderCommitIndex: 2},
		} {
			q.RPCHeader = header
			if err := leader.AppendEntries("follower", "follower", &q, new(raft.AppendEntriesResponse)); err != nil {
				t.Fatal(err)
			}
		}
		if got := follower.CommitIndex(); got != 1 {
			t.Errorf("the commit index is %d, want 1", got)
		}
	})
}

// TestShortcutNeedsNewestTerm asks for the shortcut while Raft is still storing term 2. Raft reports term 1 until that
// write returns, so only the guard can tell that a heartbeat of term 1 is outdated.
func TestShortcutNeedsNewestTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, network := raft.NewInmemTransport("follower")
		stable := slowTerms{raft.NewInmemStore(), make(chan uint64)}
		guard := newInbox(newRaftTransport(network), stable, nil).terms

		go guard.SetUint64([]byte("CurrentTerm"), 2)
		synctest.Wait()

		for term, want := range map[uint64]bool{1: false, 2: true, 3: false} {
			called := false
			if got := guard.during(term, func() { called = true }); got != want || called != want {
				t.Errorf("term %d: got %v, and the shortcut was called: %v; want %v for both", term, got, called, want)
			}
		}
		<-stable.stored
	})
}

// TestLeaderCommit checks the index that a starting node must reach.
func TestLeaderCommit(t *testing.T) {
	_, network := raft.NewInmemTransport("follower")
	in := newInbox(newRaftTransport(network), raft.NewInmemStore(), func() *raft.Raft { return nil })
	in.calls = make(chan raft.RPC, 1)
	for _, step := range []struct {
		what               string
		term, commit, want uint64
	}{
		{"a heartbeat", 1, 0, 0},
		{"a request that may be older than the node", 1, 100, 0},
		{"such a request of the next leader", 2, 200, 0},
		{"the request that follows the answer", 2, 900, 900},
		{"a heartbeat", 2, 0, 900},
		{"a former leader", 1, 100, 900},
		{"the former leader again", 1, 100, 900},
	} {
		in.pass(raft.RPC{Command: &raft.AppendEntriesRequest{Term: step.term, LeaderCommitIndex: step.commit}})
		<-in.calls
		if got := in.leaderCommit.index.Load(); got != step.want {
			t.Errorf("after %s: got %d, want %d", step.what, got, step.want)
		}
	}
}
