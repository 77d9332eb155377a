//go:build linux

package faults

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"chorale/jepsen/chaos/testbed"
)

// This file has the steps that faults such as flip, truncate and bad-block share: kill a node, change its files,
// and start it again.
//
// The victims are e.Nodes. Node.Edit gives access to the data directory of a node that is down, and ErrNoEffect
// reports that a fault found nothing to break.

// kinds has patterns for the names of each kind of file in a data directory.
var kinds = map[string][]string{
	"data": {"*.seg"}, "log": {"*.wal"}, "vote": {"stable.db"}, "identity": {"identity.json"},
	"snapshot": {"state.bin"}, "snapshot-meta": {"meta.json"},
}

var kindOption = Option{
	Name:   "file",
	Help:   "the kind of file",
	Values: []string{"data", "data", "log", "vote", "snapshot", "snapshot-meta", "identity"},
}

// repairDetails is appended to the Details of each fault that calls Event.damage.
const repairDetails = " The node is killed first. It must then repair the damage or refuse to run. " +
	"If it refuses, it is emptied with 'chorale reset', and the cluster must take it back."

// filesOf returns the non-empty files of a kind, relative to the data directory.
func filesOf(dir, kind string) (out []string, err error) {
	err = fs.WalkDir(os.DirFS(dir), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}

		info, err := d.Info()
		if err == nil && info.Size() > 0 && slices.ContainsFunc(kinds[kind], func(pattern string) bool {
			ok, _ := filepath.Match(pattern, d.Name())
			return ok
		}) {
			out = append(out, name)
		}
		return err
	})
	return out, err
}

// damage kills the victims and calls edit to change their data directories. It then waits for the duration of the
// fault, and repairs the nodes.
func (e *Event) damage(ctx context.Context, edit func(n *testbed.Node, dir string) error) error {
	err := testbed.Each(e.Nodes, (*testbed.Node).Kill)
	for _, n := range e.Nodes {
		err = errors.Join(err, n.Edit(func(dir string) error { return edit(n, dir) }))
	}

	return e.waitThen(func() error {
		return testbed.Each(e.Nodes, func(n *testbed.Node) error {
			_, err := e.repair(ctx, n)
			return err
		})
	}, err)
}

// repair starts a damaged node, and resets it if it refuses to run. It tells the user what happened.
func (e *Event) repair(ctx context.Context, n *testbed.Node) (replaced bool, err error) {
	switch replaced, err = n.Repair(ctx); {
	case err != nil:
	case replaced:
		e.Notef("%s refused to run, and was reset", n.Name)
	default:
		e.Notef("%s runs with intact data files", n.Name)
	}
	return replaced, err
}

// damageFile is like damage, but edit changes the contents of a random file. The event's "file" option says which kind
// of file. If edit returns nil, the file is deleted.
func (e *Event) damageFile(ctx context.Context, edit func(n *testbed.Node, name string, b []byte) []byte) error {
	return e.damage(ctx, func(n *testbed.Node, dir string) error {
		names, err := filesOf(dir, e.Options[kindOption.Name])
		if err != nil || len(names) == 0 {
			return errors.Join(err, ErrNoEffect)
		}

		name := names[e.Rand.IntN(len(names))]
		return rewrite(filepath.Join(dir, name), func(b []byte) []byte { return edit(n, name, b) })
	})
}

// rewrite replaces the contents of a file with the result of edit. A nil result deletes the file.
func rewrite(file string, edit func([]byte) []byte) error {
	b, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	if b = edit(b); b == nil {
		return os.Remove(file)
	}
	return os.WriteFile(file, b, 0o600)
}
