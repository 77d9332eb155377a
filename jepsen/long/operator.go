package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/internal/inspect"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
)

// maintain does the planned work on the nodes, and fails if a node exits at any other time.
func (r *rig) maintain(ctx context.Context) error {
	for _, n := range r.cluster.Nodes {
		n.Rejoin(r.cluster.Nodes...) // without bootstrap-expect, as in a real deployment
	}
	for _, step := range []struct {
		at   time.Duration
		name string
		do   func(context.Context) error
	}{
		{r.Restart, "rolling restart", func(ctx context.Context) error { return r.survive(ctx, r.restartAll) }},
		{r.Replace, "replacement", func(ctx context.Context) error { return r.survive(ctx, r.replaceLeader) }},
		{0, "time of faults", r.injectFaults},
	} {
		r.did(step.name, 0)
		if err := r.watchNodes(ctx, step.at); err != nil {
			return err
		}
		end := r.begin(step.name)
		err := step.do(ctx)
		end()
		if err != nil && ctx.Err() == nil {
			return fmt.Errorf("the %s failed: %v", step.name, err)
		}
		r.say("the %s is done", step.name)
		r.did(step.name, 1)
	}
	r.maintained.Store(true)
	return r.watchNodes(ctx, math.MaxInt64)
}

// insist repeats a step while an election can explain its error, as an operator would.
func insist(ctx context.Context, step func(context.Context) error) (err error) {
	wait.Until(ctx, time.Second, func() bool {
		err = step(ctx)
		return !errors.Is(err, client.ErrUnavailable) && !errors.Is(err, client.ErrUncertain)
	})
	return err
}

// watchNodes waits until a time of the run. It fails if a node exits, or ctx ends.
func (r *rig) watchNodes(ctx context.Context, until time.Duration) error {
	for r.now() < until && wait.Sleep(ctx, retryEvery) {
		for _, n := range slices.Concat(r.cluster.Nodes, r.target.Nodes) {
			if wait.Closed(n.Exited()) {
				return fmt.Errorf("node %s has exited: see %s", n.Name, n.LogFile)
			}
		}
	}
	return ctx.Err()
}

// restartAll restarts one node after the other, as docs/how-to/operating.md describes.
func (r *rig) restartAll(ctx context.Context) error {
	for _, n := range r.cluster.Nodes {
		// The command refuses until the others have noticed that the previous node is back.
		err := wait.Retry(ctx, time.Second, func() error {
			if wait.Closed(n.Exited()) {
				return nil
			}
			return r.chorale(ctx, "drain", n.Name)
		})
		if err != nil {
			return err
		}
		if _, err := n.AwaitExit(ctx); err != nil {
			return err
		}
		if err := r.bringUp(ctx, n); err != nil {
			return err
		}
	}
	return nil
}

// replaceLeader kills the leader and destroys its disk. It then follows docs/how-to/runbooks/lost-node.md.
func (r *rig) replaceLeader(ctx context.Context) error {
	n, err := r.cluster.Leader(ctx)
	if err != nil {
		return err
	}
	r.say("killing %s", n.Name)
	if err := errors.Join(n.Kill(), os.RemoveAll(n.Dir)); err != nil {
		return err
	}
	wait.Sleep(ctx, r.Duration/200) // the operator needs time to notice
	if err := wait.Retry(ctx, time.Second, func() error {
		err := r.chorale(ctx, "members", "delete", n.Name, "--revoke", "--yes")
		if err != nil && strings.Contains(err.Error(), "was removed") { // the cluster refuses to remove it again
			return r.chorale(ctx, "certs", "revoke", "--node", n.Name, "--yes")
		}
		return err
	}); err != nil {
		return err
	}
	old := r.cluster.Certs.Files(n.Name)
	if err := errors.Join(os.Remove(old.Cert), os.Remove(old.Key)); err != nil { // Start creates new ones
		return err
	}
	return r.bringUp(ctx, n)
}

// bringUp starts a node, and waits until it is ready and votes.
func (r *rig) bringUp(ctx context.Context, n *procs.Node) error {
	if err := n.Start(); err != nil {
		return err
	}
	if err := n.AwaitReady(ctx, 0); err != nil {
		return err
	}
	return wait.Retry(ctx, retryEvery, func() error {
		list, err := inspect.Members(ctx, r.operator)
		if err == nil && !slices.ContainsFunc(list.Members, func(m *api.Member) bool {
			return m.NodeId == n.Name && m.Role == api.Member_VOTER && m.Gossip == "alive"
		}) {
			return fmt.Errorf("node %s doesn't vote", n.Name)
		}
		return err
	})
}

func (r *rig) backupDir() string { return filepath.Join(r.data, "backup") }

func (r *rig) backUp(ctx context.Context, _ int) error {
	return r.chorale(ctx, "backup", r.backupDir(), "--recipient", r.backupKey.Recipient().String())
}
