//go:build linux

package faults

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"

	"chorale/jepsen/testbed"
)

func init() {
	register(Fault{
		Name:    "helix-log",
		Summary: "flip a bit in the Raft log of every node",
		Details: "All nodes are killed first. Each must refuse to run. Its damaged file is then restored, and nothing may be lost.",
		Needs:   testbed.Files,
		Alone:   true,
		Inject: func(ctx context.Context, e *Event) error {
			rands := e.rands(e.Cluster.Nodes)
			killed := testbed.Each(e.Cluster.Nodes, (*testbed.Node).Kill)
			return errors.Join(killed, testbed.Each(e.Cluster.Nodes, func(n *testbed.Node) error { return e.damageLog(ctx, n, rands[n]) }))
		},
	})
}

// damageLog flips a bit in the log of a node that is down, checks that the node refuses to run, and starts it with the intact log.
func (e *Event) damageLog(ctx context.Context, n *testbed.Node, rng *rand.Rand) error {
	var file string
	var intact []byte
	err := n.Edit(func(dir string) (err error) {
		if file, intact, err = largestLog(dir); err != nil {
			return err
		}
		// Avoid the padding, and the end of the file, where a crash can leave an incomplete write.
		at := max(len(bytes.TrimRight(intact[:rng.IntN(len(intact)/2+1)], "\x00"))-1, 0)
		damaged := bytes.Clone(intact)
		damaged[at] ^= 1 << rng.IntN(8)
		e.Notef("%s: flipped a bit in byte %d of %s", n.Name, at, filepath.Base(file))
		return os.WriteFile(file, damaged, 0o600)
	})
	if err != nil {
		return errors.Join(err, n.Start())
	}
	refused, err := n.TryStart(ctx)
	if err != nil {
		return err
	}
	if !refused || !n.HasLogged("the raft log is damaged") {
		e.Foundf("durable", "%s didn't notice the damage in its Raft log", n.Name)
		return nil
	}
	e.Notef("%s refused to run", n.Name)
	return errors.Join(n.Kill(), e.Hold(), n.Edit(func(string) error { return os.WriteFile(file, intact, 0o600) }), n.Start())
}

// largestLog returns the path and the contents of the largest file of a Raft log.
func largestLog(dir string) (file string, contents []byte, err error) {
	names, err := filesOf(dir, "log")
	for _, name := range names {
		b, failed := os.ReadFile(filepath.Join(dir, name))
		if err = cmp.Or(err, failed); len(b) > len(contents) {
			file, contents = filepath.Join(dir, name), b
		}
	}
	if err == nil && file == "" {
		err = ErrNoEffect
	}
	return file, contents, err
}
