package consensus

import (
	"cmp"
	"errors"
	"io"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"

	"github.com/hashicorp/raft"
)

// state is a captured state that writes nothing.
type state struct{}

func (state) Persist(raft.SnapshotSink) error { return nil }
func (state) Release()                        {}

// walk takes the steps of Raft with a snapshot made here (o) and a received one (i), and returns those that were
// refused.
func walk(t *testing.T, steps string) string {
	t.Helper()
	p := &snapshotGate{}
	s := p.guard(raft.NewInmemSnapshotStore(), raft.NewInmemStore())
	_, transport := raft.NewInmemTransport("")

	var made raft.FSMSnapshot
	sinks := map[byte]raft.SnapshotSink{}
	var out []string
	for _, step := range strings.Fields(steps) {
		var err error
		switch who, what, _ := strings.Cut(step, "."); what {
		case "capture":
			made, err = p.make(func() (raft.FSMSnapshot, error) { return state{}, nil })
		case "create":
			sinks[who[0]], err = s.Create(1, 7, 1, raft.Configuration{}, 1, transport)
		case "persist":
			err = made.Persist(sinks['o'])
		case "close":
			err = sinks[who[0]].Close()
		case "cancel":
			err = sinks[who[0]].Cancel()
		case "restored":
			p.received()
		case "lost":
			_, _, err = s.Open("nothing")
			if err == nil {
				t.Fatal("a missing snapshot was opened")
			}
			continue
		case "release":
			made.Release()
		default:
			t.Fatalf("unknown step %q", step)
		}

		switch {
		case errors.Is(err, errSnapshotBusy):
			out = append(out, step)
		case err != nil:
			t.Fatalf("%s: %v", step, err)
		}
	}
	return strings.Join(out, " ")
}

// endless is a captured state that calls a function after each write.
type endless struct {
	state
	wrote func()
}

func (e endless) Persist(to raft.SnapshotSink) error {
	for range 1000 {
		if _, err := to.Write([]byte("topics")); err != nil {
			return errors.Join(err, to.Cancel())
		}
		e.wrote()
	}
	return to.Close()
}

func TestStopCancelsSnapshot(t *testing.T) {
	stopping, writes := make(chan struct{}), 0
	gate := &snapshotGate{stopping: stopping}
	made, captureErr := gate.make(func() (raft.FSMSnapshot, error) {
		return endless{wrote: func() {
			if writes++; writes == 3 {
				close(stopping)
			}
		}}, nil
	})
	store := gate.guard(raft.NewInmemSnapshotStore(), raft.NewInmemStore())
	sink, err := store.Create(1, 7, 1, raft.Configuration{}, 1, new(raft.InmemTransport))
	if err := cmp.Or(captureErr, err); err != nil {
		t.Fatal(err)
	}
	if err := made.Persist(sink); !errors.Is(err, errSnapshotCanceled) || writes != 3 {
		t.Errorf("got %v after %d writes", err, writes)
	}
}

// TestSnapshotGate checks that one of two simultaneous snapshots is refused, in each order of their steps, and
// that later ones work.
func TestSnapshotGate(t *testing.T) {
	const again = " o.capture o.create o.persist o.close o.release i.create i.close i.restored"
	for _, c := range []struct{ steps, refused string }{
		{"o.capture o.create o.persist o.close o.release", ""},
		{"i.create i.close i.restored", ""},
		{"i.create i.cancel", ""},
		{"i.create o.capture i.close o.capture i.restored", "o.capture o.capture"},
		{"i.create i.close o.capture o.capture i.restored", "o.capture o.capture"},
		{"i.create i.close i.lost", ""},
		{"o.capture i.create o.create o.persist o.close o.release i.close", "i.close"},
		{"o.capture o.create i.create o.persist i.close o.close o.release", "i.close"},
		{"o.capture o.create o.persist i.create o.close o.release i.close", "i.close"},
		{"o.capture o.create o.persist o.close i.create o.release i.close", "i.close"},
		{"o.capture i.create i.cancel o.release", ""},
		{"o.capture o.release i.create i.close i.restored", ""},
	} {
		if got := walk(t, c.steps+again); got != c.refused {
			t.Errorf("%s: refused %q, want %q", c.steps, got, c.refused)
		}
	}
}

