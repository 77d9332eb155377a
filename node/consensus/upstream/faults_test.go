// Package upstream reproduces safety faults of hashicorp/raft on the plain library. It imports nothing of Chorale, so
// you can attach the folder to a report. See node/consensus/DESIGN.md.
//
// A test passes while the library has its fault, and -v prints what has happened.
package upstream

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// wantFault logs an observation, and fails the test unless that shows the fault.
func wantFault(t *testing.T, isFault bool, format string, args ...any) {
	t.Helper()
	t.Logf(format, args...)
	if !isFault {
		t.Error("the library no longer shows this fault: check whether its workaround can go")
	}
}

// TestUnverifiedCommit sends a commit index beyond the end of a request, as a leader does if more than
// MaxAppendEntries are waiting. The follower must commit only up to that end (figure 2 of the Raft paper).
func TestUnverifiedCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		follower, leader := startFollower(t)
		shared := &raft.Log{Index: 1, Term: 1, Data: []byte("committed")}
		abandoned := &raft.Log{Index: 2, Term: 1, Data: []byte("never committed")}
		leader.sendEntries(follower, raft.AppendEntriesRequest{Term: 1, Entries: []*raft.Log{shared, abandoned}})

		// The next leader has committed another entry 2, but hasn't sent it yet.
		leader.sendEntries(follower, raft.AppendEntriesRequest{Term: 2, Entries: []*raft.Log{shared}, LeaderCommitIndex: 2})

		applied := follower.state.Logs()
		wantFault(t, len(applied) == 2, "the follower has applied %q", applied)
	})
}

// TestFormerLeaderSends delays a leader's replication until the next leader has overwritten its log. A node must never
// have an entry of a later term than its own.
func TestFormerLeaderSends(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := startCluster(t, 5)
		old, unaware, next := nodes[0], nodes[1], nodes[2]
		resume := old.log.beforeRead.during(func() { old.Apply([]byte("never committed"), 0) })

		unaware.disconnect(nodes[2:]...)
		next.elect()
		resume()

		var last raft.Log
		check(t, unaware.log.GetLog(unaware.LastIndex(), &last))
		wantFault(t, last.Term > unaware.CurrentTerm(),
			"a follower in term %d has got an entry of term %d from the former leader", unaware.CurrentTerm(), last.Term)
	})
}

// TestDeposedLeaderIsVerified delays the answers to heartbeats until another leader has committed an entry. A
// verification that begins after that must fail, or a read would miss the entry.
func TestDeposedLeaderIsVerified(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := startCluster(t, 3)
		old, next := nodes[0], nodes[1]
		untilNextHeartbeat := raft.DefaultConfig().HeartbeatTimeout / 4
		resume := old.network.beforeAnswer.during(func() { time.Sleep(untilNextHeartbeat) })

		old.disconnect(nodes[1:]...)
		next.elect()
		check(t, next.Apply([]byte("acknowledged"), 0).Error())

		verification := old.VerifyLeader()
		synctest.Wait()
		resume()

		err := verification.Error()
		wantFault(t, err == nil, "VerifyLeader returns %v on a node with the state %q, after the next leader has applied %q",
			err, old.state.Logs(), next.state.Logs())
	})
}

// TestUnstoredConfiguration lets a leader fail to store a configuration. It must keep using the one in its log.
func TestUnstoredConfiguration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := startCluster(t, 2)
		leader, other := nodes[0], nodes[1]
		leader.disconnect(other)

		leader.log.full.Store(true)
		removal := leader.RemoveServer(other.server.ID, 0, 0).Error()
		leader.log.full.Store(false)

		time.Sleep(time.Minute) // the node elects itself
		err := leader.Apply([]byte("on one of two voters"), 0).Error()
		wantFault(t, removal != nil && err == nil,
			"RemoveServer returns %q, and then Apply returns %v without the second voter", removal, err)
	})
}

// TestOlderSnapshot delivers two snapshots in the wrong order. A follower must not lose what it has acknowledged.
func TestOlderSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		follower, leader := startFollower(t)
		check(t, leader.sendSnapshot(follower, 900))

		err := leader.sendSnapshot(follower, 500)
		wantFault(t, follower.LastIndex() < 900,
			"after snapshot 900, snapshot 500 returns %v, and the last index is %d", err, follower.LastIndex())
	})
}

// TestDeletedLastEntry lets a follower delete a conflicting entry, and fail to store its replacement. The follower must
// then no longer claim to have that entry.
func TestDeletedLastEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		follower, leader := startFollower(t)
		first := &raft.Log{Index: 1, Term: 1}
		leader.sendEntries(follower, raft.AppendEntriesRequest{Term: 1, Entries: []*raft.Log{first, {Index: 2, Term: 1}}})

		follower.log.full.Store(true)
		leader.sendEntries(follower, raft.AppendEntriesRequest{Term: 2, Entries: []*raft.Log{first, {Index: 2, Term: 2}}})
		follower.log.full.Store(false)

		// A third leader still has the deleted entry, and continues after it.
		leader.sendEntries(follower, raft.AppendEntriesRequest{
			Term: 3, PrevLogEntry: 2, PrevLogTerm: 1, Entries: []*raft.Log{{Index: 3, Term: 3}},
		})

		err := follower.log.GetLog(2, new(raft.Log))
		wantFault(t, follower.LastIndex() == 3 && err != nil,
			"the follower has accepted entry %d, and reading entry 2 returns %q", follower.LastIndex(), err)
	})
}

// TestDamagedMeta flips one bit in the meta.json of a snapshot. The store must refuse that snapshot.
func TestDamagedMeta(t *testing.T) {
	dir := t.TempDir()
	store, err := raft.NewFileSnapshotStore(dir, 1, io.Discard)
	check(t, err)
	voter := newNodes(t, 1)[0]
	voters := raft.Configuration{Servers: []raft.Server{voter.server}}
	sink, err := store.Create(raft.SnapshotVersionMax, 1, 1, voters, 1, voter.network)
	check(t, err)
	check(t, sink.Close())

	file := filepath.Join(dir, "snapshots", sink.ID(), "meta.json")
	text, err := os.ReadFile(file)
	check(t, err)
	check(t, os.WriteFile(file, bytes.Replace(text, []byte(`"Suffrage":0`), []byte(`"Suffrage":1`), 1), 0o600))

	meta, state, err := store.Open(sink.ID())
	check(t, err)
	defer state.Close()
	got := meta.Configuration.Servers[0]
	wantFault(t, got != voter.server, "the store has written %v, and reads %v", voter.server, got)
}
