package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/certs"

	"github.com/spf13/cobra"
)

// DefaultAddr is the default API address of a node.
const DefaultAddr = "127.0.0.1:7070"

// Connection is embedded by commands that talk to a cluster.
type Connection struct {
	Addrs []string // API addresses
	TLS   certs.Files
	Token string
	// TokenFile is the path of a token, which counts if Token is "".
	TokenFile string

	// Stale is the value of --stale, for the commands that have this flag.
	Stale bool
	// Timeout points to the value of --timeout, for the commands that have this flag. It also limits Connect.
	Timeout *time.Duration

	errs    func() io.Writer // the command's standard error, or nil
	context contextFlag
}

// AddStaleFlag adds --stale.
func (n *Connection) AddStaleFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&n.Stale, "stale", false, "allow stale reads from a node that can't reach the leader")
}

// AddFlags adds --addr and the flags for credentials.
func (n *Connection) AddFlags(cmd *cobra.Command) {
	n.Addrs = []string{DefaultAddr}
	addContextFlag(cmd, &n.context)
	n.errs = cmd.ErrOrStderr
	cmd.Flags().Var(&Addresses{List: &n.Addrs}, "addr", "API addresses of one or more nodes")
	n.addCredentialFlags(cmd)
	moveFlags(cmd, ConnectionFlags, "addr", "context", "tls-ca", "tls-cert", "tls-key", "token", "token-file")
}

// Dial returns a client without contacting a node.
func (n *Connection) Dial() (*client.Client, error) {
	return n.dial(n.Addrs, client.Options{Nodes: client.GivenFirst}) // --addr can select a node, for example with --stale
}

const (
	// connectTimeout is how long Connect collects answers from all nodes. If none answers, it waits longer for any one.
	connectTimeout = time.Second
	// That wait ends after wrongAddressTimeout if no address accepts a connection, and otherwise after busyTimeout.
	wrongAddressTimeout = 5 * time.Second
	busyTimeout         = time.Minute
)

// NoticeAfter is how long a command waits before it tells the user why.
const NoticeAfter = 2 * time.Second

// Connect returns a client after it has checked that a node answers and that all nodes belong to one cluster.
func (n *Connection) Connect(ctx context.Context) (*client.Client, error) {
	c, err := n.dial(n.Addrs, client.Options{Nodes: client.GivenFirst, ConnectTimeout: wrongAddressTimeout})
	if err != nil {
		return nil, err
	}

	nodes := AskAll(ctx, c, connectTimeout)
	err = OneCluster(nodes)

	// A node that isn't ready may refuse to show its status, and still serve stale reads.
	usable := func(s NodeStatus) bool {
		return s.Err == nil || StatusHidden(s.Err) || (n.Stale && errors.Is(s.Err, client.ErrNotReady))
	}
	if err == nil && !slices.ContainsFunc(nodes, usable) {
		// A client with a token file would wait for a valid token, but a person wants to know at once.
		denied := func(s NodeStatus) bool { return errors.Is(s.Err, client.ErrDenied) }
		if i := slices.IndexFunc(nodes, denied); i >= 0 {
			err = n.Unreachable([]NodeStatus{{Err: fmt.Errorf("%w: %w", client.ErrDenied, nodes[i].Err)}})
		} else if err = n.awaitNode(ctx, c); err != nil {
			err = n.Unreachable(append([]NodeStatus{{Err: err}}, nodes...))
		}
	}
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// StatusHidden reports whether a request for the status has failed only because the caller has a user token. All other
// valid tokens may see the status.
func StatusHidden(err error) bool { return api.Reason(err) == "DENIED" }

// awaitNode waits until any node answers. A busy node looks like a frozen one, so it tells the user, and has a limit.
func (n *Connection) awaitNode(ctx context.Context, c *client.Client) error {
	limit := busyTimeout
	if n.Timeout != nil {
		limit = max(*n.Timeout, wrongAddressTimeout)
	}
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()

	answer := make(chan error, 1)
	go func() {
		_, err := admin.New(c).Status(limited, "")
		if StatusHidden(err) {
			err = nil
		}
		answer <- err
	}()

	notice := time.After(NoticeAfter)
	for {
		select {
		case <-notice:
			if n.errs != nil {
				fmt.Fprintf(n.errs(), "chorale: waiting up to %v for an answer from %s\n", limit, strings.Join(n.Addrs, ", "))
			}
		case err := <-answer:
			if err != nil && limited.Err() != nil && ctx.Err() == nil {
				return fmt.Errorf("%w: no answer within %v: the nodes may be overloaded or frozen", client.ErrUnavailable, limit)
			}
			return err
		}
	}
}

// ClientFunc runs a command with a connected client.
type ClientFunc func(cmd *cobra.Command, c *client.Client, args []string) error

// Connected returns a RunE function that connects, calls run, and then closes the client.
func (n *Connection) Connected(run ClientFunc) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		c, err := n.Connect(cmd.Context())
		if err != nil {
			return err
		}
		defer c.Close()
		return run(cmd, c, args)
	}
}

