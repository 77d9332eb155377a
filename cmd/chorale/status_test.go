package main

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"

	"chorale/api"
	"chorale/client"
	"chorale/cmd/internal/cli"
	"chorale/node/status"
)

func TestOtherMembers(t *testing.T) {
	members := []*api.MemberStatus{
		{NodeId: "n1", ApiAddress: "h1:1"}, {NodeId: "n2", ApiAddress: "h2:1"},
		{NodeId: "n3", ApiAddress: "h3:1"}, {NodeId: "n4"},
	}
	up := func(id, address string) cli.NodeStatus {
		return cli.NodeStatus{Address: address, Status: &api.GetStatusResponse{NodeId: id, Members: members}}
	}
	down := cli.NodeStatus{Address: "h2:1", Err: errors.New("down")}
	for name, test := range map[string]struct {
		nodes    []cli.NodeStatus
		want     []string
		answered bool
	}{
		"one":             {[]cli.NodeStatus{up("n1", "h1:1")}, []string{"h2:1", "h3:1"}, true},
		"another address": {[]cli.NodeStatus{up("n1", "alias:1")}, []string{"h2:1", "h3:1"}, true},
		"one is down":     {[]cli.NodeStatus{down, up("n1", "h1:1")}, []string{"h3:1"}, true},
		"all but one":     {[]cli.NodeStatus{up("n1", "h1:1"), down, up("n3", "h3:1")}, nil, true},
		"all are down":    {[]cli.NodeStatus{down}, nil, false},
	} {
		got, answered := otherMembers(test.nodes)
		if !slices.Equal(got, test.want) || answered != test.answered {
			t.Errorf("%s: got %v, %v", name, got, answered)
		}
	}
}

func TestPrintStatus(t *testing.T) {
	members := []*api.MemberStatus{
		{NodeId: "a", Voter: true}, {NodeId: "b"}, {NodeId: "c", ApiAddress: "c:1", Gossip: "drained"},
	}
	shared := &api.Problem{Severity: "note", Summary: "one voter", Text: "add two"}
	var out bytes.Buffer
	err := printStatus(&out, []cli.NodeStatus{
		{Address: "a:1", Status: &api.GetStatusResponse{
			ClusterId: "c1", NodeId: "a", State: "follower", LastSeq: 100, Members: members,
			LastTime: api.Timestamp(1), Subscriptions: 1200,
			Disk:     &api.DiskStatus{FreeBytes: 1 << 30, TotalBytes: 4 << 30},
			Quorum:   &api.Quorum{Voters: 1, HealthyVoters: 1, Copies: 1},
			Problems: []*api.Problem{shared, {Severity: "critical", Summary: "b is refused", Text: "hearsay"}},
		}},
		{Address: "b:1", Status: &api.GetStatusResponse{
			NodeId: "b", State: "follower", LastSeq: 90, Members: members, NotReady: "catching up",
			History:  &api.HistoryStatus{Bytes: 100 << 20, MissingFiles: 3},
			Fetch:    &api.FetchStatus{MissingBytes: 95 << 20, PartialBytes: 4 << 20},
			Problems: []*api.Problem{shared, {Severity: "critical", Summary: "b is refused", Text: "details"}},
		}},
	})
	const want = `cluster  c1
leader   none
voters   1 of 1 healthy, can lose 0 voters
copies   1 or more of each data file
stream   seq 0 to 100, the last at 1970-01-01 00:00:00 UTC
topics   0

No leader is known. To elect one, a majority of the voters must run and reach each other.
Until then, clients can't publish, and the nodes may have more messages than they show.
All voters seem to be running, but the nodes need some seconds to notice a crash.
If this lasts, check the voters' --advertise and --raft-addr, and the firewall.

NODE  ROLE       HEALTH     LAST SEQ  BEHIND  FILES             DISK FREE  SUBSCRIPTIONS  API
a     follower   ready      100       0       0 B               1 GiB      1,200          a:1
b     non-voter  not ready  90        10      9 MiB of 100 MiB  -          0              b:1
c     non-voter  drained                                                                  c:1

critical: b is refused: details

note: one voter: add two
`
	if err != nil || out.String() != want {
		t.Errorf("%v, got\n%swant\n%s", err, out.String(), want)
	}
	out.Reset()
	err = printStatus(&out, []cli.NodeStatus{{Status: &api.GetStatusResponse{NodeId: "restarted"}}})
	if err != nil || !strings.Contains(out.String(), "unknown until") || strings.Contains(out.String(), "empty") {
		t.Errorf("%v, got\n%s", err, &out)
	}
}

