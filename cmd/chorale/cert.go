package main

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"time"

	"chorale/cmd/internal/cli"
	"chorale/internal/certs"
	"chorale/internal/human"
	"chorale/internal/textfile"

	"github.com/spf13/cobra"
)

const certLong = `Create certificate authorities (CAs) and certificates for TLS and mutual TLS (mTLS), or revoke
certificates. Only list, revoke and reinstate contact a cluster. The other commands write files.

Each node needs ca.crt, gossip.key, and its own certificate and key. If clients use certificates,
each node also needs client-ca.crt. Clients need ca.crt. Don't give ca.key to nodes or clients:
anyone with that key can create a node's certificate, which has all rights. With client-ca.key,
you can create only client certificates.

Nodes load changed files within seconds, without a restart. docs/how-to/security.md explains how to
use your own CA, change the CA, and move a running cluster to TLS.`

const certExample = `  chorale certs ca
  chorale certs node n1 --host n1.example.org
  chorale certs client billing
  chorale certs revoke chorale-certs/billing.crt`

const certNodeLong = `Create NAME.crt and NAME.key for a node. The certificate is valid for localhost, 127.0.0.1 and
::1. Use --host to add the address under which others reach the node (--advertise in "chorale
serve"), and any other names or addresses that clients use.

A node's certificate has all rights in the cluster. To renew it, repeat the command with
--overwrite and copy both files to the node. The new certificate is valid for the same hosts,
unless you use --host.`

const certClientLong = `Create NAME.crt and NAME.key for a client. The certificate has no rights until you grant them
with "chorale tokens create NAME --certificate".

The CA for clients signs the certificate, so --dir needs to contain only client-ca.crt and
client-ca.key. A node accepts the certificate if it runs with --tls-client-ca client-ca.crt.`

const gossipKeyLong = `Print a new key for the --gossip-key-file of "chorale serve". The key encrypts gossip, the
protocol with which nodes find each other. The file has one key per line. A node encrypts with
the first key, and can decrypt with any of them.

To change the key of a running cluster, finish each step on all nodes before you continue:
  1. Add the new key as the last line.
  2. Move it to the first line.
  3. Delete the old key.`

const certYear = 365 * 24 * time.Hour

// certCmd holds the flags of one subcommand of "chorale certs".
type certCmd struct {
	dir       certs.Dir
	validFor  time.Duration
	hosts     []string
	overwrite bool
	json      bool
}

func newCertCmd() *cobra.Command {
	ca := &certCmd{validFor: 10 * certYear}
	node := &certCmd{validFor: certYear}
	client := &certCmd{validFor: certYear}

	nodeCmd := node.leafCommand(&cobra.Command{
		Use: "node NAME", Short: "Create a certificate for a node", Long: certNodeLong,
		Example: "  chorale certs node n1 --host n1.example.org,10.0.0.1", RunE: node.node,
	})
	nodeCmd.Flags().StringSliceVar(&node.hosts, "host", nil,
		"host `names` or IP addresses by which clients reach the node")

	cmd := &cobra.Command{
		Use: "certs", Short: "Create and revoke certificates for TLS", Long: certLong, Example: certExample,
	}
	cmd.AddCommand(
		ca.command(&cobra.Command{
			Use: "ca", Short: "Create a CA for nodes, a CA for clients, and a gossip key", Example: "  chorale certs ca",
			Args: cobra.NoArgs, RunE: ca.ca,
		}),
		nodeCmd,
		client.leafCommand(&cobra.Command{
			Use: "client NAME", Short: "Create a certificate that identifies a client as NAME", Long: certClientLong,
			Example: "  chorale certs client billing --ttl 90d", RunE: client.client,
		}),
		newGossipKeyCmd())
	for _, sub := range newRevokeCmds() {
		cmd.AddCommand(cli.Experimental(sub))
	}
	return cmd
}

func newGossipKeyCmd() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "gossip-key",
		Short:   "Print a new gossip key",
		Long:    gossipKeyLong,
		Example: "  chorale certs gossip-key >> gossip.key",
		Args:    cobra.NoArgs,
	}
	asJSON := cmd.Flags().Bool("json", false, "print a JSON object")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if *asJSON {
			return cli.JSON(cmd.OutOrStdout(), map[string]string{"key": certs.NewGossipKey()})
		}
		_, err := fmt.Fprintln(cmd.OutOrStdout(), certs.NewGossipKey())
		return err
	}
	return cmd
}

func (c *certCmd) command(cmd *cobra.Command) *cobra.Command {
	f := cmd.Flags()
	f.StringVar((*string)(&c.dir), "dir", "chorale-certs", "`directory` for the CAs and their certificates")
	f.Var(cli.PositiveDuration(&c.validFor), "ttl", "time until the certificate expires")
	f.BoolVar(&c.json, "json", false, "print a JSON object")
	return cmd
}

