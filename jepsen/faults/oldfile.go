//go:build linux

package faults

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"

	"chorale/jepsen/testbed"
)

func init() {
	register(Fault{
		Name:    "old-file",
		Summary: "restore older copies of one kind of file",
		Details: "The files are copied during a restart, and the node then runs for the duration of the fault. " +
			"Afterwards, the disk loses all later writes to these files." + repairDetails,
		Limitation: "A node doesn't notice an old vote, and may not notice that the end of its log is lost.",
		Needs:      testbed.Files,
		Targets:    []string{"leader"}, // the restart of a follower changes no vote
		Options:    []Option{{Name: kindOption.Name, Help: kindOption.Help, Values: []string{"log", "vote", "identity"}}},
		Alone:      true,
		Inject: func(ctx context.Context, e *Event) error {
			if err := e.copyAndRun(ctx); err != nil {
				return err
			}
			kind := e.Options[kindOption.Name]
			return testbed.Each(e.Nodes, func(n *testbed.Node) error {
				if err := errors.Join(n.Kill(), n.Edit(func(dir string) error { return restoreFiles(dir, kind) })); err != nil {
					return errors.Join(err, n.Start())
				}
				replaced, err := e.repair(ctx, n)
				switch {
				case replaced || err != nil:
				case kind == "vote":
					e.Limitedf("members", "%s runs with an old vote, so it could vote twice in a term", n.Name)
				case kind == "log":
					e.Limitedf("durable", "%s runs although its log has lost entries that it had acknowledged", n.Name)
				}
				return err
			})
		},
	})
}

// restoreFiles overwrites the files of a kind with their versions from saveCopy, and deletes the copy.
func restoreFiles(dir, kind string) error {
	names, err := filesOf(dir, kind)
	changed := false
	for _, name := range names {
		if old, missing := os.ReadFile(filepath.Join(dir+copySuffix, name)); missing == nil {
			err = errors.Join(err, rewrite(filepath.Join(dir, name), func(b []byte) []byte {
				changed = changed || !bytes.Equal(b, old)
				return old
			}))
		}
	}
	if err = errors.Join(err, os.RemoveAll(dir+copySuffix)); err == nil && !changed {
		return ErrNoEffect
	}
	return err
}
