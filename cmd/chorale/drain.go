package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"syscall"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/internal/cli"
	"chorale/internal/wait"

	"github.com/spf13/cobra"
)

const drainLong = `Stop a node for maintenance, without interrupting clients. The node transfers leadership,
answers pending publishes, sends its subscribers to other nodes, and exits. It stays a
member and resumes where it left off when you start it again. To take a node out of the
cluster, use "chorale members delete".

The systemd unit leaves a drained node stopped. Docker and Kubernetes start it again at once.

The cluster refuses to drain a node if the other voters can't form a majority. Use --wait if
another node may still be starting.

Once the cluster has agreed, the command waits up to 30 seconds for the node to exit.`

func newDrainCmd() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "drain ID",
		Short:   "Stop a node for maintenance",
		Long:    drainLong,
		Example: "  chorale drain n2\n  chorale drain n2 --wait 1m",
	}
	var m drainCmd
	cmd.Flags().Var(cli.DurationOrZero(&m.wait), "wait", "if the cluster refuses, keep trying for this long")
	return m.nodeCommand(cmd, m.drain)
}

type drainCmd struct {
	membersCmd
	wait time.Duration
}

// endTimeout limits the wait for a drained node to exit. It is longer than the default --shutdown-timeout.
const endTimeout = 30 * time.Second

// drain finds the node's address in the list of members, sends the request directly to that node, and
// waits for it to exit.
func (m *drainCmd) drain(cmd *cobra.Command, c *client.Client, args []string) error {
	list, err := admin.New(c).Members(cmd.Context())
	if err != nil {
		return err
	}
	i := slices.IndexFunc(list.Members, func(n *api.Member) bool { return n.NodeId == args[0] })
	if i < 0 {
		return fmt.Errorf("node %s is unknown: see chorale members list", args[0])
	}
	n := list.Members[i]
	if n.ApiAddress == "" || n.Gossip != "alive" {
		return fmt.Errorf("node %s isn't running (gossip: %s)", n.NodeId, n.Gossip)
	}
	node, err := m.DialOnly(n.ApiAddress)
	if err != nil {
		return err
	}
	defer node.Close()
	gossip, err := m.ask(cmd, node, n.NodeId)
	if err != nil {
		return err
	}
	restarted := false
	err = poll(cmd.Context(), endTimeout, func(ctx context.Context) bool {
		now := cli.AskAll(ctx, node, time.Second)[0]
		restarted = now.Err == nil && now.Status.State != "draining"
		return restarted || hasEnded(ctx, c, n.NodeId, gossip)
	})
	if errors.Is(err, errTimeout) {
		return fmt.Errorf("node %s didn't exit within %v: its log says what it is waiting for", n.NodeId, endTimeout)
	}
	if err != nil {
		return err
	}
	if restarted {
		return m.report(cmd, n.NodeId, "has stopped, and its supervisor has started it again")
	}
	return m.report(cmd, n.NodeId, "has stopped. It is still a member")
}

// ask tells a node to drain. It repeats a refused request until --wait is over, but only once a second, because the
// audit log records each request.
func (m *drainCmd) ask(cmd *cobra.Command, node *client.Client, id string) (gossip string, err error) {
	ctx, end := cmd.Context(), time.Now().Add(m.wait)
	for first := true; ; first = false {
		late := !time.Now().Before(end)
		gossip, err := admin.New(node).Drain(ctx, id)
		if late || !errors.Is(err, client.ErrRefused) {
			return gossip, err
		}
		if first {
			fmt.Fprintf(cmd.ErrOrStderr(), "%v\nTrying again for up to %v.\n", err, m.wait)
		}
		if !wait.Sleep(ctx, min(time.Second, time.Until(end))) {
			return "", err
		}
	}
}

// hasEnded reports whether the node has closed its gossip port (its last step) and the other nodes have noticed.
// Neither check is enough alone: the address may be unreachable from here, and there may be no other nodes.
// If both checks time out, nothing is known about the node, so hasEnded returns false.
func hasEnded(ctx context.Context, c *client.Client, id, gossip string) bool {
	const timeout = 2 * time.Second // for each check
	dialCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(dialCtx, "tcp", gossip)
	if err == nil {
		conn.Close()
		return false
	}
	closed := errors.Is(err, syscall.ECONNREFUSED)
	listCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	list, err := admin.New(c).Members(listCtx)
	if err != nil {
		return closed || inTime(listCtx)
	}
	return !slices.ContainsFunc(list.Members, func(m *api.Member) bool { return m.NodeId == id && m.Gossip == "alive" })
}

// inTime reports whether ctx has not ended yet. It also compares the deadline with the clock, because a network call
// can time out just before ctx.Err is set. ctx must have a deadline.
func inTime(ctx context.Context) bool {
	deadline, _ := ctx.Deadline()
	return ctx.Err() == nil && time.Now().Before(deadline)
}
