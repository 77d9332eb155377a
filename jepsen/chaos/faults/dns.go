//go:build linux

package faults

import (
	"context"
	"time"

	"chorale/jepsen/chaos/netns"
	"chorale/jepsen/chaos/testbed"
)

// Each node's host has its own name server, so the fault can hit single nodes. That server stays silent (none), or
// answers NXDOMAIN (unknown) or SERVFAIL (error). A target that is listed twice is drawn twice as often.
func init() {
	register(Fault{
		Name:    "dns",
		Summary: "keep the target from resolving names",
		Details: "With this fault, the nodes know each other by names. " +
			"Open connections need no names, so combine it with a fault such as kill. " +
			"A majority must still elect a leader.",
		Needs:   testbed.Names,
		Targets: []string{"all", "all", "leader", "follower"},
		Longest: 8 * time.Second,
		Options: []Option{
			{Name: "answer", Help: "what the name server says", Values: []string{"none", "unknown", "error"}},
		},
		Inject: func(_ context.Context, e *Event) error {
			for _, n := range e.Nodes {
				// This breaks the server now, and mends it when e.Wait has let the fault's duration pass.
				defer n.BreakNames(netns.Answer(e.Options["answer"]))()
			}
			return e.Wait()
		},
	})
}
