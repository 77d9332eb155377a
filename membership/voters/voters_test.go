package voters

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/raftfsm"
	"chorale/raftfsm/members"
	"chorale/segments"

	"github.com/cockroachdb/datadriven"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"pgregory.net/rapid"
)

var noon = time.Date(2030, 1, 1, 12, 0, 0, 0, time.UTC)

// parse reads a view. Each line is a node, and the first one leads:
//
//	n1 voter                      in Raft's configuration, but not in the member list
//	n2 voter member=voter         in both; the list can say voter, non-voter or removed
//	n3 none member=removed        only in the list
//	... heard=SECONDS             time since its last answer
//	... since=SECONDS             how long it has been caught up
//	... lag=ENTRIES               committed entries that it has not applied
//	... undurable=FILES           files of the manifest that aren't on its disk
//	... copying=FIRST-LAST        it lacks the messages with these seqs
//	... voters=ID                 the voters in its log; the greatest ID stands for the newest configuration
//	... full                      it is unhealthy, but follows the leader
//	... cut                       it is unhealthy, and has no leader
//	... new                       it has not applied its own record yet
//	... other                     its data directory isn't the one in the list
//	... features=LEVEL            highest level that its version supports, 1 by default
func parse(t *testing.T, input string) view {
	v := view{now: noon, steady: 3 * time.Second, reports: map[raft.ServerID]Report{}}
	for i, line := range strings.Split(strings.TrimSpace(input), "\n") {
		words := strings.Fields(line)
		s := raft.Server{ID: raft.ServerID(words[0]), Suffrage: raft.Voter}
		n := Report{Health: Health{Incarnation: 1, Applied: 1, Version: "of " + words[0], Features: 1}}
		if i == 0 {
			v.self, n.Heard = s.ID, noon
		}
		for _, w := range words[2:] {
			key, value, _ := strings.Cut(w, "=")
			seconds := 0
			fmt.Sscan(value, &seconds)
			ago := noon.Add(-time.Duration(seconds) * time.Second)
			switch key {
			case "member":
				v.list = append(v.list, members.Member{
					ID: words[0], Incarnation: 1, Changed: 1, Voter: value == "voter", Removed: value == "removed",
				})
			case "heard":
				n.Heard = ago
			case "since":
				n.CaughtUpSince = ago
			case "lag":
				n.Lag = uint64(seconds)
			case "voters":
				n.Voters = []raft.ServerID{raft.ServerID(value)}
				if slices.Compare(n.Voters, v.voters) > 0 {
					v.voters = n.Voters
				}
			case "undurable":
				n.Undurable = seconds
			case "copying":
				var seqs segments.Seqs
				fmt.Sscanf(value, "%d-%d", &seqs.First, &seqs.Last)
				n.Incomplete, n.Undurable, n.Leader = true, 1, v.self
				n.MissingSeqs = append(n.MissingSeqs, seqs)
			case "full":
				n.Fault, n.Leader = "has a nearly full disk", v.self
			case "cut":
				n.Fault = "is not ready"
			case "new":
				n.Applied = 0
			case "other":
				n.Incarnation = 2
			case "features":
				n.Features = raftfsm.FeatureLevel(seconds)
			default:
				t.Fatalf("unknown word %q", w)
			}
		}
		v.reports[s.ID] = n
		if i == 0 {
			v.features, v.newest = 1, n.Features
		}
		switch words[1] {
		case "non-voter":
			s.Suffrage = raft.Nonvoter
			fallthrough
		case "voter":
			v.servers = append(v.servers, s)
		}
	}
	return v
}

// TestDecisions runs the cases in testdata. They show the next step, the successor of the leader, whether each node may
// be removed, and the next feature level.
func TestDecisions(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) { datadriven.RunTest(t, path, decide) })
}

