package procs

import (
	"context"
	"crypto/rand"
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/certs"
	"chorale/internal/wait"
)

// Secure creates a CA in c.Certs, and makes all nodes require TLS from their next start. That includes nodes that are
// created later. Dial then uses a node's certificate, which has all rights.
func (c *Cluster) Secure() error {
	c.Certs = certs.Dir(filepath.Join(c.dir, "certs"))
	ca, err := c.Certs.CreateCA(certsValidFor)
	if err != nil {
		return err
	}
	cert, err := backdate(c.Certs, ca.Pair)
	if err != nil {
		return err
	}

	err = os.WriteFile(c.Certs.Files(certs.CAName).Cert, cert, 0o644)
	for _, n := range c.Nodes {
		n.certs = c.Certs
		err = errors.Join(err, n.certify())
	}
	return err
}

// certify creates the node's certificate, if it needs one and has none for its host.
func (n *Node) certify() error {
	if n.certs == "" {
		return nil
	}

	host, _, _ := net.SplitHostPort(n.API)
	present, _ := os.ReadFile(n.certs.Files(n.Name).Cert) // a missing certificate names no host
	if slices.Contains(certs.Hosts(present), host) {
		return nil
	}

	ca, err := n.certs.CA()
	if err != nil {
		return err
	}
	pair, err := ca.Node(n.Name, certsValidFor, append([]string{host}, n.Aliases...)...)
	if err != nil {
		return err
	}
	pair.Cert, err = backdate(n.certs, pair)
	if err != nil {
		return err
	}
	return n.certs.Save(n.Name, pair, true)
}

// ClientOptions returns the options with which a client uses the node's certificate. They are zero
// if the node has none.
func (n *Node) ClientOptions() (o client.Options, err error) {
	if n.certs != "" {
		o.TLS, err = n.certs.Files(n.Name).ClientConfig()
	}
	return o, err
}

// securityFlags returns the node's flags for TLS or plain text.
func (n *Node) securityFlags() []string {
	switch {
	case n.certs != "":
		f := n.certs.Files(n.Name)
		return []string{
			"--tls-ca", f.CA, "--tls-client-ca", f.ClientCA, "--tls-cert", f.Cert, "--tls-key", f.Key,
			"--gossip-key-file", f.GossipKeys,
		}
	case !api.Loopback(n.API):
		// A node accepts plain text beyond loopback only with this flag.
		return []string{"--insecure"}
	}
	return nil
}

// Command returns a chorale command that connects to a node of a secured cluster with a token. It is
// interrupted when ctx ends.
func (c *Cluster) Command(ctx context.Context, n *Node, token string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, c.binary,
		append(args, "--addr", n.API, "--tls-ca", c.Certs.Files(n.Name).CA, "--token", token)...)
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	return cmd
}

// CreateToken creates a token that administers the filters, and returns its name and its secret. It
// retries during elections.
func (c *Cluster) CreateToken(ctx context.Context, filters ...string) (name, secret string, err error) {
	conn, err := Dial(c.Nodes...)
	if err != nil {
		return "", "", err
	}
	defer conn.Close()

	err = wait.Retry(ctx, pollEvery, func() error {
		name = rand.Text() // use a new name, because an earlier attempt may have created a token
		secret, err = admin.New(conn).CreateToken(ctx, name, admin.TokenOptions{Rights: admin.Rights{Admin: filters}})
		return err
	})
	return name, secret, err
}
