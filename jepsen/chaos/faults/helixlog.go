//go:build linux

package faults

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"

	"chorale/jepsen/chaos/testbed"
)

// A node could mistake damage for an incomplete write, and cut off its log there. If all did that, acknowledged
// messages would be lost. So each must refuse to run. No other fault overlaps with this one (Alone).
func init() {
	register(Fault{
		Name:    "helix-log",
		Summary: "flip a bit in the Raft log of every node",
		Details: "All nodes are killed first. Each must refuse to run. Its damaged file is then restored, " +
			"and nothing may be lost.",
		Needs: testbed.Files,
		Alone: true,
		Inject: func(ctx context.Context, e *Event) error {
			rands := e.rands(e.Cluster.Nodes)
			killed := testbed.Each(e.Cluster.Nodes, (*testbed.Node).Kill)
			return errors.Join(killed,
				testbed.Each(e.Cluster.Nodes, func(n *testbed.Node) error { return e.damageLog(ctx, n, rands[n]) }))
		},
	})
}

// damageLog flips a bit in the log of a node that is down, checks that the node refuses to run, and starts
// it with the intact log.
func (e *Event) damageLog(ctx context.Context, n *testbed.Node, rng *rand.Rand) error {
	var file string
	var intact []byte
	err := n.Edit(func(dir string) (err error) {
		if file, intact, err = largestLog(dir); err != nil {
			return err
		}
		at, ok := checkedByte(intact, rng)
		if !ok {
			return ErrNoEffect
		}

		damaged := bytes.Clone(intact)
		damaged[at] ^= 1 << rng.IntN(8)
		e.Notef("%s: flipped a bit in byte %d of %s", n.Name, at, filepath.Base(file))
		// The node must find the damage in the log itself. The file "end" isn't synced, so it may not be there to help.
		return errors.Join(os.WriteFile(file, damaged, 0o600), os.RemoveAll(filepath.Join(dir, "raft", "end")))
	})
	if err != nil {
		return errors.Join(err, n.Start())
	}

	refusal, err := n.TryStart(ctx)
	if err != nil {
		return err
	}
	if !strings.Contains(refusal, "the raft log is damaged") {
		e.Foundf("durable", "%s didn't notice the damage in its Raft log", n.Name)
		return nil
	}

	e.Notef("%s refused to run", n.Name)
	return errors.Join(n.Kill(), e.Wait(), n.Edit(func(string) error { return os.WriteFile(file, intact, 0o600) }),
		n.Start())
}

// checkedByte chooses a byte in a file of the Raft log whose damage a node must notice. It skips the padding and the
// seals, which have no checksum. It also skips the last frame, because damage there looks like an incomplete write.
// Here, a frame is one write to the log, and its first 8 bytes are its seal.
func checkedByte(log []byte, rng *rand.Rand) (at int, ok bool) {
	const block, seal = 4096, 8 // see package wal

	// A frame begins at a block, with the file's first 8 bytes plus the frame's offset. Find the last one.
	last := 0
	for i := block; i+seal <= len(log); i += block {
		if binary.LittleEndian.Uint64(log[i:]) == binary.LittleEndian.Uint64(log)+uint64(i) {
			last = i
		}
	}

	for last > 0 {
		if at = rng.IntN(last); at%block >= seal && log[at] != 0 {
			return at, true
		}
	}
	return 0, false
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
