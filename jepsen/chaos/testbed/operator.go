//go:build linux

package testbed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"

	"chorale/api"
	"chorale/client"
	clientadmin "chorale/client/admin"
	"chorale/internal/wait"
	"chorale/jepsen/chaos/admin"
	"chorale/jepsen/chaos/traffic"
	"chorale/jepsen/check"
	"chorale/jepsen/check/judge"
)

// This file does what an operator would do: it repairs, removes, adds and drains nodes for the faults, and inspects
// them at the end of a run.
//
// An exit or a refusal to run normally fails the run. AllowExit and mayRefuse mark the times when they are expected.
// A supervisor restarts each node that exits, unless n.downs is above 0. Kill raises that count, and Start lowers it.

// refused is the state of a node that stays up only to say why it must not run.
const refused = "refused"

// Repair starts a node whose files were damaged while it was down. The node must repair its files, or refuse to run. In
// the second case, Repair resets the node as its status tells an operator to, and returns true.
func (n *Node) Repair(ctx context.Context) (replaced bool, err error) {
	if refusal, err := n.TryStart(ctx); refusal == "" {
		return false, err
	}

	if err := n.Reset(ctx); err != nil {
		return true, err
	}
	return true, n.Join(ctx, false)
}

// TryStart starts a node that may refuse to run. It waits until the node gives its reason for that, or is ready and has
// intact data files.
func (n *Node) TryStart(ctx context.Context) (refusal string, err error) {
	defer n.forbidExit()
	defer n.AllowExit()()
	n.mayRefuse.Store(true)
	if err := n.Start(); err != nil {
		return "", err
	}

	refusal, err = n.awaitRefusalOr(ctx, n.intact)
	n.mayRefuse.Store(refusal != "")
	return refusal, err
}

// AwaitDecision waits until the node is ready, or gives its reason for refusing to run.
func (n *Node) AwaitDecision(ctx context.Context) (refusal string, err error) {
	return n.awaitRefusalOr(ctx, n.ready)
}

// awaitRefusalOr waits until the node refuses to run, or until check succeeds. An exit is no refusal, because the
// supervisor undoes it.
func (n *Node) awaitRefusalOr(ctx context.Context, check func(context.Context) error) (refusal string, err error) {
	before := n.Exits()
	err = admin.Eventually(ctx, func() error {
		if s, _ := n.status(ctx); s.GetState() == refused {
			refusal = s.NotReady
			return nil
		}
		return check(ctx)
	})

	if exits := n.Exits() - before; err != nil && exits > 1 {
		err = fmt.Errorf("%s has exited %d times, instead of staying up with its reason: %w", n.Name, exits, err)
	}
	return refusal, err
}

// AwaitIntact waits until the node is ready, and has read all its data files without finding damage.
func (n *Node) AwaitIntact(ctx context.Context) error {
	return admin.Eventually(ctx, func() error { return n.intact(ctx) })
}

func (n *Node) intact(ctx context.Context) error {
	if err := n.ready(ctx); err != nil {
		return err
	}

	files, err := admin.Files(ctx, n.client, true)
	lacks := func(f *api.FileCheck) bool { return f.State != api.FileCheck_HERE && f.State != api.FileCheck_COLD }
	if i := slices.IndexFunc(files, lacks); i >= 0 {
		return fmt.Errorf("%s hasn't repaired %s", n.Name, files[i].Name)
	}
	return err
}

// Remove removes a running node from the cluster, and waits until it refuses to run.
func (n *Node) Remove(ctx context.Context) error {
	defer n.AllowExit()()
	n.mayRefuse.Store(true)
	err := n.cluster.remove(ctx, n.ID())
	if err == nil {
		_, err = n.awaitRefusalOr(ctx, func(context.Context) error { return errors.New("it doesn't refuse to run") })
	}
	if err != nil {
		return fmt.Errorf("remove %s: %w", n.Name, err)
	}
	return nil
}

// Offline runs a command of chorale on the data directory of a node that is down, and confirms its question.
func (n *Node) Offline(ctx context.Context, args ...string) error {
	if err := n.Edit(func(string) error { return nil }); err != nil { // ends the faults of its disk
		return err
	}
	_, err := n.cluster.command(context.WithoutCancel(ctx), append(args, n.proc.Dir, "--yes")...)
	return err
}

// Reset is like Kill, and also deletes the node's data with "chorale reset".
func (n *Node) Reset(ctx context.Context) error {
	return errors.Join(n.Kill(), n.Offline(ctx, "reset", "--delete"))
}

// Join is like Start for an empty node, and waits until it is a voter. With promote, the node joins without a vote and
// is promoted later.
func (n *Node) Join(ctx context.Context, promote bool) error {
	c := n.cluster
	n.mu.Lock()
	n.proc.Flags = append(n.proc.Flags, fmt.Sprint("--non-voter=", promote))
	n.mu.Unlock()

	err := n.Start()
	if err == nil {
		err = n.AwaitReady(ctx) // until then, the list of members may describe its former data directory
	}

	if promote && err == nil {
		if err = admin.AwaitRole(ctx, c.Client, n.ID(), api.Member_NON_VOTER); err == nil {
			err = admin.Change(ctx, c.Client, n.ID(), clientadmin.PromoteMember, api.Member_VOTER)
		}
	}

	if err == nil {
		err = admin.AwaitRole(ctx, c.Client, n.ID(), api.Member_VOTER)
	}
	if err != nil {
		return fmt.Errorf("add %s: %w", n.Name, err)
	}
	return nil
}

