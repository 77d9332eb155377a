//go:build linux

package faults

import (
	"context"

	"chorale/jepsen/chaos/testbed"
)

const blockSize = 4096

// This fault destroys synced data, so it needs a majority of intact nodes, and must overlap no other fault (Alone).
// damageFile kills the victim, edits a random file of the chosen kind, and later waits until the node works again.
func init() {
	register(Fault{
		Name:     "bad-block",
		Summary:  "replace a block of a file by zeros or by another block",
		Details:  "The disk has lost a synced write of 4 KiB, or has put it in the wrong place." + repairDetails,
		Needs:    testbed.Files,
		MinNodes: 3,
		Targets:  oneNode,
		Options: []Option{
			kindOption, {Name: "write", Help: "what happened to the write", Values: []string{"lost", "misplaced"}},
		},
		Alone: true,
		Inject: func(ctx context.Context, e *Event) error {
			return e.damageFile(ctx, func(n *testbed.Node, name string, b []byte) []byte {
				blocks := (len(b) + blockSize - 1) / blockSize
				i := e.Rand.IntN(blocks)
				block := b[i*blockSize : min((i+1)*blockSize, len(b))]

				clear(block)
				if e.Options["write"] == "misplaced" {
					copy(block, b[e.Rand.IntN(blocks)*blockSize:])
				}

				e.Notef("%s: replaced block %d of %s", n.Name, i, name)
				return b
			})
		},
	})
}
