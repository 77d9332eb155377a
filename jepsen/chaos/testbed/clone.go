//go:build linux

package testbed

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"

	"chorale/jepsen/chaos/admin"
)

// Clone copies the node's data directory to another host, and returns a node with the same ID that runs from the copy.
// The clone is down until you call Start. It may exit, and is restarted. The original must be paused or down. Call
// Discard before you make another clone.
//
// Faults use it to check that the cluster refuses a copy of a member. All clones share one spare host.
func (n *Node) Clone(ctx context.Context) (*Node, error) {
	c := n.cluster
	clone, err := c.newNode("clone-of-"+n.Name, c.network.spareHost)
	if err != nil {
		return nil, err
	}

	clone.proc.Flags = append(clone.proc.Flags, "--id", n.ID()) // its certificate is for its own host
	clone.proc.Binary = n.binary()
	clone.fatalFaults = 1 // so that its exits don't count as crashes

	if err = n.CopyTo(ctx, clone.proc.Dir); err == nil {
		err = c.adopt(clone)
	}
	return clone, err
}

// CopyTo replaces dir with a copy of the node's data directory. The node must be paused or down.
func (n *Node) CopyTo(ctx context.Context, dir string) error {
	// Use cp, because this process must not read its own FUSE mounts. Retry, because the node can still finish a
	// system call after SIGSTOP.
	return admin.Eventually(ctx, func() error {
		if err := os.RemoveAll(dir); err != nil {
			return err
		}
		if out, err := exec.CommandContext(ctx, "cp", "-R", n.proc.Dir, dir).CombinedOutput(); err != nil {
			return fmt.Errorf("copy the data directory: %w: %s", err, out)
		}
		return nil
	})
}

// Discard ends a clone.
func (n *Node) Discard() error { return n.close() }

// Exits returns how often the node has exited by itself.
func (n *Node) Exits() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.reap()
	return n.exits
}

// No node uses these ports by default.
const (
	sideAPIPort  = "7080"
	sideHTTPPort = "7081"
)

// Hide moves the APIs of all nodes to other ports, which the traffic doesn't know. It returns the new
// gRPC addresses. The nodes must be down when you call Hide or the returned function, which moves the APIs back.
//
// Faults use it while they give the cluster a history that they later discard. The traffic then sees only an outage.
func (c *Cluster) Hide() (addresses []string, undo func() error, err error) {
	flags := map[*Node][]string{}
	for _, n := range c.Nodes {
		// Edit holds the node's lock during the callback. No file changes here.
		err = errors.Join(err, n.Edit(func(string) error {
			host, _, err := net.SplitHostPort(n.proc.API)
			address := net.JoinHostPort(host, sideAPIPort)
			addresses = append(addresses, address)
			n.hidden = address
			flags[n] = n.proc.Flags
			n.proc.Flags = slices.Concat(n.proc.Flags, []string{
				"--api-addr", address, "--http-addr", net.JoinHostPort(host, sideHTTPPort),
			})
			return err
		}))
	}

	return addresses, func() error {
		return Each(c.Nodes, func(n *Node) error {
			return n.Edit(func(string) error {
				n.proc.Flags = flags[n]
				n.hidden = ""
				return nil
			})
		})
	}, err
}
