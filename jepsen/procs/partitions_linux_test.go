package procs

import (
	"testing"
	"time"

	"chorale/internal/procs"
	"chorale/jepsen/netns"
)

// partition is a fault of the network between the leader a, the followers b and c, and the clients.
type partition struct {
	name  string
	start func(n *netns.Network, a, b, c *netns.Host)
	// unreachable lists pairs of which the first can't connect to the second: 0 to 2 are the nodes, 3 the clients.
	unreachable [][2]int
	// available is set if clients can still publish.
	available bool
}

var partitions = []partition{
	{"the leader is disconnected from the followers", func(n *netns.Network, a, b, c *netns.Host) {
		n.Partition([]*netns.Host{a}, []*netns.Host{b, c})
	}, [][2]int{{0, 1}, {0, 2}, {1, 0}, {2, 0}}, true},
	{"a follower is disconnected from all", func(n *netns.Network, a, b, c *netns.Host) {
		n.Unplug(b)
	}, [][2]int{{1, 0}, {1, 2}, {0, 1}, {2, 1}, {3, 1}}, true},
	{"the leader and a follower are disconnected", func(n *netns.Network, a, b, c *netns.Host) {
		n.Partition([]*netns.Host{a}, []*netns.Host{b})
	}, [][2]int{{0, 1}, {1, 0}}, true},
	{"the leader's packets are lost", func(n *netns.Network, a, b, c *netns.Host) {
		n.Cut(a, b)
		n.Cut(a, c)
	}, [][2]int{{0, 1}, {0, 2}, {1, 0}, {2, 0}}, true},
	{"all nodes are disconnected from each other", func(n *netns.Network, a, b, c *netns.Host) {
		n.Partition([]*netns.Host{a}, []*netns.Host{b}, []*netns.Host{c})
	}, [][2]int{{0, 1}, {0, 2}, {1, 0}, {1, 2}, {2, 0}, {2, 1}}, false},
	{"the leader is disconnected from all", func(n *netns.Network, a, b, c *netns.Host) {
		n.Unplug(a)
	}, [][2]int{{0, 1}, {0, 2}, {1, 0}, {2, 0}, {3, 0}}, true},
	{"packets to the leader are lost", func(n *netns.Network, a, b, c *netns.Host) {
		n.Cut(b, a)
		n.Cut(c, a)
	}, [][2]int{{0, 1}, {0, 2}, {1, 0}, {2, 0}}, true},
	{"the followers are disconnected from each other", func(n *netns.Network, a, b, c *netns.Host) {
		n.Partition([]*netns.Host{b}, []*netns.Host{c})
	}, [][2]int{{1, 2}, {2, 1}}, true},
}

// TestPartitions disconnects nodes from each other and from the clients. If a majority remains, a message published during the
// partition must be stored.
func TestPartitions(t *testing.T) {
	t.Parallel()
	c := newHostCluster(t, smallFiles...)
	tr := c.startTraffic(1000, 0, c.Nodes...)
	for round := range *rounds {
		c.partition(partitions[round%len(partitions)], publishers+1+round)
	}
	tr.end()
}

func (c *hostCluster) partition(p partition, publisher int) {
	c.t.Helper()
	c.pause(time.Second)
	nodes := []*procs.Node{c.leader()}
	for _, n := range c.shuffled() {
		if n != nodes[0] {
			nodes = append(nodes, n)
		}
	}
	var hosts []*netns.Host
	for _, n := range nodes {
		hosts = append(hosts, c.hosts[n.Name])
	}
	hosts = append(hosts, c.net.Clients())
	check := func(reachable bool) {
		c.t.Helper()
		for _, pair := range p.unreachable {
			c.checkReachable(hosts[pair[0]], nodes[pair[1]].API, reachable)
		}
	}
	check(true)
	c.logf("%s (leader %s, followers %s and %s)", p.name, nodes[0].Name, nodes[1].Name, nodes[2].Name)
	p.start(c.net, hosts[0], hosts[1], hosts[2])
	check(false)
	if p.available {
		c.publishOne(publisher)
	}
	c.pause(2 * time.Second)
	c.logf("the network is repaired")
	c.net.Heal()
	check(true)
	c.awaitReady(c.Nodes...)
}

// publishOne publishes a message and waits until it is stored.
func (c *cluster) publishOne(publisher int) {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	p, err := newPublisher(c.rec, publisher, 0, c.shuffled()...)
	c.must(err)
	c.must(p.publish(ctx, p.draw()))
	c.close(p)
}
