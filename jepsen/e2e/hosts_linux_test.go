package e2e

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"testing"
	"time"

	"chorale/jepsen/chaos/netns"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/procstest"
)

// hostCluster is a cluster in which each node has its own host. The clients have another one.
type hostCluster struct {
	*cluster
	net   *netns.Network
	hosts map[string]*netns.Host // by the node's name
}

func newHostCluster(t *testing.T, flags ...string) *hostCluster {
	t.Helper()
	if netns.Missing() != nil {
		t.Skip(netns.Missing())
	}
	network := netns.New(t.Fatal)
	t.Cleanup(func() {
		if err := network.Close(); err != nil {
			t.Error(err)
		}
	})
	c := &hostCluster{net: network, hosts: map[string]*netns.Host{}}
	var hosts []procs.Host
	for i := range 3 {
		h := network.Host()
		c.hosts[fmt.Sprintf("n%d", i+1)] = h
		hosts = append(hosts, procs.HostAt(h.Addr().String(), h.Start))
	}
	c.cluster = start(t, procstest.Options{Binary: chorale, Hosts: hosts, Secure: true, Flags: flags})
	return c
}

// newNode prepares a node on a new host. It joins when it is started.
func (c *hostCluster) newNode(name string) *procs.Node {
	c.t.Helper()
	h := c.net.Host()
	c.hosts[name] = h
	n := c.NewNodeAt(name, procs.HostAt(h.Addr().String(), h.Start))
	c.all = append(c.all, n)
	return n
}

// unreachableAfter is how long a connection attempt must stay without an answer.
const unreachableAfter = 300 * time.Millisecond

// checkReachable checks whether a host can connect to an address. If not, there must be no answer, not even a refusal.
func (c *hostCluster) checkReachable(from *netns.Host, address string, want bool) {
	c.t.Helper()
	limit := timeout
	if !want {
		limit = unreachableAfter
	}
	ctx, cancel := context.WithTimeout(c.t.Context(), limit)
	defer cancel()
	err := from.Reaches(ctx, address)
	var e net.Error
	if noAnswer := errors.As(err, &e) && e.Timeout(); want && err != nil || !want && !noAnswer {
		c.t.Errorf("connect %s to %s: got error %v, want a connection: %t", from, address, err, want)
	}
}

// TestLife goes from three nodes to five and back to three, replaces each of the first three, and moves a node to
// another address. The hosts of removed nodes are switched off.
func TestLife(t *testing.T) {
	t.Parallel()
	c := newHostCluster(t, largerFiles...)
	first := slices.Clone(c.Nodes)
	n4 := c.newNode("n4")
	n5 := c.newNode("n5")
	n6 := c.newNode("n6")
	tr := c.startTraffic(float64(*rate), recoverers, c.all...)
	removeOne := func() {
		// The leader, if it is one of the first nodes.
		i := max(slices.Index(first, c.leader()), 0)
		n := first[i]
		first = slices.Delete(first, i, i+1)
		tr.phase("remove "+n.Name, func() { c.removeHost(n) })
	}
	tr.phase("three nodes", func() {})
	tr.phase("n4 joins", func() { c.join(n4) })
	tr.phase("n5 joins", func() { c.join(n5) })
	tr.phase("n4 moves", func() { tr.Learn(c.move(n4)) })
	removeOne()
	tr.phase("n6 joins", func() { c.join(n6) })
	removeOne()
	removeOne()
	c.agree()
	tr.end()
}

// removeHost removes a node and switches its host off.
func (c *hostCluster) removeHost(n *procs.Node) {
	c.t.Helper()
	c.remove(n)
	c.net.Unplug(c.hosts[n.Name])
	c.checkReachable(c.net.Clients(), n.API, false)
}

// move restarts a node at another address. It returns a copy of the node, because clients still use the old address.
func (c *hostCluster) move(n *procs.Node) *procs.Node {
	c.t.Helper()
	n.Stop()
	h := c.hosts[n.Name]
	h.Move()
	moved := *n
	moved.Host = procs.HostAt(h.Addr().String(), h.Start)
	i := slices.Index(c.Nodes, n)
	moved.Join(slices.Delete(slices.Clone(c.Nodes), i, i+1)...)
	c.Nodes[i] = &moved
	c.all = append(c.all, &moved)
	c.must(moved.Start())
	c.awaitReady(&moved)
	c.checkReachable(c.net.Clients(), moved.API, true)
	c.checkReachable(c.net.Clients(), n.API, false)
	return &moved
}
