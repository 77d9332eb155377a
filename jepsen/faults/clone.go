//go:build linux

package faults

import (
	"context"
	"errors"

	"chorale/jepsen/admin"
	"chorale/jepsen/testbed"
)

var copiedOption = Option{Name: "copied", Help: "the state of the original when it is copied", Values: []string{"running", "running", "stopped"}}

func init() {
	register(Fault{
		Name:    "clone",
		Summary: "run a copy of the data directory next to the original",
		Details: "The clone starts on another host, with the same ID. It must exit, and the original must keep running.",
		Needs:   testbed.Files,
		Targets: oneNode,
		Options: []Option{copiedOption},
		Alone:   true,
		Inject: func(ctx context.Context, e *Event) error {
			return e.withClones(ctx, func(_, clone *testbed.Node) error {
				return e.holdThen(func() error {
					return admin.Eventually(ctx, func() error {
						if clone.Exits() == 0 {
							return errors.New("the clone still runs")
						}
						return nil
					})
				}, clone.Start())
			})
		},
	})
}

// withClones clones one victim after the other, and calls run with a clone that hasn't started yet.
func (e *Event) withClones(ctx context.Context, run func(original, clone *testbed.Node) error) error {
	for _, n := range e.Nodes {
		halt, resume := n.Pause, n.Resume
		if e.Options[copiedOption.Name] == "stopped" {
			halt, resume = n.Kill, n.Start
		}
		err := halt()
		clone, failed := n.Clone(ctx)
		if err = errors.Join(err, failed, resume()); err == nil {
			err = e.Cluster.AwaitReady(ctx)
		}
		if err == nil {
			err = run(n, clone)
		}
		if clone != nil {
			err = errors.Join(err, clone.Discard())
		}
		if err != nil {
			return err
		}
	}
	return nil
}
