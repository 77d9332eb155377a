package raftlog

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/jepsen/sim/power"
	"chorale/node/consensus/raftlog/wal"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// recorder is a state machine that records what it applies.
type recorder struct{ applied []string }

func (n *recorder) Apply(l *raft.Log) any               { n.applied = append(n.applied, string(l.Data)); return nil }
func (n *recorder) Snapshot() (raft.FSMSnapshot, error) { return empty{}, nil }
func (n *recorder) Restore(io.ReadCloser) error         { n.applied = nil; return nil }

type empty struct{}

func (empty) Persist(s raft.SnapshotSink) error { return s.Close() }
func (empty) Release()                          {}

// follower is a Raft node whose leader is the test.
type follower struct {
	t      *testing.T
	raft   *raft.Raft
	fsm    *recorder
	log    raft.LogStore
	leader *raft.InmemTransport
}

func newFollower(t *testing.T, log raft.LogStore, stable raft.StableStore, snaps raft.SnapshotStore) *follower {
	c := raft.DefaultConfig()
	c.LocalID = "follower"
	c.Logger = hclog.NewNullLogger()
	c.TrailingLogs = 4
	c.HeartbeatTimeout, c.ElectionTimeout = time.Hour, time.Hour // it never becomes a leader
	_, own := raft.NewInmemTransport("follower")
	_, leader := raft.NewInmemTransport("leader")
	own.Connect("leader", leader)
	leader.Connect("follower", own)
	fsm := &recorder{}
	r, err := raft.NewRaft(c, fsm, log, stable, snaps, own)
	must.OK(t, err)
	return &follower{t, r, fsm, log, leader}
}

func (f *follower) stop() {
	if err := f.raft.Shutdown().Error(); err != nil {
		f.t.Fatal(err)
	}
	f.leader.Close()
}

func header() raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("leader"), Addr: []byte("leader")}
}

// append sends the entries first to last, after an entry of prevTerm, and reports whether the follower accepted them.
func (f *follower) append(term, prevTerm, first, last, commit uint64) bool {
	f.t.Helper()
	req := raft.AppendEntriesRequest{
		RPCHeader: header(), Term: term,
		PrevLogEntry: first - 1, PrevLogTerm: prevTerm, LeaderCommitIndex: commit,
	}
	for i := first; i <= last; i++ {
		req.Entries = append(req.Entries, &raft.Log{Index: i, Term: term, Data: fmt.Appendf(nil, "%d.%d", term, i)})
	}
	var resp raft.AppendEntriesResponse
	if err := f.leader.AppendEntries("follower", "follower", &req, &resp); err != nil {
		f.t.Fatal(err)
	}
	return resp.Success
}

func (f *follower) install(term, index uint64) bool {
	req := raft.InstallSnapshotRequest{
		RPCHeader: header(), SnapshotVersion: raft.SnapshotVersionMax, Term: term,
		LastLogIndex: index, LastLogTerm: term, Configuration: raft.EncodeConfiguration(raft.Configuration{}),
		ConfigurationIndex: 1, Size: 4,
	}
	var resp raft.InstallSnapshotResponse
	err := f.leader.InstallSnapshot("follower", "follower", &req, &resp, bytes.NewReader([]byte("data")))
	return err == nil && resp.Success
}

// entries lists the log as term.index.
func (f *follower) entries() string {
	first, _ := f.log.FirstIndex()
	last, _ := f.log.LastIndex()
	var b bytes.Buffer
	for i := first; i <= last && i > 0; i++ {
		var l raft.Log
		if err := f.log.GetLog(i, &l); err != nil {
			fmt.Fprintf(&b, " %v", err)
			continue
		}
		fmt.Fprintf(&b, " %d.%d", l.Term, l.Index)
	}
	return b.String()
}

// diverge gives the follower entries up to tail that only it has, as if it had been the leader of term 1. Then it
// installs a snapshot that ends at index 10 with term 2.
func diverge(f *follower, tail uint64) {
	if !f.append(1, 0, 1, tail, 2) {
		f.t.Fatal("the first entries were refused")
	}
	if !f.install(2, 10) {
		f.t.Fatal("the snapshot was not installed")
	}
}