// TestEmptyNodesNeedNoElection covers new nodes before chorale init. They have no voters that an operator could start.
func TestEmptyNodesNeedNoElection(t *testing.T) {
	for _, isVoter := range []bool{false, true} {
		node := &api.GetStatusResponse{NodeId: "a", Members: []*api.MemberStatus{{NodeId: "a", Voter: isVoter}}}
		var out bytes.Buffer
		err := printStatus(&out, []cli.NodeStatus{{Status: node}})
		if err != nil || strings.Contains(out.String(), "No leader is known") != isVoter {
			t.Errorf("the node is a voter: %t: %v, got\n%s", isVoter, err, &out)
		}
	}
}

// TestAdviceWithoutALeader checks that the advice fits the reason why there is no election.
func TestAdviceWithoutALeader(t *testing.T) {
	const (
		start   = "Start the voters that are down"
		space   = "their disks are full: b"
		network = "--raft-addr, and the firewall"
	)
	members := []*api.MemberStatus{
		{NodeId: "a", Voter: true}, {NodeId: "b", Voter: true}, {NodeId: "c", Voter: true}, {NodeId: "reader"},
	}
	running := func(id string, full bool) cli.NodeStatus {
		return cli.NodeStatus{Status: &api.GetStatusResponse{NodeId: id, Members: members, Disk: &api.DiskStatus{Low: full}}}
	}
	a, down := running("a", false), cli.NodeStatus{Err: client.ErrUnavailable}

	leader, hasReserve := running("a", false), running("b", true)
	leader.Status.LeaderId = "a"
	hasReserve.Status.Disk.FreeBytes = 100 << 20
	stuck := running("a", false) // it was elected, but can't commit its first entry
	stuck.Status.LeaderId = "a"
	stuck.Status.Problems = []*api.Problem{{Kind: string(status.KindMemberDown), Summary: "b doesn't answer the leader"}}

	for name, test := range map[string]struct {
		nodes []cli.NodeStatus
		want  []string
	}{
		"two are down":     {[]cli.NodeStatus{a, down, down}, []string{start}},
		"two are full":     {[]cli.NodeStatus{a, running("b", true), running("c", true)}, []string{space}},
		"one of each":      {[]cli.NodeStatus{a, running("b", true), down}, []string{start, space}},
		"all are running":  {[]cli.NodeStatus{a, running("b", false), running("c", false)}, []string{network}},
		"a full non-voter": {[]cli.NodeStatus{a, running("reader", true)}, []string{start}},

		"a leader, two without space": {[]cli.NodeStatus{leader, running("b", true), running("c", true)}, []string{space}},
		"a leader, one of each":       {[]cli.NodeStatus{leader, running("b", true), down}, []string{start, space}},
		"a leader, one without space": {[]cli.NodeStatus{leader, running("b", true), running("c", false)}, nil},
		"a leader, and a reserve":     {[]cli.NodeStatus{leader, hasReserve, running("c", true)}, nil},
		"a new leader that is stuck":  {[]cli.NodeStatus{stuck, running("b", true), running("c", true)}, []string{space}},
	} {
		var out bytes.Buffer
		err := printStatus(&out, test.nodes)
		for _, advice := range []string{start, space, network, "check its --advertise"} {
			if err != nil || strings.Contains(out.String(), advice) != slices.Contains(test.want, advice) {
				t.Errorf("%s, %q: %v, got\n%s", name, advice, err, &out)
			}
		}
	}
}

// TestFiguresOfASilentLeader covers the seconds after a leader has failed, in which followers repeat its last report.
func TestFiguresOfASilentLeader(t *testing.T) {
	follower := cli.NodeStatus{Status: &api.GetStatusResponse{
		ClusterId: "c1", NodeId: "a", LeaderId: "b", LastSeq: 1, Quorum: &api.Quorum{Voters: 3, HealthyVoters: 3},
	}}
	for name, leader := range map[string]cli.NodeStatus{
		"silent":  {Err: client.ErrUnavailable},
		"working": {Status: &api.GetStatusResponse{NodeId: "b", State: "leader", LeaderId: "b"}},
	} {
		var out bytes.Buffer
		err := printStatus(&out, []cli.NodeStatus{follower, leader})
		if err != nil || strings.Contains(out.String(), "may be outdated") != (name == "silent") {
			t.Errorf("%s: %v, got\n%s", name, err, &out)
		}
	}
}

