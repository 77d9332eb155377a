//go:build linux

package faults

import (
	"context"
	"time"

	"chorale/jepsen/chaos/faultfs"
	"chorale/jepsen/chaos/testbed"
)

// withRule delays the calls for the fault's duration, in the file system that the tool serves (faultfs). Longest limits
// a random duration. Two faults that are Serial never overlap.
func init() {
	register(Fault{
		Name:    "disk-slow",
		Summary: "delay each sync of the disk, like a throttled cloud volume",
		Details: "The node must keep running. If it leads, each publish waits for its disk.",
		Needs:   testbed.Disks,
		Targets: anyNodes,
		Longest: 8 * time.Second,
		Serial:  true, // delays add up, and a node rightly exits if a write with several syncs takes 10 s
		Options: []Option{{
			Name:   "delay",
			Help:   "of each sync",
			Values: []string{"50ms", "300ms", "1s"},
			Check:  durationBetween(time.Millisecond, 2*time.Second),
		}},
		Inject: func(ctx context.Context, e *Event) error {
			return e.withRule(ctx, faultfs.Rule{Ops: []faultfs.Op{faultfs.Sync}, Delay: e.duration("delay")})
		},
	})
}