// TestFollowerThatDivergedConverges sends entries after such a snapshot.
func TestFollowerThatDivergedConverges(t *testing.T) {
	for _, tail := range []uint64{6, 9, 11, 40} {
		t.Run(fmt.Sprint("tail to ", tail), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				inner := newLog()
				s := wrap(t, nopCloser{inner})
				f := newFollower(t, s, s, s.Snapshots(raft.NewInmemSnapshotStore()))
				defer f.stop()
				diverge(f, tail)
				if !f.append(2, 2, 11, 13, 12) {
					t.Fatalf("entries after the snapshot were refused; the log holds%s", f.entries())
				}
				if got, want := f.entries(), " 2.11 2.12 2.13"; got != want {
					t.Errorf("the log holds%s, want%s", got, want)
				}
				synctest.Wait()
				if got, want := fmt.Sprint(f.fsm.applied), "[2.11 2.12]"; got != want {
					t.Errorf("applied %s, want %s", got, want)
				}
			})
		})
	}
}

// TestLogEndsWithSnapshot installs a snapshot that ends at the last index of a log with another term. The node must
// restart.
func TestLogEndsWithSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		inner, snaps := newLog(), raft.NewInmemSnapshotStore()
		s := wrap(t, nopCloser{inner})
		f := newFollower(t, s, s, s.Snapshots(snaps))
		f.append(1, 0, 1, 10, 2)
		if f.install(2, 10) {
			t.Error("the snapshot was installed")
		}
		if err := s.Err(); !errors.Is(err, ErrStartAgain) {
			t.Errorf("the failure is %v, want ErrStartAgain", err)
		}
		f.stop()

		s = wrap(t, nopCloser{inner})
		must.OK(t, s.Reconcile(s.Snapshots(snaps)))
		f = newFollower(t, s, s, s.Snapshots(snaps))
		defer f.stop()
		if !f.append(2, 2, 11, 13, 12) {
			t.Errorf("after the restart the entries were refused; the log holds%s", f.entries())
		}
	})
}

// TestOlderSnapshotIsRefused sends a snapshot that is older than the follower's own. A leader does that if it doesn't
// know yet how far the follower is. The simulation found that.
func TestOlderSnapshotIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := wrap(t, nopCloser{newLog()})
		f := newFollower(t, s, s, s.Snapshots(raft.NewInmemSnapshotStore()))
		defer f.stop()
		f.append(1, 0, 1, 20, 20)
		synctest.Wait()
		must.OK(t, f.raft.Snapshot().Error())
		if f.append(1, 1, 11, 12, 20) {
			t.Errorf("entries after 10 were accepted; the log holds%s", f.entries())
		}
		if f.install(1, 10) {
			t.Error("the older snapshot was installed")
		}
		if !f.append(1, 1, 21, 22, 22) {
			t.Errorf("entries after 20 were refused; the log holds%s", f.entries())
		}
		synctest.Wait()
		if n := len(f.fsm.applied); n != 22 {
			t.Errorf("%d entries are applied, want 22", n)
		}
	})
}

// TestRepeatedSnapshotKeepsTheLog installs a snapshot after the follower has stored later entries. A leader sends it
// again if the answer to the first one was lost. The simulation found that Raft deleted the later entries and panicked.
func TestRepeatedSnapshotKeepsTheLog(t *testing.T) {
	for _, again := range []uint64{10, 11, 14, 16} {
		for _, own := range []bool{false, true} { // whether the follower has taken the first snapshot itself
			t.Run(fmt.Sprint(again, " own ", own), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := wrap(t, nopCloser{newLog()})
					f := newFollower(t, s, s, s.Snapshots(raft.NewInmemSnapshotStore()))
					defer f.stop()

					// The follower has a snapshot up to entry 10, and then the entries 11 to 16.
					if own {
						f.append(1, 0, 1, 10, 10)
						synctest.Wait()
						must.OK(t, f.raft.Snapshot().Error())
					} else if !f.install(1, 10) {
						t.Fatal("the first snapshot was not installed")
					}
					if !f.append(1, 1, 11, 16, 14) {
						t.Fatalf("entries after the snapshot were refused; the log holds%s", f.entries())
					}
					synctest.Wait()

					// The second snapshot ends at or before entry 16. The leader continues after 16.
					if !f.install(1, again) {
						t.Fatal("the second snapshot was not installed")
					}
					if !f.append(1, 1, 17, 18, 18) {
						t.Fatalf("entries after 16 were refused; the log holds%s", f.entries())
					}
					synctest.Wait()

					if last := f.raft.AppliedIndex(); last != 18 {
						t.Errorf("applied to %d, want 18; the log holds%s", last, f.entries())
					}
					if got, want := len(f.fsm.applied), int(18-again); got != want {
						t.Errorf("applied %v after the second snapshot, want %d entries", f.fsm.applied, want)
					}
				})
			})
		}
	}
}

