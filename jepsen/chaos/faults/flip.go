//go:build linux

package faults

import (
	"context"

	"chorale/jepsen/chaos/testbed"
)

// This fault destroys synced data, so it needs a majority of intact nodes, and must overlap no other fault (Alone).
// damageFile kills the victim, edits a random file of the chosen kind, and later waits until the node works again.
func init() {
	register(Fault{
		Name:     "flip",
		Summary:  "flip one bit of a file",
		Details:  "No client may ever get the damaged bytes." + repairDetails,
		Needs:    testbed.Files,
		MinNodes: 3,
		Targets:  oneNode,
		Options:  []Option{kindOption},
		Alone:    true,
		Inject: func(ctx context.Context, e *Event) error {
			return e.damageFile(ctx, func(n *testbed.Node, name string, b []byte) []byte {
				at := e.Rand.IntN(len(b))
				b[at] ^= 1 << e.Rand.IntN(8)
				e.Notef("%s: flipped a bit in byte %d of %s", n.Name, at, name)
				return b
			})
		},
	})
}