func decide(t *testing.T, d *datadriven.TestData) string {
	v := parse(t, d.Input)
	var b strings.Builder
	switch d.Cmd {
	case "next":
		s, due := v.next()
		if !due {
			return "no step is due\n"
		}
		fmt.Fprintf(&b, "%s of %s, because %s\n", s.kind, s.server.ID, s.why)
	case "remove":
		for _, s := range v.servers {
			fmt.Fprintf(&b, "%s: %v\n", s.ID, v.mayLose(s.ID))
		}
	case "last-copy":
		fmt.Fprintln(&b, v.mayLoseFiles("n2"))
	case "count":
		v.voters = Of(v.servers)
		q := v.countVoters("")
		fmt.Fprintf(&b, "%d healthy, %d spare, %d copies\n", q.Healthy(), q.Spare(), v.leastCopies())
	case "features":
		running := map[raft.ServerID]bool{v.self: true}
		for id, n := range v.reports {
			running[id] = running[id] || n.Fresh(v.now)
		}
		next, due := v.nextFeatures(running)
		fmt.Fprintf(&b, "due %v, level %d; wait reason: %s\n", due, next, v.featuresWaitReason())
	case "successor":
		s, err := v.successor("")
		fmt.Fprintf(&b, "best: %s %v\n", s.ID, err)
		for _, id := range append([]raft.Server{{ID: "nobody"}}, v.servers...) {
			_, err := v.successor(id.ID)
			fmt.Fprintf(&b, "%s: %v\n", id.ID, err)
		}
	}
	return b.String()
}

// TestConverges: from any configuration, a few steps lead to what the member list says. Each step changes one server,
// and there is always a voter.
func TestConverges(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		v := view{self: "n0", now: noon, steady: time.Second, reports: map[raft.ServerID]Report{}}
		for i := range rapid.IntRange(1, 7).Draw(t, "nodes") {
			id := fmt.Sprintf("n%d", i)
			if i == 0 || rapid.Bool().Draw(t, "configured") {
				s := raft.Server{ID: raft.ServerID(id)}
				if i > 0 && rapid.Bool().Draw(t, "non-voter") {
					s.Suffrage = raft.Nonvoter
				}
				v.servers = append(v.servers, s)
			}
			if rapid.Bool().Draw(t, "listed") {
				removed := rapid.Bool().Draw(t, "removed")
				v.list = append(v.list, members.Member{
					ID: id, Incarnation: 1, Changed: 1, Removed: removed, Voter: !removed && rapid.Bool().Draw(t, "voter"),
				})
			}
			v.reports[raft.ServerID(id)] = Report{
				Health: Health{Incarnation: 1, Applied: 1}, Heard: noon, CaughtUpSince: noon.Add(-time.Minute),
			}
		}
		for steps := 0; ; steps++ {
			s, due := v.next()
			if !due {
				break
			}
			if steps > 3*len(v.servers)+3 {
				t.Fatalf("the steps don't end: %+v", v)
			}
			v = v.after(t, s)
			if v.others("") == 0 {
				t.Fatalf("no voter is left: %+v", v)
			}
		}
		stay := 0
		for _, s := range v.servers {
			if m, known := v.list.Find(string(s.ID)); !known && s.Suffrage == raft.Voter || m.Voter {
				stay++
			}
		}
		for _, s := range v.servers {
			m, known := v.list.Find(string(s.ID))
			wrong := known && (m.Removed || m.Voter != (s.Suffrage == raft.Voter))
			if wrong && stay > 0 {
				t.Fatalf("%s still has the wrong role: %+v", s.ID, v)
			}
		}
	})
}

// TestStepsKeepAMajority: if a majority of the voters is alive, no step changes that, whichever nodes must leave.
func TestStepsKeepAMajority(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		v := view{self: "n0", now: noon, reports: map[raft.ServerID]Report{}}
		for i := range rapid.IntRange(2, 5).Draw(t, "nodes") {
			id := fmt.Sprintf("n%d", i)
			role := rapid.SampledFrom([]string{"voter", "demoted", "removed"}).Draw(t, "role")
			v.servers = append(v.servers, raft.Server{ID: raft.ServerID(id)})
			v.list = append(v.list, members.Member{ID: id, Voter: role == "voter", Removed: role == "removed"})
			if i == 0 || rapid.Bool().Draw(t, "alive") {
				v.reports[raft.ServerID(id)] = Report{Heard: noon, CaughtUpSince: noon}
			}
		}
		works := func() bool {
			voters := Of(v.servers)
			dead := slices.DeleteFunc(slices.Clone(voters), func(id raft.ServerID) bool { return v.reports[id].Fresh(noon) })
			return 2*len(dead) < len(voters)
		}
		for s, due := v.next(); due && works(); s, due = v.next() {
			if v = v.after(t, s); !works() {
				t.Fatalf("no majority is alive after %+v: %+v", s, v)
			}
		}
	})
}

