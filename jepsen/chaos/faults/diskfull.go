//go:build linux

package faults

import (
	"context"
	"syscall"

	"chorale/jepsen/chaos/faultfs"
	"chorale/jepsen/chaos/testbed"
)

// No real disk fills up: the data directories are on faultfs, a file system in the tool's memory. For the fault's
// duration, withRule makes it refuse each call of the victims that creates or extends a file (Grow).
func init() {
	register(Fault{
		Name:    "disk-full",
		Summary: "leave no free space on the disk",
		Details: "Files can't grow, and deleting files doesn't help. The node must keep running, " +
			"and continue when there is space again.",
		Needs:   testbed.Disks,
		Targets: anyNodes,
		Inject: func(ctx context.Context, e *Event) error {
			return e.withRule(ctx, faultfs.Rule{Ops: []faultfs.Op{faultfs.Grow}, Errno: syscall.ENOSPC})
		},
	})
}
