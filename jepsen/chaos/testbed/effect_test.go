//go:build linux

package testbed

import (
	"errors"
	"testing"
	"testing/synctest"

	"chorale/jepsen/check/judge"
)

func TestEffect(t *testing.T) {
	leader, a, b, down := &Node{Name: "leader"}, &Node{Name: "a"}, &Node{Name: "b"}, &Node{Name: "down"}
	sample := func(n *Node, state string, term uint64) judge.Sample {
		return judge.Sample{Node: n.Name, State: state, Ready: state != "", Term: term}
	}

	for name, test := range map[string]struct {
		silenced []*Node
		cut      []Link
		then     judge.Sample
		want     string
	}{
		"killed":                {silenced: []*Node{a}, then: sample(a, "", 0), want: "shown"},
		"not killed":            {silenced: []*Node{a}, then: sample(a, "follower", 1), want: "idle"},
		"another node killed":   {silenced: []*Node{a}, then: sample(b, "", 0), want: "idle"},
		"one of two killed":     {silenced: []*Node{a, b}, then: sample(a, "", 0), want: "idle"},
		"already down":          {silenced: []*Node{down}, then: sample(down, "", 0), want: "invisible"},
		"deaf":                  {cut: []Link{{leader, a}}, then: sample(a, "candidate", 1), want: "shown"},
		"mute, new leader":      {cut: []Link{{a, leader}}, then: sample(a, "follower", 2), want: "shown"},
		"not cut":               {cut: []Link{{leader, a}}, then: sample(a, "follower", 1), want: "idle"},
		"one of two cut":        {cut: []Link{{leader, a}, {leader, b}}, then: sample(a, "candidate", 1), want: "idle"},
		"cut between followers": {cut: []Link{{a, b}}, then: sample(a, "follower", 1), want: "invisible"},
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
			effect := c.ExpectSilence(test.silenced)
			if test.cut != nil {
				effect = c.ExpectCut(test.cut)
			}
			c.samples = append(c.samples, test.then)

			got := "shown"
			if err := effect.Await(t.Context()); errors.Is(err, ErrIdleHook) {
				got = "idle"
			} else if err != nil {
				got = "invisible"
			}
			if got != test.want {
				t.Errorf("%s: the effect is %s, want %s", name, got, test.want)
			}
		})
	}
}
