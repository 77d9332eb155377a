//go:build linux

package faults

import (
	"context"

	"chorale/jepsen/chaos/testbed"
)

// This fault destroys synced data, so it needs a majority of intact nodes, and must overlap no other fault (Alone).
// damageFile kills the victim, edits a random file of the chosen kind, and later waits until the node works again.
// A nil result deletes the file.
func init() {
	register(Fault{
		Name:     "truncate",
		Summary:  "shorten or delete a file",
		Details:  "The file loses a few bytes at its end, a random part, or all bytes, or it is deleted." + repairDetails,
		Needs:    testbed.Files,
		MinNodes: 3,
		Targets:  oneNode,
		Options:  []Option{kindOption, {Name: "lose", Help: "how much", Values: []string{"end", "part", "all", "file"}}},
		Alone:    true,
		Inject: func(ctx context.Context, e *Event) error {
			return e.damageFile(ctx, func(n *testbed.Node, name string, b []byte) []byte {
				size := 0
				switch e.Options["lose"] {
				case "file":
					e.Notef("%s: deleted %s", n.Name, name)
					return nil
				case "end":
					size = max(len(b)-1-e.Rand.IntN(64), 0)
				case "part":
					size = e.Rand.IntN(len(b))
				}

				e.Notef("%s: cut %s from %d to %d bytes", n.Name, name, len(b), size)
				return b[:size]
			})
		},
	})
}
