package consensus

import (
	"bytes"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/must"

	"github.com/hashicorp/raft"
)

// meteredTransport notes the bytes of the largest request, also in pipelines.
type meteredTransport struct {
	Transport
	meter *meter
}

type meter struct {
	mu      sync.Mutex
	largest int
}

func (m *meter) note(q *raft.AppendEntriesRequest) {
	total := 0
	for _, e := range q.Entries {
		total += len(e.Data)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.largest = max(m.largest, total)
}

func (t meteredTransport) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse,
) error {
	t.meter.note(q)
	return t.Transport.AppendEntries(id, to, q, a)
}

func (t meteredTransport) AppendEntriesPipeline(id raft.ServerID, to raft.ServerAddress) (raft.AppendPipeline, error) {
	p, err := t.Transport.AppendEntriesPipeline(id, to)
	return meteredPipeline{p, t.meter}, err
}

type meteredPipeline struct {
	raft.AppendPipeline
	meter *meter
}

func (p meteredPipeline) AppendEntries(
	q *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse,
) (raft.AppendFuture, error) {
	p.meter.note(q)
	return p.AppendPipeline.AppendEntries(q, a)
}

// sizedState counts the bytes that it has applied.
type sizedState struct {
	State
	bytes atomic.Int64
}

func (s *sizedState) Apply(e *raft.Log) any {
	s.bytes.Add(int64(len(e.Data)))
	return s.State.Apply(e)
}

// TestLargeEntries lets a follower fall behind by many large entries. It must get all of them, in small requests.
func TestLargeEntries(t *testing.T) {
	const entries, size = 24, 3 << 19
	for name, c := range map[string]struct {
		begin, end func(leader, follower *testNode)
	}{
		"after an outage": {
			func(leader, follower *testNode) { leader.network.Disconnect(follower.address) },
			func(leader, follower *testNode) { leader.network.Connect(follower.address, follower.network) },
		},
		"in a pipeline": {
			func(_, follower *testNode) {
				follower.options.Logs.(*adjustableLog).sync.Store(int64(20 * time.Millisecond))
			},
			func(_, _ *testNode) {},
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			requests := new(meter)
			nodes := startNodes(t, 3, func(o *Options) {
				o.Transport = meteredTransport{o.Transport, requests}
				o.Logs = &adjustableLog{LogStore: o.Logs}
				o.State = &sizedState{State: o.State}
				o.UnappliedBytes = 32 << 20
				o.SnapshotBytes = 1 << 30
			})
			leader, follower := nodes[0], nodes[1]

			c.begin(leader, follower)
			for range entries {
				leader.publish(size)
				time.Sleep(time.Millisecond)
			}
			c.end(leader, follower)
			time.Sleep(5 * time.Second)

			applied := func(n *testNode) int64 { return n.options.State.(*sizedState).bytes.Load() }
			if got, want := applied(follower), applied(leader); got != want || want < entries*size {
				t.Errorf("%s: the follower has applied %d bytes, and the leader %d", name, got, want)
			}
			requests.mu.Lock()
			defer requests.mu.Unlock()
			if got := requests.largest; got < pieceBytes || got > pieceBytes+size {
				t.Errorf("%s: the largest request has %d bytes, want one full piece", name, got)
			}
		})
	}
}

// TestRaftHoldsNoLargeEntry checks which entries Raft gets as stubs, and that a stub only stands for its own entry.
func TestRaftHoldsNoLargeEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNodes(t, 1, func(o *Options) { o.UnappliedBytes = 8 << 20 })[0]
		n.transport.maxEntries = n.raftConfig().MaxAppendEntries
		logs := pacedLog{announcingLog{n.logs, n.transport}, n.Node}

		for size, wantStub := range map[int]bool{0: false, entryBytes + 1000: false, 3 * entryBytes: true} {
			record := make([]byte, 4+size) // the log on disk also reads both into one buffer
			stored := &raft.Log{Index: 1, Term: 1, Extensions: record[:4], Data: record[4:]}
			n.must(n.logs.StoreLog(stored))
			var got raft.Log
			n.must(logs.GetLog(1, &got))
			if held := max(cap(got.Data), cap(got.Extensions)); (held < size) != wantStub {
				t.Errorf("Raft holds %d of %d bytes", held, size)
			}
			if loaded, err := load(n.logs, &got); err != nil || !bytes.Equal(loaded.Data, stored.Data) {
				t.Errorf("an entry of %d bytes isn't loaded: %v", size, err)
			}

			n.must(n.logs.StoreLog(&raft.Log{Index: 1, Term: 2, Data: stored.Data}))
			if _, err := load(n.logs, &got); wantStub && err == nil {
				t.Error("a stub is loaded with the entry of a later leader")
			}
		}
	})
}

// scripted is a transport whose follower accepts some requests, and then fails.
type scripted struct {
	Transport
	accepts  int
	refusal  raft.AppendEntriesResponse
	err      error
	previous []uint64 // of the requests with entries
}

func (t *scripted) AppendEntries(
	_ raft.ServerID, _ raft.ServerAddress, q *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse,
) error {
	if len(q.Entries) > 0 {
		t.previous = append(t.previous, q.PrevLogEntry)
	}
	if len(t.previous) > t.accepts {
		*a = t.refusal
		return t.err
	}
	*a = raft.AppendEntriesResponse{Term: 1, Success: true}
	return nil
}

// TestPiecesAreNotRepeated fails the third piece of a request. Raft must learn of exactly the first two.
func TestPiecesAreNotRepeated(t *testing.T) {
	data := make([]byte, pieceBytes/2)
	for name, follower := range map[string]*scripted{
		"a broken connection": {err: errors.New("reset")},
		"a full disk":         {refusal: raft.AppendEntriesResponse{Term: 1}},
		"a newer term":        {refusal: raft.AppendEntriesResponse{Term: 2}},
	} {
		follower.accepts = 2
		q := raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 10, PrevLogTerm: 1}
		for i := range uint64(8) {
			q.Entries = append(q.Entries, &raft.Log{Index: 11 + i, Term: 1, Data: data})
		}

		var a raft.AppendEntriesResponse
		must.OK(t, newRaftTransport(follower).AppendEntries("b", "b", &q, &a))
		if !a.Success || len(q.Entries) != 4 || !slices.Equal(follower.previous, []uint64{10, 12, 14}) {
			t.Errorf("%s: got %+v for %d entries, after pieces that follow %v", name, a, len(q.Entries), follower.previous)
		}
	}
}
