//go:build linux

package faults

import (
	"context"
	"syscall"

	"chorale/internal/wait"
	"chorale/jepsen/chaos/faultfs"
	"chorale/jepsen/chaos/testbed"
)

func init() {
	register(Fault{
		Name:    "disk-error",
		Summary: "make calls to the disk fail with EIO",
		Details: "As on Linux, data whose fsync has failed stays in the page cache, but never reaches the disk. " +
			"The node may exit. It is restarted at once, with the same disk and the same cache.",
		Needs:   testbed.Disks,
		Targets: anyNodes,
		Options: []Option{
			{Name: "call", Help: "which calls fail", Values: []string{"sync", "sync", "write", "read", "create", "rename"}},
			{Name: "times", Help: "how often", Values: []string{"once", "always"}},
			{Name: fileOption.Name, Help: fileOption.Help, Values: []string{"*"}, Check: fileOption.Check},
		},
		Inject: func(ctx context.Context, e *Event) error {
			// Until the fault ends, an exit of a victim doesn't fail the run.
			for _, n := range e.Nodes {
				defer n.AllowExit()()
			}
			return e.withRule(ctx, faultfs.Rule{
				Ops:   []faultfs.Op{faultfs.Op(e.Options["call"])},
				Glob:  e.Options["file"],
				Errno: syscall.EIO,
				Once:  e.Options["times"] == "once",
			})
		},
	})
}

// withRule applies a rule to the disks of the victims for the duration of the fault. It then waits up to callWait until
// the rule has affected a call on each disk.
// A node makes some calls only rarely, and a fault that has hit none has tested nothing (ErrNoEffect).
func (e *Event) withRule(ctx context.Context, r faultfs.Rule) error {
	var hits []<-chan struct{}
	var removers []func() int
	for _, n := range e.Nodes {
		hit, remove := n.Disk(r)
		hits = append(hits, hit)
		removers = append(removers, remove)
	}

	err := e.Wait()
	ctx, cancel := context.WithTimeout(ctx, callWait)
	defer cancel()
	for _, hit := range hits {
		wait.For(ctx, hit)
	}

	calls := 0
	for _, remove := range removers {
		calls += remove()
	}
	if err == nil && calls == 0 {
		return ErrNoEffect
	}
	e.Notef("calls affected: %d", calls)
	return err
}
