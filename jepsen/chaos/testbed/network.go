//go:build linux

package testbed

import (
	"errors"
	"fmt"
	"slices"
	"sync"

	"chorale/jepsen/chaos/netns"
)

// Link is one direction of the network path between two nodes. A nil node means the clients.
type Link struct{ From, To *Node }

// Links returns the links from each node of one group to each other node of another group.
func Links(from, to []*Node) (out []Link) {
	for _, a := range from {
		for _, b := range to {
			if a != b {
				out = append(out, Link{a, b})
			}
		}
	}
	return out
}

// Between returns the links between two groups, in both directions. It lists each link once, even if they overlap.
func Between(a, b []*Node) []Link {
	forward := Links(a, b)
	backward := slices.DeleteFunc(Links(b, a), func(l Link) bool { return slices.Contains(forward, l) })
	return append(forward, backward...)
}

// network counts the faults of each link, because faults can overlap.
// A link works again only when its last fault has ended. With Linux's network namespaces, each node has a host of its
// own. Without them, the nodes share the loopback device, and the tool can't cut their links.
type network struct {
	mu           sync.Mutex
	net          *netns.Network // nil without namespaces
	names        bool           // each host has a name server
	spare        *netns.Host
	cuts, delays map[Link]int
}

// failure carries an error out of package netns, whose error handler must not return.
type failure struct{ error }

// do calls change with n.mu held, and turns a panic with a failure back into an error.
func (n *network) do(change func() error) (err error) {
	n.mu.Lock()
	defer n.mu.Unlock()

	defer func() {
		if r := recover(); r != nil {
			f, ok := r.(failure)
			if !ok {
				panic(r)
			}
			err = f.error
		}
	}()

	if n.cuts == nil {
		n.cuts, n.delays = map[Link]int{}, map[Link]int{}
	}
	return change()
}

// open returns a host for each node, or nil if the machine has no namespaces.
func (n *network) open(nodes int) (hosts []*netns.Host, err error) {
	if netns.Missing() != nil {
		return nil, nil
	}

	err = n.do(func() error {
		n.net = netns.New(func(why ...any) { panic(failure{errors.New(fmt.Sprint(why...))}) })
		for range nodes {
			hosts = append(hosts, n.addHost())
		}
		return nil
	})
	return hosts, err
}

func (n *network) addHost() *netns.Host {
	h := n.net.Host()
	if n.names {
		h.ServeNames()
	}
	return h
}

// ownIP returns the address at which nodes reach this program.
func (n *network) ownIP() string {
	if n.net == nil {
		return "127.0.0.1"
	}
	return n.net.Clients().Addr().String()
}

// spareHost returns a host on which no member runs, or nil if the machine has no namespaces.
// Clones of nodes and the restored backup run there.
func (n *network) spareHost() (h *netns.Host, err error) {
	err = n.do(func() error {
		if n.net != nil && n.spare == nil {
			n.spare = n.addHost()
		}
		h = n.spare
		return nil
	})
	return h, err
}

// newHost adds a host. It returns nil if the machine has no namespaces.
func (n *network) newHost() (h *netns.Host, err error) {
	err = n.do(func() error {
		if n.net != nil {
			h = n.addHost()
		}
		return nil
	})
	return h, err
}

func (n *network) close() error {
	if n.net == nil {
		return nil
	}
	return n.net.Close()
}

func (n *network) hosts(l Link) (from, to *netns.Host) {
	from, to = n.net.Clients(), n.net.Clients()
	if l.From != nil {
		from = l.From.host
	}
	if l.To != nil {
		to = l.To.host
	}
	return from, to
}

// Cut silently drops all packets on the links. Call mend, even after an error.
func (c *Cluster) Cut(links []Link) (mend func() error, err error) {
	if c.attached() {
		return c.cutWithHooks(links)
	}

	n := &c.network
	change := func(by int, set func(*netns.Network, *netns.Host, *netns.Host)) error {
		for _, l := range links {
			before := n.cuts[l]
			n.cuts[l] += by
			if before == 0 || n.cuts[l] == 0 { // otherwise, another fault keeps the link cut
				from, to := n.hosts(l)
				set(n.net, from, to)
			}
		}
		return nil
	}

	mend = func() error { return n.do(func() error { return change(-1, (*netns.Network).Mend) }) }
	return mend, n.do(func() error { return change(1, (*netns.Network).Cut) })
}

// cutWithHooks is Cut for an attached cluster. It cuts all links at the same time, because a hook can take seconds.
func (c *Cluster) cutWithHooks(links []Link) (mend func() error, err error) {
	var mu sync.Mutex
	var mends []func() error
	err = Each(links, func(l Link) error {
		mend, err := c.config.Attach.inject("cut", "mend", l.To, l.From)
		mu.Lock()
		defer mu.Unlock()
		mends = append(mends, mend)
		return err
	})
	return func() error { return Each(mends, func(mend func() error) error { return mend() }) }, err
}

// Delay makes the links slow and lossy. If two faults overlap on a link, the later one sets its quality. Call
// undo, even after an error.
func (c *Cluster) Delay(links []Link, q netns.Quality) (undo func() error, err error) {
	n := &c.network
	change := func(by int, q netns.Quality) error {
		for _, l := range links {
			n.delays[l] += by
			if by > 0 || n.delays[l] == 0 {
				from, to := n.hosts(l)
				n.net.Delay(from, to, q)
			}
		}
		return nil
	}

	undo = func() error { return n.do(func() error { return change(-1, netns.Quality{}) }) }
	return undo, n.do(func() error { return change(1, q) })
}

// BreakNames makes the name server of the node's machine fail. If two faults overlap, the later one sets its answer.
func (n *Node) BreakNames(a netns.Answer) (mend func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.nameFaults++
	n.host.SetAnswer(a)
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.nameFaults--
		if n.nameFaults == 0 {
			n.host.SetAnswer(netns.Correct)
		}
	}
}
