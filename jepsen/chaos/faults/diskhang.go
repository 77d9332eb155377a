//go:build linux

package faults

import (
	"context"
	"time"

	"chorale/jepsen/chaos/faultfs"
	"chorale/jepsen/chaos/testbed"
)

// withRule blocks the calls for the fault's duration, in the file system that the tool serves (faultfs). Longest limits
// a random duration, and lets it exceed those 10 s. Without AllowExit, the node's exit would fail the run.
func init() {
	register(Fault{
		Name:    "disk-hang",
		Summary: "make all reads and writes of the disk hang",
		Details: "A leader with such a disk still sends heartbeats. The node is allowed to exit, " +
			"and does so if the disk hangs for 10 s.",
		Needs:   testbed.Disks,
		Targets: oneNode,
		Longest: 15 * time.Second,
		Inject: func(ctx context.Context, e *Event) error {
			for _, n := range e.Nodes {
				defer n.AllowExit()()
			}
			return e.withRule(ctx, faultfs.Rule{}) // the zero rule makes every call hang
		},
	})
}