// TestSnapshotUndoesNothing sends a snapshot to a follower whose log continues after the snapshot's end. The follower
// must keep its state and its configuration, unless the snapshot shows that its log has diverged. Either way, the
// leader must be able to continue.
func TestSnapshotUndoesNothing(t *testing.T) {
	later := raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{{ID: "leader", Address: "leader"}}})
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("leader"), Addr: []byte("leader")}

	for _, c := range []struct {
		index, term uint64 // of the snapshot
		installed   bool
	}{{1, 1, false}, {2, 1, false}, {3, 1, false}, {2, 2, true}, {4, 1, true}, {5, 1, true}} {
		synctest.Test(t, func(t *testing.T) {
			config := raft.DefaultConfig()
			logs := raft.NewInmemStore()
			fsm := new(noState)
			config.LocalID, config.LogOutput = "follower", io.Discard
			_, own := raft.NewInmemTransport("follower")
			_, leader := raft.NewInmemTransport("leader")
			leader.Connect("follower", own)
			follower, err := raft.NewRaft(config, fsm, logs, logs, new(snapshotGate).guard(raft.NewInmemSnapshotStore(), logs),
				own)
			if err != nil {
				t.Fatal(err)
			}
			defer func() { follower.Shutdown().Error() }()

			// The follower gets four entries, of which the third is a configuration.
			entries := []*raft.Log{
				{Index: 1, Term: 1}, {Index: 2, Term: 1}, {Index: 3, Term: 1, Type: raft.LogConfiguration, Data: later},
				{Index: 4, Term: 1},
			}
			err = leader.AppendEntries("follower", "follower",
				&raft.AppendEntriesRequest{RPCHeader: header, Term: 1, Entries: entries}, new(raft.AppendEntriesResponse))

			// The snapshot has an empty configuration, which shows whether it was installed.
			q := raft.InstallSnapshotRequest{
				RPCHeader: header, SnapshotVersion: raft.SnapshotVersionMax, Term: 2, LastLogIndex: c.index, LastLogTerm: c.term,
				Configuration: raft.EncodeConfiguration(raft.Configuration{}),
			}
			var a raft.InstallSnapshotResponse
			if err = cmp.Or(err, newRaftTransport(leader).InstallSnapshot("follower", "follower", &q, &a,
				strings.NewReader(""))); err != nil || !a.Success {
				t.Errorf("%+v: the leader got %+v and the error %v", c, a, err)
			}

			if got := follower.GetConfiguration().Configuration().Servers; fsm.restored != c.installed ||
				(len(got) == 0) != c.installed {
				t.Errorf("%+v: restored: %v; servers: %v", c, fsm.restored, got)
			}
		})
	}
}

// noState is a state machine that can only be restored.
type noState struct {
	raft.FSM
	restored bool
}

func (s *noState) Restore(io.ReadCloser) error { s.restored = true; return nil }

// TestOneSnapshotAtATime sends a snapshot to a running node while it writes its own, and again afterwards.
func TestOneSnapshotAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := newNodes(t, 2)
		leader, follower := nodes[0], nodes[1]
		follower.start()
		entries := []*raft.Log{{Index: 1, Term: 1}}
		leader.must(leader.sendEntries(follower, raft.AppendEntriesRequest{Entries: entries, LeaderCommitIndex: 1}))
		synctest.Wait()

		follower.slowDown(time.Second)
		taken := make(chan error, 1)
		go func() { taken <- follower.Snapshot(0) }()
		synctest.Wait()
		if err := leader.sendSnapshot(follower, 5); !errors.Is(err, errSnapshotBusy) {
			t.Errorf("got %v, want %v", err, errSnapshotBusy)
		}

		follower.must(<-taken)
		leader.must(leader.sendSnapshot(follower, 5))
	})
}

// unreadableSnapshots lists a snapshot that it can't open.
type unreadableSnapshots struct{ raft.SnapshotStore }

func (unreadableSnapshots) List() ([]*raft.SnapshotMeta, error) { return []*raft.SnapshotMeta{{}}, nil }

func (unreadableSnapshots) Open(string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	return nil, nil, syscall.EIO
}

func TestStartSaysWhySnapshotFailed(t *testing.T) {
	n := newNodes(t, 1, func(o *Options) { o.Snapshots = unreadableSnapshots{} })[0]
	if err := n.Start(); !errors.Is(err, syscall.EIO) {
		t.Errorf("got %v, want %v", err, syscall.EIO)
	}
}

// TestSnapshotNeedsSpace checks that a node skips a snapshot only if it knows that the disk is too full for it.
func TestSnapshotNeedsSpace(t *testing.T) {
	const stateBytes = 1 << 20
	for _, c := range []struct {
		total, free int64
		want        int
	}{
		{1 << 30, stateBytes, 1},
		{1 << 30, stateBytes - 1, 0},
		{0, 0, 1}, // the size of the disk is unknown
	} {
		synctest.Test(t, func(t *testing.T) {
			var space disk.SpaceStatus
			space.Total, space.Free = c.total, c.free
			n := startNodes(t, 1, func(o *Options) {
				o.StateBytes = func() int64 { return stateBytes }
				o.Space = func() disk.SpaceStatus { return space }
			})[0]

			n.publish(testSnapshotBytes)
			time.Sleep(3 * snapshotCheck)
			if got := n.snapshotCount(); got != c.want {
				t.Errorf("%d of %d bytes are free: got %d snapshots, want %d", c.free, c.total, got, c.want)
			}
		})
	}
}