// TestRaftAloneRefusesAfterSnapshot shows the defect of Raft itself. It fails when Raft is fixed.
func TestRaftAloneRefusesAfterSnapshot(t *testing.T) {
	for _, monotonic := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			inner := raft.NewInmemStore()
			var log raft.LogStore = inner
			if monotonic {
				log = monotonicStore{inner}
			}
			f := newFollower(t, log, inner, raft.NewInmemSnapshotStore())
			defer f.stop()
			diverge(f, 40)
			if f.append(2, 2, 11, 13, 12) {
				t.Errorf("monotonic %v: Raft has fixed issue 697, so its workaround can be removed", monotonic)
			}
		})
	}
}

type monotonicStore struct{ raft.LogStore }

func (monotonicStore) IsMonotonic() bool { return true }

// nopCloser is a log that can be used again after Close.
type nopCloser struct{ *memory }

func (nopCloser) Close() error { return nil }

// memory is an inner store on a simulated disk.
type memory struct {
	*wal.Log
	*power.Stable
}

func newLog() *memory {
	fsys := disk.NewMem(1)
	log, err := wal.Open(fsys, ".", wal.Limits{File: 64 << 10, Cache: 1000})
	if err != nil {
		panic(err)
	}
	stable, err := power.OpenStable(fsys, ".")
	if err != nil {
		panic(err)
	}
	return &memory{log, stable}
}

func wrap(t *testing.T, inner Inner) *Store {
	t.Helper()
	s, err := Wrap(inner, "test.db")
	must.OK(t, err)
	return s
}

// TestDivergedEntriesStayDeleted restarts a follower after it has installed one snapshot and taken another. The file
// with the diverged entries is still needed, but they must not return: the node could send them to others as a leader.
func TestDivergedEntriesStayDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &usedDir{t: t, path: t.TempDir()}
		d.must(d.open())
		f := newFollower(t, d.Store, d.Store, d.snapshots)
		diverge(f, 12)
		f.append(2, 2, 11, 14, 13)
		synctest.Wait()
		d.must(f.raft.Snapshot().Error())
		f.stop()
		d.must(d.Close(), d.open())
		defer d.Close()
		if first, _ := d.FirstIndex(); first <= 10 {
			t.Errorf("the log holds%s", (&follower{log: d.Store}).entries())
		}
	})
}

// TestRestartDropsDivergedTail restarts a follower just after it has installed a snapshot. Its own entries after the
// snapshot can't be committed, so recover-quorum must not find them.
func TestRestartDropsDivergedTail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &usedDir{t: t, path: t.TempDir()}
		d.must(d.open())
		f := newFollower(t, d.Store, d.Store, d.snapshots)
		diverge(f, 40)
		f.stop()
		d.must(d.Close(), d.open(), d.Close(), d.open())
		defer d.Close()
		f = newFollower(t, d.Store, d.Store, d.snapshots)
		defer f.stop()
		if got := f.entries(); got != "" {
			t.Errorf("the log holds%s", got)
		}
		if !f.append(2, 2, 11, 13, 12) {
			t.Errorf("entries after the snapshot were refused; the log holds%s", f.entries())
		}
	})
}
