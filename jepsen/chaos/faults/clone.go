//go:build linux

package faults

import (
	"context"
	"errors"
	"strings"

	"chorale/jepsen/chaos/testbed"
)

var copiedOption = Option{
	Name: "copied", Help: "the state of the original when it is copied", Values: []string{"running", "running", "stopped"},
}

// Two processes with one ID could vote twice in a term, so the cluster must refuse one. The fault overlaps no other
// (Alone). waitThen gets the result of the start, waits for the fault's duration, and then runs the check.
func init() {
	register(Fault{
		Name:    "clone",
		Summary: "run a copy of the data directory next to the original",
		Details: "The clone starts on another host, with the same ID. It must refuse to run because it is a copy, " +
			"and the original must keep running.",
		Needs:   testbed.Files,
		Targets: oneNode,
		Options: []Option{copiedOption},
		Alone:   true,
		Inject: func(ctx context.Context, e *Event) error {
			return e.withClones(ctx, func(_, clone *testbed.Node) error {
				return e.waitThen(func() error { return e.awaitRefusal(ctx, clone) }, clone.Start())
			})
		},
	})
}

// awaitRefusal checks that a clone refuses to run. It returns ErrNoEffect if the clone has an unrelated reason.
func (e *Event) awaitRefusal(ctx context.Context, clone *testbed.Node) error {
	refusal, err := clone.AwaitDecision(ctx)
	switch {
	case err != nil:
		return err
	case refusal == "":
		e.Foundf("members", "the cluster accepted %s while the original was running", clone.Name)
	case !strings.Contains(refusal, "must not run with this data directory"):
		e.Notef("%s %s", clone.Name, refusal)
		return ErrNoEffect
	}
	return nil
}

// withClones clones each victim in turn, and calls run before the clone has started.
// The original is paused or killed while it is copied, so that the copy shows one moment, like a disk snapshot.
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
