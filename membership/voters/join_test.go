package voters

import (
	"context"
	"errors"
	"testing"
	"time"

	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// delayed is a leader on which an earlier request of the node is applied just before the next command.
type delayed struct {
	Node
	Raft
	list    members.List
	earlier members.Change
	index   uint64
}

func (d *delayed) Servers() []raft.Server                               { return nil }
func (d *delayed) StoredIndex(members.StartID) uint64                   { return 0 }
func (d *delayed) CheckLeader() error                                   { return nil }
func (d *delayed) CommitBarrier(context.Context, raftfsm.Purpose) error { return nil }
func (d *delayed) View() raftfsm.View                                   { return raftfsm.View{} }
func (d *delayed) Members() (members.List, <-chan struct{})             { return d.list, nil }
func (d *delayed) Ask(context.Context, raft.ServerID, raftfsm.Clock) (Health, error) {
	return Health{}, errors.New("not reachable")
}

// AddNonvoter fails, because Raft's configuration isn't part of these tests.
func (d *delayed) AddNonvoter(context.Context, raft.ServerID, raft.ServerAddress) error {
	return raft.ErrRaftShutdown
}

func (d *delayed) Commit(_ context.Context, entry []byte) (r raftfsm.Result, err error) {
	e, err := raftfsm.DecodeEntry(entry)
	if err != nil {
		return r, err
	}
	for _, c := range []members.Change{d.earlier, e.Command.(members.Change)} {
		if c.Op == 0 {
			continue
		}
		d.index++
		d.list, r.Err = d.list.Apply(d.index, c)
	}
	d.earlier = members.Change{}
	return r, nil
}

// TestLateRegistration: the registration of an earlier start can be applied while the next start is being
// registered. The node is refused only if it doesn't know that earlier start.
func TestLateRegistration(t *testing.T) {
	for _, c := range []struct {
		startIDs []members.StartID
		copied   bool
	}{{[]members.StartID{7, 13}, false}, {[]members.StartID{13}, true}} {
		list, err := members.List(nil).Apply(1, members.Change{Op: members.Join, ID: "a", Incarnation: 1, HasData: true})
		if err != nil {
			t.Fatal(err)
		}
		d := &delayed{
			list: list, index: 1, earlier: members.Change{Op: members.Join, ID: "a", Incarnation: 1, StartID: 7, HasData: true},
		}
		log := hclog.NewNullLogger()
		r := New(Options{Node: d, Raft: d, ID: "leader", Clock: NewClock(time.Now, log), Log: log})
		_, err = r.Join(t.Context(), JoinRequest{ID: "a", Incarnation: 1, StartIDs: c.startIDs, HasData: true})
		var refused *Refusal
		if copied := errors.As(err, &refused) && refused.Reason == ReasonCopy; copied != c.copied {
			t.Errorf("start IDs %v: got error %v, want a refusal as a copy: %v", c.startIDs, err, c.copied)
		}
		want := members.StartID(13)
		if c.copied {
			want = 7
		}
		if m, _ := d.list.Find("a"); m.StartID != want {
			t.Errorf("start IDs %v: start %d is registered, want %d", c.startIDs, m.StartID, want)
		}
	}
}

// TestSilenceStartsAtJoin: the time before a node joined doesn't count as silence, even if its ID was used before.
func TestSilenceStartsAtJoin(t *testing.T) {
	now := time.Now()
	for _, heard := range []time.Time{{}, now.Add(-time.Hour)} {
		log := hclog.NewNullLogger()
		d := &delayed{}
		r := New(Options{Node: d, Raft: d, ID: "leader", Clock: NewClock(time.Now, log), Log: log})
		r.reports["a"] = Report{Heard: heard}
		if _, err := r.Join(t.Context(), JoinRequest{ID: "a", Incarnation: 1}); !errors.Is(err, raft.ErrRaftShutdown) {
			t.Fatal(err)
		}
		v := r.view()
		v.servers, v.now = []raft.Server{{ID: "a"}}, now
		if _, silent := v.longestSilent(now.Add(-day)); silent > 0 {
			t.Errorf("the node is silent for %v when it joins", silent)
		}
		if v.reports["a"].Fresh(now) {
			t.Error("the node counts as alive before it has answered")
		}
	}
}

// answering is a leader that reaches start 7 of every node.
type answering struct{ delayed }

func (*answering) Ask(context.Context, raft.ServerID, raftfsm.Clock) (Health, error) {
	return Health{Incarnation: 1, StartID: 7}, nil
}

// TestJoinWhileOriginalRuns checks that the leader refuses a copy that couldn't reach the original itself.
func TestJoinWhileOriginalRuns(t *testing.T) {
	list, err := members.List(nil).Apply(1, members.Change{
		Op: members.Join, ID: "a", Incarnation: 1, StartID: 7, HasData: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	log := hclog.NewNullLogger()
	d := &answering{delayed{list: list, index: 1}}
	r := New(Options{Node: d, Raft: d, ID: "leader", Clock: NewClock(time.Now, log), Log: log})
	_, err = r.Join(t.Context(), JoinRequest{ID: "a", Incarnation: 1, StartIDs: []members.StartID{7, 13}, HasData: true})
	if want := AlreadyRunning("a"); err == nil || err.Error() != want.Error() {
		t.Errorf("got %v, want %v", err, want)
	}
}

// deposed is a node that doesn't know yet that another one leads.
type deposed struct{ answering }

func (*deposed) CommitBarrier(context.Context, raftfsm.Purpose) error { return raft.ErrLeadershipLost }

// TestDeposedLeaderRefusesNobody checks that a node doesn't stop because of an outdated member list.
func TestDeposedLeaderRefusesNobody(t *testing.T) {
	for name, q := range map[string]JoinRequest{
		"unknown member":  {ID: "b", Incarnation: 1, HasData: true},
		"unknown start":   {ID: "a", Incarnation: 1, StartIDs: []members.StartID{13}, HasData: true},
		"second process":  {ID: "a", Incarnation: 1, StartIDs: []members.StartID{7, 13}, HasData: true},
		"other directory": {ID: "a", Incarnation: 2, DuplicateID: true},
	} {
		log := hclog.NewNullLogger()
		d := new(deposed)
		d.list = members.List{{ID: "a", Incarnation: 1, StartID: 7, Changed: 1}}
		r := New(Options{Node: d, Raft: d, ID: "leader", Clock: NewClock(time.Now, log), Log: log})
		if _, err := r.Join(t.Context(), q); !errors.Is(err, raft.ErrLeadershipLost) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
