//go:build linux

package faults

import (
	"context"
	"errors"
	"os"

	"chorale/jepsen/chaos/testbed"
)

// The node loses entries that it has confirmed, as after the restore of a disk snapshot. So the fault needs a majority
// of intact nodes, and must overlap no other (Alone). e.damage kills the node, edits it, and waits until it works.
func init() {
	register(Fault{
		Name:    "old-copy",
		Summary: "restore an older copy of the data directory",
		Details: "The directory is copied during a restart, and the node then runs for the duration of the fault. " +
			"Afterwards, the copy replaces the directory." + repairDetails,
		Needs:    testbed.Files,
		MinNodes: 3,
		Targets:  oneNode,
		Alone:    true,
		Inject: func(ctx context.Context, e *Event) error {
			err := testbed.Each(e.Nodes, func(n *testbed.Node) error {
				return errors.Join(n.Kill(), n.Edit(saveCopy), n.Start())
			})
			if err := e.waitThen(func() error { return e.Cluster.AwaitReady(ctx) }, err); err != nil {
				return err
			}

			// The duration has passed already, so damage must not wait again.
			e.Wait = func() error { return nil }
			return e.damage(ctx, func(_ *testbed.Node, dir string) error { return restoreCopy(dir) })
		},
	})
}

// copySuffix turns the name of a data directory into the name of its copy.
const copySuffix = ".copy"

func saveCopy(dir string) error { return os.CopyFS(dir+copySuffix, os.DirFS(dir)) }

func restoreCopy(dir string) error {
	return errors.Join(os.RemoveAll(dir), os.Rename(dir+copySuffix, dir))
}
