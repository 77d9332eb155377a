package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"
	"time"

	"chorale/internal/wait"
	"chorale/jepsen/procs"
)

// injectFaults injects each fault once, and then more until the time for faults is over. After each fault, all
// publishers and readers must go on by themselves.
func (r *rig) injectFaults(ctx context.Context) error {
	faults := []struct {
		name   string
		inject func(context.Context) error
	}{
		{"kill a node", func(ctx context.Context) error { return killAndStart(ctx, r.someNodes(1)) }},
		{"kill two nodes", func(ctx context.Context) error { return killAndStart(ctx, r.someNodes(2)) }},
		{"kill all nodes", func(ctx context.Context) error { return killAndStart(ctx, r.someNodes(3)) }},
		{"kill the mirror's target", func(ctx context.Context) error { return killAndStart(ctx, r.target.Nodes) }},
		{"pause the leader", r.pauseLeader},
		{"redeploy, and skip a bad message", r.redeploy},
		{"kill the mirror", r.killMirror},
		{"start a second mirror", func(ctx context.Context) error { return r.replaceMirror(ctx, false) }},
		{"pause the mirror while another takes over", func(ctx context.Context) error { return r.replaceMirror(ctx, true) }},
	}
	r.faulty.Store(true)
	defer r.faulty.Store(false)
	order := rand.Perm(len(faults))
	for i := 0; i < len(faults) || r.now() < r.Calm; i++ {
		f := faults[order[i%len(order)]]
		r.say("%s", f.name)
		if err := r.survive(ctx, f.inject); err != nil {
			return fmt.Errorf("%s: %w", f.name, err)
		}
		r.did(f.name, 1)
		wait.Sleep(ctx, rand.N(r.Duration/500))
	}
	return nil
}

// survive does something to the nodes or to the mirror. All clients must make progress before and after that.
func (r *rig) survive(ctx context.Context, disturb func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, 3*patience)
	defer cancel()
	for _, step := range []func(context.Context) error{r.awaitProgress, disturb, r.awaitProgress} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (r *rig) someNodes(count int) []*procs.Node {
	nodes := slices.Clone(r.cluster.Nodes)
	rand.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	return nodes[:count]
}

func killAndStart(ctx context.Context, nodes []*procs.Node) error {
	for _, n := range nodes {
		if err := n.Kill(); err != nil {
			return fmt.Errorf("node %s has exited by itself: see %s", n.Name, n.LogFile)
		}
	}
	for _, n := range nodes {
		wait.Sleep(ctx, rand.N(time.Second))
		if err := n.Start(); err != nil {
			return err
		}
	}
	for _, n := range nodes {
		if err := n.AwaitReady(ctx, 0); err != nil {
			return err
		}
	}
	return nil
}

// pauseLeader stops the leader for longer than an election takes. Then it continues, and still believes that it leads.
func (r *rig) pauseLeader(ctx context.Context) error {
	n, err := r.cluster.Leader(ctx)
	if err != nil {
		return err
	}
	if err := n.Signal(syscall.SIGSTOP); err != nil {
		return err
	}
	wait.Sleep(ctx, 5*time.Second)
	return n.Signal(syscall.SIGCONT)
}

// awaitProgress waits until each live source has published messages that it hadn't sent before the call, and until all
// readers have got them.
func (r *rig) awaitProgress(ctx context.Context) error {
	goal := r.ledger.acknowledged()
	for _, s := range liveSources {
		goal[s] += livePerTick + 1
	}
	return wait.Retry(ctx, retryEvery, func() error { return r.ledger.reached(goal) })
}
