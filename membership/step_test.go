package membership

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/membership/voters"
	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/cockroachdb/datadriven"
	"github.com/hashicorp/raft"
)

// TestStep runs the transcripts in testdata/step. Each command changes what one node observes, and takes a step. The
// output lists the actions, after the uptime of the node. A Save shows the fields that it changes.
//
//	start [expect=N] [empty] [passive]  starts node "a"; "empty" gives it a new data directory first
//	      [join=ID]
//	init nodes=N                        asks for a cluster
//	gossip                              replaces the other nodes; see parseMember for the lines
//	replica [log] [cluster=N] [features=N] [voters=(ID,...)] [leads] [ready] [start-id=N changed=INDEX]
//	                                    replaces what the replica knows; "start-id" is from the member list
//	answer [cluster=N] [registered=INDEX] [error=TEXT] [refused=REASON]
//	wait for=DURATION                   takes a step after each State.Interval
//	disk full | disk free
//	disputed | unique | copied | stopping
//
// The Nth start has the start ID N, and would bootstrap the cluster N.
func TestStep(t *testing.T) {
	datadriven.Walk(t, "testdata/step", func(t *testing.T, path string) {
		n := &scriptedNode{t: t}
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			n.out.Reset()
			n.command(d)
			return n.out.String()
		})
	})
}

// scriptedNode performs the actions of Step in memory.
type scriptedNode struct {
	t     *testing.T
	out   strings.Builder
	state State
	seen  Observation // the next one

	seed     string // the node that --join names, even if gossip doesn't know it
	starts   int
	hasLog   bool
	diskFull bool
	asking   bool
	stopped  bool
}

// number returns a numeric argument, or 0 if it is missing.
func (n *scriptedNode) number(d *datadriven.TestData, key string) (v int) {
	d.MaybeScanArgs(n.t, key, &v)
	return v
}

func (n *scriptedNode) command(d *datadriven.TestData) {
	o := &n.seen
	switch d.Cmd {
	case "start":
		n.start(d)
	case "init":
		o.Init = n.number(d, "nodes")
	case "gossip":
		n.setGossip(d.Input)
	case "replica":
		n.setReplica(d)
	case "answer":
		n.setAnswer(d)
	case "wait":
		var length time.Duration
		d.ScanArgs(n.t, "for", &length)
		for end := o.Uptime + length; o.Uptime < end; n.step() {
			o.Uptime = min(end, o.Uptime+n.state.Interval())
		}
		return
	case "disk":
		n.diskFull = d.HasArg("full")
	case "disputed":
		o.Disputed = true
	case "unique":
		o.Passive = false
	case "copied":
		o.Copied = true
	case "stopping":
		o.Stopping = true
	default:
		n.t.Fatalf("command %q", d.Cmd)
	}
	n.step()
}

func (n *scriptedNode) start(d *datadriven.TestData) {
	id := n.seen.Identity
	if n.starts == 0 || d.HasArg("empty") {
		id = Identity{Directory: members.Directory{Incarnation: 1}}
		n.hasLog = false
	}
	if id.NeedsLog() && !n.hasLog {
		n.t.Fatalf("%s: the Raft log seems lost: %+v", d.Pos, id)
	}
	n.starts++
	n.asking = false
	n.stopped = false
	n.state = State{
		Settings: Settings{ID: "a", Expect: n.number(d, "expect"), Dir: "data", NewCluster: clusterID(n.starts)},
		HasData:  n.hasLog,
	}
	n.seed = ""
	n.state.HasSeeds = d.MaybeScanArgs(n.t, "join", &n.seed)
	n.seen = Observation{Identity: id.WithStartID("a", members.StartID(n.starts), ""), Passive: d.HasArg("passive")}
	n.announce(n.state.Announcement(id))
}

func clusterID(n int) raftfsm.ClusterID { return raftfsm.ClusterID{15: byte(n)} }

func (n *scriptedNode) setGossip(lines string) {
	g := GossipView{Self: n.seen.Gossip.Self, Changed: true}
	for line := range strings.Lines(lines) {
		line, isSeed := strings.CutSuffix(strings.TrimSpace(line), " seed")
		m := parseMember(n.t, line)
		g.Others = append(g.Others, m)
		if own := n.seen.Identity.Cluster; own == noCluster || m.Cluster == noCluster || m.Cluster == own {
			g.Peers = append(g.Peers, m)
		}
		if isSeed {
			g.Seeds = append(g.Seeds, m.ID)
		}
	}
	n.seen.Gossip = g
}

func (n *scriptedNode) setReplica(d *datadriven.TestData) {
	r := ReplicaView{
		Cluster:  clusterID(n.number(d, "cluster")),
		Features: raftfsm.FeatureLevel(n.number(d, "features")),
		HasLog:   d.HasArg("log"),
		Leads:    d.HasArg("leads"),
		Ready:    d.HasArg("ready"),
		Members: members.List{
			{
				ID: "a", Incarnation: 1,
				StartID: members.StartID(n.number(d, "start-id")), Changed: uint64(n.number(d, "changed")),
			},
		},
	}
	arg, _ := d.Arg("voters")
	for _, id := range arg.Vals {
		r.Servers = append(r.Servers, raft.Server{ID: raft.ServerID(id), Suffrage: raft.Voter})
	}
	n.seen.Replica = r
	n.hasLog = n.hasLog || r.HasLog
}

