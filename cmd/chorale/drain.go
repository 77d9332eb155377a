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

const drainLong = `Stop a node gracefully for maintenance, without interrupting clients. If the node is the leader,
it first transfers leadership. It then answers pending publishes, tells its subscribers to
reconnect to other nodes, and exits. The node stays a member of the cluster, and catches up when
you start it again. To take a node out of the cluster, use "chorale members delete".

The systemd unit leaves a drained node stopped. Docker and Kubernetes start it again at once.

The cluster refuses to drain a voting node if it would lose its quorum: the other healthy voters
must be a majority (see "chorale members list"). A voter that is still copying old data files
doesn't count as healthy. Before it refuses, the cluster waits a few seconds for the other voters
to become healthy. Use --wait if they may need longer, for example during a rolling restart.

Once the cluster has agreed, the command waits up to 30 seconds for the node to exit.`

func newDrainCmd() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "drain ID",
		Short:   "Stop a node for maintenance",
		Long:    drainLong,
		Example: "  chorale drain n2\n  chorale drain n2 --wait 1m",
	}
	var m drainCmd
	cmd.Flags().Var(cli.DurationOrZero(&m.wait), "wait", "keep trying this long if the cluster would lose its quorum")
	return m.nodeCommand(cmd, m.drain)
}

type drainCmd struct {
	membersCmd
	wait time.Duration
}

// endTimeout limits the wait for a drained node to exit. It is longer than the default --shutdown-timeout.
const endTimeout = 30 * time.Second

// drain asks a node to stop, and waits for it to exit. It calls only the nodes in --addr, because the addresses that
// nodes advertise may be unreachable from here. If the node isn't among them, another one passes the request on.
func (m *drainCmd) drain(cmd *cobra.Command, c *client.Client, args []string) error {
	ctx, id := cmd.Context(), args[0]
	nodes := cli.AskAll(ctx, c, statusTimeout)
	i := slices.IndexFunc(nodes, func(n cli.NodeStatus) bool { return n.Status.GetNodeId() == id })
	direct := i >= 0

	given, err := m.DialOnly(c.Addresses()...)
	if err != nil {
		return err
	}
	defer given.Close()

	node := given
	if direct {
		if node, err = m.DialOnly(nodes[i].Address); err != nil {
			return err
		}
		defer node.Close()
	} else if err := checkRuns(ctx, given, id); err != nil {
		return err
	}

	gossip, err := m.ask(cmd, node, id)
	if err != nil {
		return err
	}

	// Docker or Kubernetes can restart the node between two polls, so its port may never be seen closed. The node has
	// restarted if it answers and no longer drains, or if it is alive after it had left.
	left, restarted := false, false
	hasExited := func(ctx context.Context) bool {
		if direct {
			switch now := cli.AskAll(ctx, node, time.Second)[0]; {
			case now.Err != nil:
			case now.Status.NodeId == id:
				restarted = now.Status.State != "draining"
				return restarted
			default: // the address leads to several nodes, as one DNS name for all of them does
				direct = false
			}
		} else if list, err := admin.New(given).Members(ctx); err == nil {
			if isAlive(list, id) {
				restarted = left
				return restarted
			}
			left = true
		}
		return hasEnded(ctx, given, id, gossip)
	}
	err = poll(ctx, cmd.ErrOrStderr(), endTimeout, func(ctx context.Context) string {
		return unless(hasExited(ctx), nil, "node "+id+" is shutting down")
	})
	if errors.Is(err, errTimeout) {
		return fmt.Errorf("node %s didn't exit within %v: its log says what it is waiting for", id, endTimeout)
	}
	if err != nil {
		return err
	}

	if restarted {
		return m.report(cmd, id, "has stopped, and its supervisor has started it again")
	}
	return m.report(cmd, id, "has stopped. It is still a member")
}

// checkRuns returns an error if a node is unknown, or doesn't answer the leader. Being unhealthy in another way is no
// obstacle: it is a common reason for a drain. Without a leader, the node itself decides.
func checkRuns(ctx context.Context, c *client.Client, id string) error {
	// A new leader, or the leader of a node that has just started, needs a moment to ask it.
	const patience, pause = 2 * time.Second, 100 * time.Millisecond

	for end := time.Now().Add(patience); ; {
		list, err := admin.New(c).Members(ctx)
		if err != nil {
			return err
		}

		i := slices.IndexFunc(list.Members, func(m *api.Member) bool { return m.NodeId == id })
		switch {
		case i < 0:
			return fmt.Errorf("node %s is unknown: see chorale members list", id)
		case list.LeaderId == "" || list.Members[i].Heard:
			return nil
		case time.Now().After(end):
			return fmt.Errorf("node %s doesn't answer the leader: if it is running, add its address to --addr", id)
		case !wait.Sleep(ctx, pause):
			return ctx.Err()
		}
	}
}

// isAlive reports whether the list has a node whose process may be running.
func isAlive(list *api.ListMembersResponse, id string) bool {
	return slices.ContainsFunc(list.Members, func(m *api.Member) bool { return m.NodeId == id && mayRun(m) })
}

// mayRun reports whether a member's process may be running. Health can't tell when a process exits, because a node
// stops reporting as soon as it begins to shut down. So what the node itself announces by gossip counts. Silence in
// gossip doesn't, because a firewall can cause it.
func mayRun(m *api.Member) bool {
	announcedExit := m.Gossip == "left" || m.Gossip == "drained"
	return m.Gossip == "alive" || (m.Heard && !announcedExit)
}

// ask tells a node to drain. It repeats a refused request until --wait is over, but only once a second, because the
// audit log records each request. It returns the node's gossip address, which the caller watches to see the process
// end.
func (m *drainCmd) ask(cmd *cobra.Command, node *client.Client, id string) (gossip string, err error) {
	ctx := cmd.Context()
	end := time.Now().Add(m.wait)

	answered := reportIfSlow(cmd.ErrOrStderr(), "the cluster is checking whether it can do without node "+id)
	for first := true; ; first = false {
		gossip, err := admin.New(node).Drain(ctx, id)
		answered()

		late := !time.Now().Before(end)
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
	// If the call fails before its timeout, assume that no node is left to ask.
	if err != nil {
		return closed || inTime(listCtx)
	}
	return !isAlive(list, id)
}

// inTime reports whether ctx has not ended yet. It also compares the deadline with the clock, because a network call
// can time out just before ctx.Err is set. ctx must have a deadline.
func inTime(ctx context.Context) bool {
	deadline, _ := ctx.Deadline()
	return ctx.Err() == nil && time.Now().Before(deadline)
}