// ChangeID kills the node, and starts it with an empty data directory and a new ID. It then calls the function
// midwayHook, removes the old ID from the cluster, and waits until the node is ready. The node may exit until then.
func (n *Node) ChangeID(ctx context.Context, midwayHook func() error) error {
	c := n.cluster
	old := n.ID()
	defer n.forbidExit()
	defer n.AllowExit()()

	err := errors.Join(n.Kill(), n.Edit(func(dir string) error {
		n.newID = fmt.Sprintf("%s-%d", n.Name, c.options.Now().Milliseconds())
		n.proc.Flags = append(n.proc.Flags, "--non-voter=false", "--id", n.newID)
		return Empty(dir)
	}), n.Start())

	if err == nil {
		err = midwayHook()
	}
	if err == nil {
		err = c.remove(ctx, old)
	}
	if err != nil {
		return err
	}
	return n.AwaitReady(ctx)
}

// Drain asks the node to drain until the cluster agrees, and waits until it exits. It returns whether the
// node has stopped cleanly. Call Start afterwards, even after an error.
func (n *Node) Drain(ctx context.Context) (clean bool, err error) {
	n.mu.Lock()
	n.downs++ // so that the next process isn't drained, too
	n.mu.Unlock()

	defer n.forbidExit()
	defer n.AllowExit()()

	before := n.Exits()
	err = admin.Eventually(ctx, func() error {
		if n.Exits() > before {
			return nil
		}
		_, err := clientadmin.New(n.client).Drain(ctx, n.ID())
		return cmp.Or(err, errors.New("the drained node still runs"))
	})
	return n.HasLogged("draining: ") && n.HasLogged(": stopped\n"), err
}

// remove removes an ID from the list of members.
func (c *Cluster) remove(ctx context.Context, id string) error {
	if err := admin.Change(ctx, c.Client, id, clientadmin.RemoveMember, api.Member_NONE); err != nil {
		return err
	}
	return admin.AwaitRole(ctx, c.Client, id, api.Member_NONE)
}

// Empty deletes everything in a directory.
func Empty(dir string) error { return errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o750)) }

// Inspect reads all messages from each node, makes the node verify its files, and asks it for the list of members. The
// readers' IDs start at 1.
func (c *Cluster) Inspect(ctx context.Context, rec *traffic.Record) []judge.Node {
	out := make([]judge.Node, len(c.Nodes))
	var all sync.WaitGroup
	for i, n := range c.Nodes {
		all.Go(func() {
			out[i] = n.inspect(ctx, rec, i+1)
			out[i].Damaged = append(out[i].Damaged, n.differentFiles()...)
		})
	}
	all.Wait()

	// A change of members may still be spreading. If the nodes never agree, the judge sees their last answers.
	wait.Until(ctx, sampleEvery, func() bool {
		answers := map[string]bool{}
		for i, n := range c.Nodes {
			if out[i].Unchecked == "" {
				if members, err := admin.LocalMembers(ctx, n.client); err == nil {
					out[i].Members = members
				}
				answers[fmt.Sprint(out[i].Members)] = true
			}
		}
		return len(answers) < 2
	})
	return out
}

// CatchUp waits until a node is ready and has applied the whole stream. Before that, it may deliver messages that
// the others have deleted.
func (n *Node) CatchUp(ctx context.Context) error {
	if err := n.AwaitReady(ctx); err != nil {
		return err
	}

	// The subscription serves only to learn where the stream ends.
	sub, err := n.client.Subscribe(ctx, client.SubscribeOptions{Filters: []string{"**"}, From: client.Tip()})
	if err != nil {
		return err
	}
	sub.Close()

	return admin.Eventually(ctx, func() error {
		s, err := clientadmin.New(n.client).Status(ctx, n.proc.API)
		if end := sub.Position().Seq(); err == nil && s.LastSeq < end {
			err = fmt.Errorf("it is at seq %d of %d", s.LastSeq, end)
		}
		return err
	})
}

func (n *Node) inspect(ctx context.Context, rec *traffic.Record, reader int) judge.Node {
	out := judge.Node{Name: n.Name}
	if err := n.CatchUp(ctx); err != nil {
		out.Unchecked = err.Error()
		return out
	}

	if _, err := rec.Session(ctx, rec.FinalReader(reader), true, n.proc); err != nil {
		rec.Fail(err)
	}

	err := admin.Eventually(ctx, func() (err error) {
		out.Members, err = admin.LocalMembers(ctx, n.client)
		if err != nil {
			return err
		}

		files, err := admin.Files(ctx, n.client, true)
		for _, f := range files {
			switch {
			// it may have joined the manifest after the fault's own check
			case f.State == api.FileCheck_BAD && n.wasEdited(f.Name):
				err = fmt.Errorf("%s isn't repaired", f.Name)
			case f.State == api.FileCheck_BAD:
				out.Damaged = append(out.Damaged, fmt.Sprintf("%s is damaged: %s", f.Name, f.Why))
			case f.State == api.FileCheck_MISSING: // the node may still be building or copying it
				err = fmt.Errorf("%s is missing", f.Name)
			}
		}
		out.Files = len(files)
		return err
	})
	if err != nil {
		out.Unchecked = err.Error()
	}
	return out
}

// differentFiles returns the lines in which the node has logged that it built a file differently from the cluster.
// Only the log shows that, because the node then replaces the file.
func (n *Node) differentFiles() (out []string) {
	for line := range strings.Lines(n.Log()) {
		if strings.Contains(line, check.DifferentFile) {
			out = append(out, strings.TrimSpace(line))
		}
	}
	return out
}
