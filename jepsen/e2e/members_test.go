package e2e

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/api"
	clientadmin "chorale/client/admin"
	"chorale/jepsen/chaos/admin"
	"chorale/jepsen/procs"
)

// largerFiles are flags for tests with a high rate. A node that joins gets a snapshot.
var largerFiles = []string{
	"--segment-size", "1MiB", "--compact-fan-out", "8", "--tip-size", "4MiB", "--snapshot-size", "4MiB",
}

// TestMembers adds a node and removes another one in each round. The removed node is refused with its old data, and
// joins again in the next round with an empty data directory.
func TestMembers(t *testing.T) {
	t.Parallel()
	c := newCluster(t, chorale, largerFiles...)
	next, err := c.NewNode("n4")
	c.must(err)
	c.all = append(c.all, next)
	tr := c.startTraffic(float64(*rate), recoverers, c.all...)
	for round := range *rounds {
		old := c.Nodes[0]
		if round%3 == 0 {
			old = c.leader()
		}
		tr.phase(fmt.Sprintf("%d: %s replaces %s", round+1, next.Name, old.Name), func() {
			if round%2 == 0 {
				c.join(next)
			} else {
				c.joinAndPromote(next)
			}
			c.agree()
			c.remove(old)
			c.agree()
			c.logf("%s starts with its old data", old.Name)
			old.Join(c.Nodes...)
			c.refuses(old, "was removed from the cluster")
			c.agree()
			c.must(os.RemoveAll(old.Dir))
		})
		next = c.NewNodeAt(old.Name, old.Host)
		c.all = append(c.all, next)
	}
	tr.end()
}

// join starts a node, kills it a few times meanwhile, and waits until it votes.
func (c *cluster) join(n *procs.Node) {
	c.t.Helper()
	n.Join(c.Nodes...)
	c.must(n.Start())
	for range c.rng.IntN(3) {
		c.pause(800 * time.Millisecond)
		c.killAndStart(n)
	}
	c.Nodes = append(c.Nodes, n)
	c.awaitRole(n, api.Member_VOTER)
	c.awaitReady(n)
}

// joinAndPromote adds a node without a vote and then gives it one.
func (c *cluster) joinAndPromote(n *procs.Node) {
	c.t.Helper()
	n.Flags = append(n.Flags, "--non-voter")
	n.Join(c.Nodes...)
	c.must(n.Start())
	c.Nodes = append(c.Nodes, n)
	c.awaitRole(n, api.Member_NON_VOTER)
	c.changeMember(n, clientadmin.PromoteMember, api.Member_VOTER)
	c.awaitRole(n, api.Member_VOTER)
	c.awaitReady(n)
}

// remove removes a node and waits until its process exits.
func (c *cluster) remove(n *procs.Node) {
	c.t.Helper()
	c.logf("remove %s", n.Name)
	c.Nodes = slices.DeleteFunc(c.Nodes, func(m *procs.Node) bool { return m == n })
	c.changeMember(n, clientadmin.RemoveMember, api.Member_NONE)
	c.exitsAsRemoved(n)
	c.awaitRole(n, api.Member_NONE)
}

func (c *cluster) exitsAsRemoved(n *procs.Node) {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	last, err := n.AwaitExit(ctx)
	c.must(err)
	if want := "was removed from the cluster"; !strings.Contains(last, want) {
		c.t.Errorf("last line of %s: got %q, want %q", n.Name, last, want)
	}
}

func (c *cluster) changeMember(n *procs.Node, change clientadmin.MemberChange, role api.Member_Role) {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	cl := c.dial(c.Nodes...)
	defer cl.Close()
	c.must(admin.Change(ctx, cl, n.Name, change, role))
}

func (c *cluster) awaitRole(n *procs.Node, want api.Member_Role) {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	cl := c.dial(c.Nodes...)
	defer cl.Close()
	c.must(admin.AwaitRole(ctx, cl, n.Name, want))
}

// agree waits until all members know the same leader, and know each other as the only voters.
func (c *cluster) agree() {
	c.t.Helper()
	var want []string
	for _, n := range c.Nodes {
		want = append(want, fmt.Sprintf("%s %v %v", n.Name, api.Member_VOTER, api.Member_VOTER))
	}
	slices.Sort(want)
	c.eventually("same members on all nodes", func(ctx context.Context) error {
		leaders := map[string]bool{}
		for _, n := range c.Nodes {
			got, leader, err := localMembers(ctx, n)
			if err != nil {
				return err
			}
			if !slices.Equal(got, want) {
				return fmt.Errorf("%s knows the members %q, want %q", n.Name, got, want)
			}
			leaders[leader] = true
		}
		if len(leaders) != 1 || leaders[""] {
			return fmt.Errorf("the nodes know the leaders %v, want one", leaders)
		}
		return nil
	})
}

// localMembers returns the members and the leader that a node itself knows.
func localMembers(ctx context.Context, n *procs.Node) (members []string, leader string, err error) {
	c, err := procs.Dial(n)
	if err != nil {
		return nil, "", err
	}
	defer c.Close()
	status, err := clientadmin.New(c).Status(ctx, n.API)
	if err != nil {
		return nil, "", err
	}
	members, err = admin.LocalMembers(ctx, c)
	return members, status.LeaderId, err
}
