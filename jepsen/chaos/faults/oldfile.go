//go:build linux

package faults

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"

	"chorale/jepsen/chaos/testbed"
)

// This fault destroys synced data, so it needs a majority of intact nodes, and must overlap no other fault (Alone).
// The kinds of file are the WAL (log), stable.db (vote) and identity.json.
func init() {
	register(Fault{
		Name:    "old-file",
		Summary: "restore older copies of one kind of file",
		Details: "The files are copied. The node then runs for the duration of the fault, " +
			"and stores at least one new message. " +
			"Afterwards, the disk loses all later writes to these files." + repairDetails,
		Needs:    testbed.Files,
		MinNodes: 3,
		Targets:  []string{"leader"}, // the restart of a follower changes no vote
		Options:  []Option{{Name: kindOption.Name, Help: kindOption.Help, Values: []string{"log", "vote", "identity"}}},
		Alone:    true,
		Inject: func(ctx context.Context, e *Event) error {
			return testbed.Each(e.Nodes, func(n *testbed.Node) error { return e.loseWrites(ctx, n, e.Options[kindOption.Name]) })
		},
	})
}

// loseWrites copies a node's files, lets the node go on, and then restarts it with the old files of one kind.
func (e *Event) loseWrites(ctx context.Context, n *testbed.Node, kind string) error {
	old, err := os.MkdirTemp("", "chorale-chaos-copy")
	if err != nil {
		return err
	}
	defer os.RemoveAll(old)

	err = errors.Join(n.Pause(), n.CopyTo(ctx, old), n.Resume())
	if kind != "log" { // the vote and the identity change only at a restart
		err = errors.Join(err, n.Kill(), n.Start())
	}

	// Let the node store a message of the new term. Until then, it can't notice an old vote, which is a known limitation.
	if err := e.waitThen(func() error { return errors.Join(e.Traffic.Probe(ctx), n.CatchUp(ctx)) }, err); err != nil {
		return err
	}

	if err := errors.Join(n.Kill(), n.Edit(func(dir string) error { return restoreFiles(dir, old, kind) })); err != nil {
		return errors.Join(err, n.Start())
	}

	// repair starts the node. If it refuses to run, repair empties it, lets it join again, and returns true.
	replaced, err := e.repair(ctx, n)
	if kind == "vote" && !replaced && err == nil {
		e.Foundf("members", "%s runs with an old vote, so it could vote twice in a term", n.Name)
	}
	return err
}

// restoreFiles overwrites the files of a kind with their versions from the directory old.
func restoreFiles(dir, old, kind string) error {
	names, err := filesOf(dir, kind)
	changed := false
	for _, name := range names {
		if before, missing := os.ReadFile(filepath.Join(old, name)); missing == nil {
			err = errors.Join(err, rewrite(filepath.Join(dir, name), func(b []byte) []byte {
				changed = changed || !bytes.Equal(b, before)
				return before
			}))
		}
	}

	if err == nil && !changed {
		return ErrNoEffect
	}
	return err
}