// after returns the view after a step.
func (v view) after(t *rapid.T, s step) view {
	v.servers = slices.Clone(v.servers)
	i := slices.IndexFunc(v.servers, func(x raft.Server) bool { return x.ID == s.server.ID })
	if i < 0 {
		t.Fatalf("a step for an unknown server: %+v", s)
	}
	if (v.self == s.server.ID) != (s.kind == stepTransfer) {
		t.Fatalf("the leader can't take this step itself: %+v", s)
	}
	switch s.kind {
	case stepRemove:
		v.servers = slices.Delete(v.servers, i, i+1)
	case stepDemote:
		v.servers[i].Suffrage = raft.Nonvoter
	case stepPromote:
		v.servers[i].Suffrage = raft.Voter
	case stepTransfer:
		to, err := v.successor("")
		if err != nil || to.ID == v.self || to.Suffrage != raft.Voter {
			t.Fatalf("leadership goes to %+v, %v", to, err)
		}
		v.self = to.ID
	}
	return v
}

// starting is a node whose Raft doesn't run yet. Its member list is empty at first.
type starting struct {
	Node
	Raft
	others members.List
	asked  bool
}

func (s *starting) Servers() []raft.Server { return nil }
func (s *starting) Health() Health         { return Health{} }

func (s *starting) Members() (members.List, <-chan struct{}) {
	if !s.asked {
		s.asked = true
		return nil, nil
	}
	return s.others, nil
}

func (s *starting) Ask(context.Context, raft.ServerID, raftfsm.Clock) (Health, error) {
	return Health{Leader: "n2", Voters: []raft.ServerID{"n2", "n3"}}, nil
}

// TestRemovedBeforeRaftRuns: a node with much data can learn that it was removed before Raft has started. The
// leader has joined while that node was down.
func TestRemovedBeforeRaftRuns(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	others := members.List{{ID: "n3", Voter: true}}
	node := &starting{others: others}
	r := New(Options{
		Node:  node,
		Raft:  node,
		ID:    "n1",
		Clock: NewClock(time.Now, hclog.NewNullLogger()),
		Log:   hclog.NewNullLogger(),
	})
	if removed := (&RemovedError{"n1"}); r.AwaitRemoval(ctx, removed) != error(removed) {
		t.Error("the node waits, although the others don't need its vote")
	}
}

// TestMayLose: a node can be removed only if a majority of the other voters is alive. If the node is alive too, a
// majority of them must have all files.
func TestMayLose(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		v := view{self: "n0", now: noon, steady: time.Second, reports: map[raft.ServerID]Report{}}
		alive, complete := map[raft.ServerID]bool{}, map[raft.ServerID]bool{}
		for i := range rapid.IntRange(1, 7).Draw(t, "nodes") {
			id := raft.ServerID(fmt.Sprintf("n%d", i))
			v.servers = append(v.servers, raft.Server{ID: id})
			alive[id] = i == 0 || rapid.Bool().Draw(t, "alive")
			if alive[id] {
				complete[id] = rapid.Bool().Draw(t, "complete")
				n := Report{Heard: noon}
				if !complete[id] {
					n.Undurable = 1
				}
				v.reports[id] = n
			}
		}
		for _, s := range v.servers {
			voters, living, withFiles := 0, 0, 0
			for _, o := range v.servers {
				if o.ID != s.ID {
					voters++
					if alive[o.ID] {
						living++
					}
					if complete[o.ID] {
						withFiles++
					}
				}
			}
			err := v.mayLose(s.ID)
			var r *Refusal
			if ok := voters > 0 && 2*living > voters && (2*withFiles > voters || !alive[s.ID]); ok != (err == nil) ||
				err != nil && !errors.As(err, &r) {
				t.Fatalf("%s of %v, alive %v: %v", s.ID, v.servers, alive, err)
			}
		}
	})
}

// TestMajorityOf: the result is what a majority is known to have. It is negative if no majority can succeed, whatever
// the other voters (0) answer later.
func TestMajorityOf(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		answers := rapid.SliceOfN(rapid.SampledFrom([]int{-1, 0, 0, 1, 2, 5}), 1, 7).Draw(t, "answers")
		slices.Sort(answers)
		majority := func(unknown int) (most int) {
			for n := -1; n <= 9; n++ {
				have := 0
				for _, a := range answers {
					if a == 0 {
						a = unknown
					}
					if a >= n {
						have++
					}
				}
				if 2*have > len(answers) {
					most = n
				}
			}
			return most
		}
		want := 0
		if worst, best := majority(-1), majority(9); worst > 0 {
			want = worst
		} else if best < 0 {
			want = -1
		}
		if got := majorityOf(answers); got != want {
			t.Fatalf("%v: %d, want %d", answers, got, want)
		}
	})
	if majorityOf(nil) != 0 {
		t.Error("without voters, a majority has something")
	}
}
