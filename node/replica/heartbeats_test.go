package replica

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

// slowTerms is a stable store that takes longer to store lower terms. It records the terms in the order in which they are stored.
type slowTerms struct {
	*raft.InmemStore
	stored chan uint64
}

func (s slowTerms) SetUint64(key []byte, term uint64) error {
	time.Sleep(time.Second / time.Duration(1+term))
	s.stored <- term
	return s.InmemStore.SetUint64(key, term)
}

// TestTermNeverFalls sends the heartbeats of two leaders at the same time.
func TestTermNeverFalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		config, logs := raft.DefaultConfig(), raft.NewInmemStore()
		config.LocalID, config.LogOutput = "follower", io.Discard
		_, inner := raft.NewInmemTransport("follower")
		network, stable := &shortcutTransport{InmemTransport: inner}, slowTerms{logs, make(chan uint64, 10)}
		var follower *raft.Raft
		in := newInbox(newRaftTransport(network), func() *raft.Raft { return follower })
		follower, err := raft.NewRaft(config, noState{}, logs, stable, raft.NewInmemSnapshotStore(), in)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { follower.Shutdown().Error() }()
		answers := make(chan raft.RPCResponse, 2)
		for _, term := range []uint64{2, 3} {
			header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("leader"), Addr: []byte("leader")}
			go network.handle(raft.RPC{Command: &raft.AppendEntriesRequest{RPCHeader: header, Term: term}, RespChan: answers})
			synctest.Wait()
		}
		<-answers
		<-answers
		terms := []uint64{<-stable.stored, <-stable.stored, <-stable.stored}
		if !slices.IsSorted(terms) || follower.CurrentTerm() != 3 {
			t.Errorf("stored the terms %v, and ended in term %d", terms, follower.CurrentTerm())
		}
	})
}
