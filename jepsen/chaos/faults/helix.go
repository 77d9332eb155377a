//go:build linux

package faults

import (
	"context"
	"hash/crc32"
	"path/filepath"

	"chorale/jepsen/chaos/testbed"
)

// The damage is spread over all nodes, so the cluster can't count on one intact node, and must repair file by file.
// No other fault may overlap (Alone), because it could destroy the remaining copies.
func init() {
	register(Fault{
		Name:    "helix",
		Summary: "flip a bit in one copy of every data file, across all nodes",
		Details: "Each file is damaged on one node, and stays intact on the others. All nodes are killed first. " +
			"They must repair each other.",
		Needs:    testbed.Files,
		MinNodes: 3,
		Alone:    true,
		Inject: func(ctx context.Context, e *Event) error {
			nodes := e.Cluster.Nodes
			flipped := 0
			err := testbed.Each(nodes, (*testbed.Node).Kill)
			for i := 0; i < len(nodes) && err == nil; i++ {
				err = nodes[i].Edit(func(dir string) error {
					names, err := filesOf(dir, "data")
					for _, name := range names {
						// A file has the same name on all nodes, so its hash selects exactly one copy.
						if err == nil && crc32.ChecksumIEEE([]byte(name))%uint32(len(nodes)) == uint32(i) {
							flipped++
							err = rewrite(filepath.Join(dir, name), func(b []byte) []byte {
								b[e.Rand.IntN(len(b))] ^= 1 << e.Rand.IntN(8)
								return b
							})
						}
					}
					return err
				})
			}

			e.Notef("files damaged: %d", flipped)
			if err == nil && flipped == 0 {
				err = ErrNoEffect
			}

			if err := e.waitThen(func() error { return testbed.Each(nodes, (*testbed.Node).Start) }, err); err != nil {
				return err
			}
			// A node notices damage only when it reads it. AwaitIntact makes it read all files, until none is damaged.
			return testbed.Each(nodes, func(n *testbed.Node) error { return n.AwaitIntact(ctx) })
		},
	})
}