// leafCommand is like command, for a subcommand that issues a certificate for NAME.
func (c *certCmd) leafCommand(cmd *cobra.Command) *cobra.Command {
	cmd.Args = cobra.ExactArgs(1)
	cmd.ValidArgsFunction = cobra.NoFileCompletions
	cmd.Flags().BoolVar(&c.overwrite, "overwrite", false, "replace an existing certificate and key")
	return c.command(cmd)
}

func (c *certCmd) ca(cmd *cobra.Command, _ []string) error {
	ca, err := c.dir.CreateCA(c.validFor)
	if errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%w: use the existing CA, or choose another --dir", err)
	} else if err != nil {
		return err
	}

	f := c.dir.Files(certs.CAName)
	return c.report(cmd, f, ca.Expires,
		fmt.Sprintf("Wrote %s and %s, the CA for clients.\nWrote %s. Keep all keys secret.\n\n"+
			"Next, create a certificate for each node:\n\n  chorale certs node n1 --host n1.example.org --dir %s",
			f.ClientCA, c.dir.Files(certs.ClientCAName).Key, f.GossipKeys, human.Word(string(c.dir))))
}

func (c *certCmd) node(cmd *cobra.Command, args []string) error {
	for _, host := range c.hosts {
		if err := certs.CheckHost(host); err != nil {
			return cli.Usagef("--host: %w", err)
		}
	}

	// A renewal keeps the hosts of the old certificate. An editor may have put a byte order mark before it.
	f := c.dir.Files(args[0])
	old, _ := textfile.Read(f.Cert, textfile.SettingsBytes) // a new node has none
	if !cmd.Flags().Changed("host") {
		c.hosts = certs.Hosts([]byte(old))
	}

	p, err := c.issue(args[0], c.dir.CA, func(ca *certs.CA) (certs.Pair, error) {
		return ca.Node(args[0], c.validFor, c.hosts...)
	})
	if err != nil {
		return err
	}

	hosts := "Hosts: " + strings.Join(certs.Hosts(p.Cert), ", ") + "\n"
	if old != "" {
		return c.report(cmd, f, p.Expires, hosts+"\nNext, copy both files to the node. It loads them without a restart.")
	}
	return c.report(cmd, f, p.Expires,
		hosts+fmt.Sprintf("\nNext, copy these five files to the node, and add the flags to chorale serve:\n\n"+
			"  --tls-ca %s --tls-client-ca %s \\\n  --gossip-key-file %s \\\n  --tls-cert %s --tls-key %s",
			human.Word(f.CA), human.Word(f.ClientCA), human.Word(f.GossipKeys), human.Word(f.Cert), human.Word(f.Key)))
}

func (c *certCmd) client(cmd *cobra.Command, args []string) error {
	p, err := c.issue(args[0], c.dir.ClientCA, func(ca *certs.CA) (certs.Pair, error) {
		return ca.Client(args[0], c.validFor)
	})
	if err != nil {
		return err
	}

	f := c.dir.Files(args[0])
	f.ClientCA, f.GossipKeys = "", "" // only nodes need them
	return c.report(cmd, f, p.Expires,
		fmt.Sprintf("\nNext, copy these three files to the client, and add the flags to its commands:\n\n  --tls-ca %s \\\n"+
			"  --tls-cert %s --tls-key %s\n\nIf its name matches a token for many certificates, such as 'sensor-*', "+
			"the client has those rights.\nOtherwise it has none. Grant some, for example:\n\n"+
			"  chorale tokens create %s --certificate --subscribe 'app/**'",
			human.Word(f.CA), human.Word(f.Cert), human.Word(f.Key), human.Word(args[0])))
}

// issue loads a CA, calls sign, and saves the result.
func (c *certCmd) issue(
	name string, load func() (*certs.CA, error), sign func(*certs.CA) (certs.Pair, error),
) (p certs.Pair, err error) {
	if err := certs.CheckName(name); err != nil {
		return p, &cli.UsageError{Err: err}
	}

	ca, err := load()
	if err != nil {
		return p, fmt.Errorf("%w: create a CA with chorale certs ca, or name its directory with --dir", err)
	}
	if p, err = sign(ca); err != nil {
		return p, err
	}

	if err = c.dir.Save(name, p, c.overwrite); errors.Is(err, fs.ErrExist) {
		err = fmt.Errorf("%w: choose another name, or use --overwrite to renew the certificate", err)
	}
	return p, err
}

func (c *certCmd) report(cmd *cobra.Command, f certs.Files, expires time.Time, next string) error {
	if c.json {
		return cli.JSON(cmd.OutOrStdout(), struct {
			CA         string    `json:"ca_file"`
			ClientCA   string    `json:"client_ca_file,omitempty"`
			Cert       string    `json:"cert_file"`
			Key        string    `json:"key_file"`
			GossipKeys string    `json:"gossip_key_file,omitempty"`
			Expires    time.Time `json:"expires"`
		}{f.CA, f.ClientCA, f.Cert, f.Key, f.GossipKeys, expires})
	}
	_, err := fmt.Fprintf(cmd.OutOrStdout(), "Wrote %s and %s, valid until %s.\n%s\n",
		f.Cert, f.Key, expires.Format(time.RFC3339), next)
	return err
}