func TestStatusShowsACrowd(t *testing.T) {
	var out strings.Builder
	err := printStatus(&out, []cli.NodeStatus{
		{Status: &api.GetStatusResponse{NodeId: "a", Recovering: 400, RecoveriesWaiting: 398}},
		{Status: &api.GetStatusResponse{NodeId: "b", Recovering: 100, RecoveriesWaiting: 90}},
	})
	want := "readers  500 recovering (reading old messages), 488 waiting"
	if err != nil || !strings.Contains(out.String(), want) {
		t.Errorf("%v, got\n%swant %q", err, &out, want)
	}
}

func TestAnswerBeatsNoAnswer(t *testing.T) {
	for _, want := range []error{client.ErrDenied, client.ErrNotReady, client.ErrTLS} {
		err := new(cli.Connection).Unreachable([]cli.NodeStatus{{Err: client.ErrUnavailable}, {Err: want}})
		if !errors.Is(err, want) || strings.Contains(err.Error(), "Is a node running") {
			t.Errorf("got %v, want %v", err, want)
		}
	}
}

// TestWrongAdvertise covers a member that answers this command at another address than the one that the leader dials.
func TestWrongAdvertise(t *testing.T) {
	node := func(id, role, addressOfB string) cli.NodeStatus {
		return cli.NodeStatus{Address: id + ":1", Status: &api.GetStatusResponse{
			ClusterId: "c1", NodeId: id, State: role, LeaderId: "a",
			Members:  []*api.MemberStatus{{NodeId: "b", ApiAddress: addressOfB}},
			Problems: []*api.Problem{{Kind: "member_down", Summary: "b doesn't answer the leader", Text: "Start it"}},
		}}
	}

	var out bytes.Buffer
	err := printStatus(&out, []cli.NodeStatus{node("b", "follower", "new:1"), node("a", "leader", "wrong:1")})
	const want = "the node is running, so check its --advertise and --api-addr, and the firewall, " +
		"because the leader dials it at wrong:1"
	if err != nil || !strings.Contains(out.String(), want) || strings.Contains(out.String(), "Start it") {
		t.Errorf("%v, got\n%s", err, &out)
	}
}

// TestRunningMemberIsNotDown checks that the status advises to start or remove a member only if it doesn't answer.
func TestRunningMemberIsNotDown(t *testing.T) {
	leader := cli.NodeStatus{Address: "a:1", Status: &api.GetStatusResponse{
		NodeId: "a", Members: []*api.MemberStatus{{NodeId: "b", ApiAddress: "b:1", Gossip: "alive"}},
		Problems: []*api.Problem{{Kind: "member_down", Summary: "b doesn't answer the leader", Text: "Start it"}},
	}}
	for name, b := range map[string]cli.NodeStatus{
		"down":    {Address: "b:1", Err: client.ErrUnavailable},
		"empty":   {Address: "b:1", Err: client.ErrNotReady},
		"refused": {Address: "b:1", Status: &api.GetStatusResponse{NodeId: "b", State: "refused", NotReady: "a copy"}},
	} {
		var out bytes.Buffer
		err := printStatus(&out, []cli.NodeStatus{leader, b})
		for _, text := range []string{"Start it", "unreachable"} {
			if err != nil || strings.Contains(out.String(), text) != (name == "down") {
				t.Errorf("%s, %q: %v, got\n%s", name, text, err, &out)
			}
		}
	}
}

// TestLastResort checks that the view of a node that is cut off doesn't make a working cluster look lost.
func TestLastResort(t *testing.T) {
	cutOff := cli.NodeStatus{Status: &api.GetStatusResponse{
		NodeId: "a", Problems: []*api.Problem{{Kind: "no_majority", Summary: "too few voters"}},
	}}
	for name, other := range map[string]cli.NodeStatus{
		"lost":    {Err: client.ErrUnavailable},
		"working": {Status: &api.GetStatusResponse{NodeId: "b", State: "leader", LeaderId: "b"}},
	} {
		var out bytes.Buffer
		err := printStatus(&out, []cli.NodeStatus{cutOff, other})
		for _, text := range []string{"recover-quorum", "too few voters"} {
			if err != nil || strings.Contains(out.String(), text) != (name == "lost") {
				t.Errorf("%s, %q: %v, got\n%s", name, text, err, &out)
			}
		}
	}
}