func (n *scriptedNode) setAnswer(d *datadriven.TestData) {
	if !n.asking {
		n.t.Fatalf("%s: no request is open", d.Pos)
	}
	n.asking = false
	a := &Answer{Cluster: clusterID(n.number(d, "cluster")), Registered: uint64(n.number(d, "registered"))}
	var text string
	if d.MaybeScanArgs(n.t, "error", &text) {
		a.Err = errors.New(text)
	}
	if d.MaybeScanArgs(n.t, "refused", &text) {
		a.Err = &voters.Refusal{Reason: text, Text: "the leader says " + text}
	}
	n.seen.Answer = a
}

// step calls Step and performs the actions.
func (n *scriptedNode) step() {
	if n.stopped {
		n.t.Fatal("the node has stopped")
	}
	o := n.seen
	o.Gossip.Seeds = nil
	for _, m := range n.state.PossibleSeeds(o) {
		if slices.Contains(n.seen.Gossip.Seeds, m.ID) || m.ID == n.seed {
			o.Gossip.Seeds = append(o.Gossip.Seeds, m.ID)
		}
	}
	next, actions := Step(n.state, o)
	if again, same := Step(n.state, o); !reflect.DeepEqual(again, next) || !reflect.DeepEqual(same, actions) {
		n.t.Errorf("Step isn't pure: it returns %+v and then %+v", actions, same)
	}
	n.state = next
	n.seen.Answer = nil
	n.seen.Init = 0
	n.seen.Disputed = false
	n.seen.Gossip.Changed = false
	for _, a := range actions {
		if !n.perform(a) {
			return
		}
	}
}

func (n *scriptedNode) print(format string, args ...any) {
	fmt.Fprintf(&n.out, "%.1fs %s\n", n.seen.Uptime.Seconds(), fmt.Sprintf(format, args...))
}

// perform returns false if the remaining actions must be dropped.
func (n *scriptedNode) perform(action Action) bool {
	switch a := action.(type) {
	case Report:
		n.print("report %s: %s", a.Choice, a.Why)
	case Reply:
		n.print("reply %s: %s", a.Choice, a.Why)
	case Save:
		changes := describeChanges(n.seen.Identity, a.Identity)
		if n.diskFull {
			n.print("fail to save %s: %s", changes, a.OnFailure)
			if a.OnFailure != WaitForSpace {
				return a.OnFailure == Ignore
			}
		}
		n.print("save %s", changes)
		n.seen.Identity = a.Identity
	case CreateLog:
		n.print("create the log with the voters %v", a.Voters)
		n.hasLog = true
	case Announce:
		n.print("announce cluster=%d data=%v bootstrapping=%v", a.Cluster[15], a.HasData, a.Founders != Founders{})
		n.announce(a)
	case StartRaft:
		n.print("start Raft, join_index=%d", a.JoinIndex)
	case Ask:
		if n.asking {
			n.t.Error("two requests are open")
		}
		n.asking = true
		n.print("ask %s: cluster=%d start-ids=%v data=%v", a.Node, a.Cluster[15], a.Request.StartIDs, a.Request.HasData)
	case Stop:
		n.stopped = true
		if a.Removed {
			n.print("wait until no other node needs this one's vote")
		}
		if _, final := errors.AsType[*NotMemberError](a.Err); final {
			n.print("stop for good: %v", a.Err)
		} else {
			n.print("stop: %v", a.Err)
		}
	}
	return true
}

func (n *scriptedNode) announce(a Announce) {
	n.seen.Gossip.Self = Member{ID: "a", Meta: Meta{Cluster: a.Cluster, HasData: a.HasData, Founders: a.Founders}}
}

// describeChanges lists the fields in which two identities differ, with their new values.
func describeChanges(before, after Identity) string {
	fields := func(id Identity) []string {
		return []string{
			fmt.Sprint("cluster=", id.Cluster[15]), fmt.Sprint("duplicate_id=", id.DuplicateID),
			fmt.Sprint("bootstrapping=", id.Bootstrapping()), fmt.Sprint("joining=", id.Joining),
			fmt.Sprint("join_index=", id.JoinIndex), fmt.Sprint("registered=", id.Registered),
			fmt.Sprint("start-ids=", id.StartIDs), fmt.Sprintf("features=%d", id.Features),
		}
	}
	var changes []string
	old := fields(before)
	for i, field := range fields(after) {
		if field != old[i] {
			changes = append(changes, field)
		}
	}
	if len(changes) == 0 {
		return "the same identity"
	}
	return strings.Join(changes, " ")
}
