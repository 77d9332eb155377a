//go:build linux

package testbed

import (
	"cmp"
	"errors"
	"testing"
	"testing/synctest"

	"chorale/jepsen/check/judge"
)

// The results of Effect.Await.
const (
	seen         = "seen"         // each node that the fault should hit has reported the expected state
	missing      = "missing"      // such a node went on as before, so the user's command for the fault doesn't work
	unobservable = "unobservable" // even a working command would change no node's state
)

// TestEffect checks how the tool decides whether a user's command has really injected a fault. Each case expects a
// fault in a cluster with a leader, the followers a and b, and a node that is already down. Then one node reports its
// state.
func TestEffect(t *testing.T) {
	leader, a, b, down := &Node{Name: "leader"}, &Node{Name: "a"}, &Node{Name: "b"}, &Node{Name: "down"}
	// A node that doesn't answer has the state "".
	sample := func(n *Node, state string, term uint64) judge.Sample {
		return judge.Sample{Node: n.Name, State: state, Ready: state != "", Term: term}
	}

	for name, test := range map[string]struct {
		killed []*Node      // the fault: either these nodes should stop,
		cut    []Link       // or these links should drop their packets
		after  judge.Sample // the first report after the fault
		end    judge.Sample // a later one, if the effect doesn't last
		want   string
	}{
		"killed":                {killed: []*Node{a}, after: sample(a, "", 0), want: seen},
		"not killed":            {killed: []*Node{a}, after: sample(a, "follower", 1), want: missing},
		"another node killed":   {killed: []*Node{a}, after: sample(b, "", 0), want: missing},
		"one of two killed":     {killed: []*Node{a, b}, after: sample(a, "", 0), want: missing},
		"silent only once":      {killed: []*Node{a}, after: sample(a, "", 0), end: sample(a, "follower", 1), want: missing},
		"already down":          {killed: []*Node{down}, after: sample(down, "", 0), want: unobservable},
		"cut from the leader":   {cut: []Link{{leader, a}}, after: sample(a, "candidate", 1), want: seen},
		"cut, and new leader":   {cut: []Link{{a, leader}}, after: sample(a, "follower", 2), want: seen},
		"not cut":               {cut: []Link{{leader, a}}, after: sample(a, "follower", 1), want: missing},
		"one of two cut":        {cut: []Link{{leader, a}, {leader, b}}, after: sample(a, "candidate", 1), want: missing},
		"cut between followers": {cut: []Link{{a, b}}, after: sample(a, "follower", 1), want: unobservable},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := &Cluster{
				Nodes:   []*Node{leader, a, b, down},
				config:  Config{Attach: &Attachment{}},
				samples: []judge.Sample{sample(a, "", 0)}, // from an earlier fault
				latest: map[*Node]judge.Sample{
					leader: sample(leader, "leader", 1), a: sample(a, "follower", 1), b: sample(b, "follower", 1),
				},
			}
			effect := c.ExpectSilence(test.killed)
			if test.cut != nil {
				effect = c.ExpectCut(test.cut)
			}
			c.samples = append(c.samples, test.after)
			for _, n := range c.Nodes {
				if last := cmp.Or(test.end, test.after); n.Name == last.Node {
					c.latest[n] = last
				}
			}

			got := seen
			if err := cmp.Or(effect.Await(t.Context()), effect.Lasts()); errors.Is(err, ErrIdleHook) {
				got = missing
			} else if err != nil {
				got = unobservable
			}
			if got != test.want {
				t.Errorf("%s: the effect is %s, want %s", name, got, test.want)
			}
		})
	}
}
