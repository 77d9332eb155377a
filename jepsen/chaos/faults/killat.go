//go:build linux

package faults

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"chorale/jepsen/chaos/faultfs"
	"chorale/jepsen/chaos/testbed"
)

// stepWait is how long kill-at waits for its step.
const stepWait = 20 * time.Second

// steps maps each step to the system call that begins it.
var steps = map[string]struct {
	op   faultfs.Op
	glob string
}{
	"write-segment": {faultfs.Write, "*.seg.tmp"}, "rename-segment": {faultfs.Rename, "*.seg.tmp"},
	"write-merged": {faultfs.Write, "*-*.[0-9]*.tmp"}, "rename-merged": {faultfs.Rename, "*-*.[0-9]*.tmp"},
	"delete": {faultfs.Remove, "*.seg"},
}

// A kill at a random moment rarely hits these short steps. The tool serves the nodes' file system (faultfs), so it can
// recognize a step by its system call, without any hook in the node.
func init() {
	register(Fault{
		Name:    "kill-at",
		Summary: "kill -9 at a step of building, merging or deleting a data file",
		Details: "All target nodes are killed when the first one reaches the step. " +
			"The fault has no effect if none does within 20 s.",
		Needs:   testbed.Disks,
		Targets: []string{"leader", "follower", "all"},
		Options: []Option{
			{Name: "step", Help: "the step at which to kill", Values: slices.Sorted(maps.Keys(steps))}, downOption,
		},
		Inject: func(ctx context.Context, e *Event) error {
			// Leave time for the restart. If ctx ended, that would count as a stall of the cluster.
			deadline, _ := ctx.Deadline()
			waiting, cancel := context.WithTimeout(ctx, min(stepWait, time.Until(deadline)/2))
			defer cancel()

			var reached atomic.Bool
			step := steps[e.Options["step"]]
			return testbed.Each(e.Nodes, func(n *testbed.Node) error {
				// The rule blocks the system call, so the node stays at the step until it is killed.
				hit, remove := n.Disk(faultfs.Rule{Ops: []faultfs.Op{step.op}, Glob: step.glob})
				defer remove()
				select {
				case <-hit:
					e.Notef("%s reaches the step", n.Name)
					reached.Store(true)
					cancel()
				case <-waiting.Done():
				}
				if !reached.Load() {
					return ErrNoEffect
				}

				err := n.Kill()
				// The file system outlives the process, so the rule would block the next one, too.
				remove()
				return e.restart(err, n)
			})
		},
	})
}