// Unreachable is called after all nodes have failed to answer. It picks the most useful of their
// errors and adds advice.
func (n *Connection) Unreachable(nodes []NodeStatus) error {
	err := nodes[0].Err
	// These errors come from a node that was reached, so they say more than a failure to connect.
	for _, kind := range []error{client.ErrDenied, client.ErrNotReady, client.ErrTLS} {
		if i := slices.IndexFunc(nodes, func(s NodeStatus) bool { return errors.Is(s.Err, kind) }); i >= 0 {
			err = nodes[i].Err
			break
		}
	}

	switch {
	case errors.Is(err, client.ErrTLS) && n.context.mismatch == nil:
		err = fmt.Errorf("%w\nUse --tls-ca or %s for the CA, and --tls-cert and --tls-key for a client certificate.\n"+
			"If you have saved them in a context, name it with --context", err, EnvName("tls-ca"))
	case errors.Is(err, client.ErrTLS), errors.Is(err, client.ErrNotReady): // the node is running
	case errors.Is(err, client.ErrUnavailable):
		err = fmt.Errorf("%w\nIs a node running at %s? Use --addr or %s for other addresses.\n%s",
			err, strings.Join(n.Addrs, ", "), EnvName("addr"), api.PortsHint)
	}

	if n.context.mismatch != nil {
		err = fmt.Errorf("%w\nThe %v", err, n.context.mismatch)
	}
	return err
}

// NodeStatus is the result of a status request to one node.
type NodeStatus struct {
	Address string
	Status  *api.GetStatusResponse
	Err     error
}

// AskAll asks all nodes of a client for their status at the same time.
func AskAll(ctx context.Context, c *client.Client, timeout time.Duration) []NodeStatus {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	out := make([]NodeStatus, len(c.Addresses()))
	var g sync.WaitGroup
	for i, address := range c.Addresses() {
		g.Go(func() {
			st, err := admin.New(c).Status(ctx, address)
			if errors.Is(err, context.DeadlineExceeded) {
				err = fmt.Errorf("node %s didn't answer within %v: %w", address, timeout, err)
			}
			out[i] = NodeStatus{address, st, err}
		})
	}
	g.Wait()
	return out
}

// OneCluster returns an error if the nodes belong to different clusters.
func OneCluster(nodes []NodeStatus) error {
	first := NodeStatus{}
	for _, s := range nodes {
		switch id := s.Status.GetClusterId(); {
		case id == "" || id == first.Status.GetClusterId():
		case first.Address == "":
			first = s
		default:
			return Usagef("the nodes belong to different clusters: %s to %s, %s to %s. Use --addr with nodes of one cluster",
				first.Address, first.Status.ClusterId, s.Address, id)
		}
	}
	return nil
}

// Waiting returns an OnWait callback that prints the reason for the wait to w.
func Waiting(w io.Writer) func(client.Wait) {
	return func(wait client.Wait) { fmt.Fprintf(w, "chorale: %v\n", wait) }
}
