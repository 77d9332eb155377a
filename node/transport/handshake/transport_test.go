package handshake

import (
	"bytes"
	"errors"
	"io"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/must"

	"github.com/hashicorp/raft"
)

// TestAllCalls checks that the receiver understands each call of hashicorp/raft, and the library each answer. The calls
// share a connection.
func TestAllCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLinked(t, 1000*mbit)
		entry := &raft.Log{Index: 3, Term: 2, Data: []byte("d"), Extensions: []byte("e"), AppendedAt: time.Now().UTC()}
		checkCall(t, l, l.leader.AppendEntries, &raft.AppendEntriesRequest{Term: 2, Entries: []*raft.Log{entry}},
			&raft.AppendEntriesResponse{LastLog: 3, Success: true})
		checkCall(t, l, l.leader.RequestVote, &raft.RequestVoteRequest{Term: 4}, &raft.RequestVoteResponse{Term: 5})
		checkCall(t, l, l.leader.RequestPreVote, &raft.RequestPreVoteRequest{Term: 6}, &raft.RequestPreVoteResponse{Term: 7})
		header := raft.RPCHeader{ID: []byte("n")}
		checkCall(t, l, l.leader.TimeoutNow, &raft.TimeoutNowRequest{RPCHeader: header},
			&raft.TimeoutNowResponse{RPCHeader: header})

		go func() {
			call := <-l.follower.Consumer()
			call.Respond(nil, errors.New("refused"))
		}()
		if err := l.sendEntry(1); err == nil || err.Error() != "refused" {
			t.Errorf("got %v, want the follower's error", err)
		}

		go func() {
			call := <-l.follower.Consumer()
			must.Equal(t, string(must.Get(io.ReadAll(call.Reader))), "state")
			call.Respond(new(raft.InstallSnapshotResponse), nil)
		}()
		must.OK(t, l.sendSnapshot(5, strings.NewReader("state")))
		must.Equal(t, l.link.dialed, 1)
	})
}

func checkCall[Q, A any](
	t *testing.T, l linked, call func(raft.ServerID, raft.ServerAddress, *Q, *A) error, q *Q, a *A,
) {
	go func() {
		received := <-l.follower.Consumer()
		must.Equal(t, received.Command, any(q))
		received.Respond(a, nil)
	}()

	got := new(A)
	must.OK(t, call("follower", followerAddress, q, got))
	must.Equal(t, got, a)
}

// TestOnlyHeartbeatsTakeTheShortcut checks that whatever can change the log goes through Raft's main loop.
func TestOnlyHeartbeatsTakeTheShortcut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLinked(t, 1000*mbit)
		l.follower.SetHeartbeatHandler(func(call raft.RPC) { call.Respond(&raft.AppendEntriesResponse{LastLog: 1}, nil) })

		for i, q := range []raft.AppendEntriesRequest{
			{Term: 1}, {}, {Term: 1, PrevLogEntry: 1}, {Term: 1, PrevLogTerm: 1}, {Term: 1, LeaderCommitIndex: 1},
			{Term: 1, Entries: []*raft.Log{{}}},
		} {
			if i > 0 {
				go l.answer(0)
			}
			var a raft.AppendEntriesResponse
			must.OK(t, l.leader.AppendEntries("follower", followerAddress, &q, &a))
			if shortcut := a.LastLog == 1; shortcut != (i == 0) {
				t.Errorf("%+v takes the shortcut: %v", q, shortcut)
			}
		}
	})
}

// TestEntryIsAllocatedOnce compares the memory that a call takes with its size.
func TestEntryIsAllocatedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = allocationStep
		l, q := newLinked(t, 1000*mbit), entryOf(size)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		go l.answer(0)
		must.OK(t, l.leader.AppendEntries("follower", followerAddress, q, new(raft.AppendEntriesResponse)))
		runtime.ReadMemStats(&after)

		if used := after.TotalAlloc - before.TotalAlloc; used > size*3/2 {
			t.Errorf("an entry of %d bytes has taken %d", size, used)
		}
	})
}

// TestMalformedCallEndsTheConnection sends an unknown kind of call, and then a request that isn't one.
func TestMalformedCallEndsTheConnection(t *testing.T) {
	for _, call := range [][]byte{{byte(len(newRequest))}, append([]byte{0}, bytes.Repeat([]byte{0xc1}, 9)...)} {
		synctest.Test(t, func(t *testing.T) {
			l := newLinked(t, 1000*mbit)
			conn := must.Get(l.leader.layer.Dial(followerAddress, time.Second))
			must.Get(conn.Write(call))
			if n, err := conn.Read(make([]byte, 1)); err != io.EOF {
				t.Errorf("%x: got %d bytes and %v, want the end", call, n, err)
			}
		})
	}
}
