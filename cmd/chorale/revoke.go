package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/internal/cli"
	"chorale/internal/certs"
	"chorale/internal/textfile"

	"github.com/spf13/cobra"
)

const certRevokeLong = `Make all nodes refuse a certificate, and close the calls and connections that use it. The
cluster revokes the certificate's key, so it also refuses other certificates with the same key.

Name the certificate by its file, or by the fingerprint that "chorale certs list" shows. For a node
that was removed, use --node: the cluster knows its certificates.

To protect you from a lockout, the cluster refuses to revoke a certificate that one of its nodes
or this command itself uses, unless you add --force. If a node's key was stolen, also change the
gossip key, and look in "chorale tokens list" for tokens that the thief may have created.`

const certRevokeExample = `  chorale certs revoke chorale-certs/billing.crt
  chorale certs revoke --node n3`

const certListLong = `Show the certificates of the nodes, the revoked certificates, and the certificates with which
clients have connected. Use the list to find the fingerprint of a certificate whose file you
don't have.

Each node remembers the last 10,000 client certificates that it has seen, and forgets them when
it stops. Revoked certificates stay in the list until you reinstate them.`

const certReinstateLong = `Undo a revocation, so that nodes accept the certificate again. The cluster can store at most
10,000 revocations. To make room, reinstate certificates that have expired anyway.`

// revokeCmd holds the flags of the subcommands of "chorale certs" that contact a cluster.
type revokeCmd struct {
	adminCmd
	revocation admin.Revocation
	search     string
	limit      int
}

func newRevokeCmds() []*cobra.Command {
	var r revokeCmd
	revoke := &cobra.Command{
		Use: "revoke [FILE|FINGERPRINT...]", Short: "Make the cluster refuse a certificate", Long: certRevokeLong,
		Example: certRevokeExample, Args: cobra.ArbitraryArgs, PreRunE: r.parseCertificates,
	}
	f := revoke.Flags()
	f.StringVar(&r.revocation.Node, "node", "", "revoke all certificates that the node with this `ID` has used")
	f.BoolVar(&r.revocation.Force, "force", false, "revoke a certificate even if a cluster node or this command uses it")
	f.BoolVar(&r.revocation.DryRun, "dry-run", false, "show what would be revoked, and change nothing")
	cli.AddYes(revoke)

	list := &cobra.Command{
		Use: "list", Short: "Show the certificates that the cluster knows", Long: certListLong, Args: cobra.NoArgs,
	}
	list.Flags().StringVar(&r.search, "search", "",
		"show only certificates whose name, fingerprint or node contains `text`")
	list.Flags().IntVarP(&r.limit, "limit", "n", 100, "`number` of client certificates to list, besides revoked ones")

	reinstate := &cobra.Command{
		Use: "reinstate FINGERPRINT", Short: "Undo the revocation of a certificate", Long: certReinstateLong,
		Args: cobra.ExactArgs(1), ValidArgsFunction: cobra.NoFileCompletions,
	}
	cli.AddYes(reinstate)

	return []*cobra.Command{r.command(list, r.list), r.command(revoke, r.revoke), r.command(reinstate, r.reinstate)}
}

// hashLike matches a fingerprint, and the hashes that other tools print. The cluster refuses those with advice.
var hashLike = regexp.MustCompile(`^(key-)?[0-9A-Fa-f:]{16,}$`)

// parseCertificates adds the arguments to r.revocation.
func (r *revokeCmd) parseCertificates(_ *cobra.Command, args []string) error {
	if len(args) == 0 && r.revocation.Node == "" {
		return cli.Usagef("missing certificate: give its file or fingerprint, or use --node. See chorale certs list")
	}

	for _, arg := range args {
		text, err := textfile.Read(arg, textfile.SettingsBytes)
		if err != nil && hashLike.MatchString(arg) {
			r.revocation.Fingerprints = append(r.revocation.Fingerprints, arg)
			continue
		} else if err != nil {
			return cli.Usagef("%w: give the file of a certificate, or its fingerprint. "+
				"To find a fingerprint by name, use chorale certs list --search NAME", err)
		}

		c, err := certs.ParseLeaf([]byte(text))
		if err != nil {
			return cli.Usagef("%s: %w", arg, err)
		}
		r.revocation.Certificates = append(r.revocation.Certificates, c)
	}
	return nil
}

func (r *revokeCmd) revoke(cmd *cobra.Command, c *client.Client, _ []string) error {
	q := r.revocation
	q.DryRun = true
	due, err := admin.New(c).RevokeCertificates(cmd.Context(), q)
	if err != nil {
		return err
	}

	list := due.Certificates
	switch {
	case r.revocation.DryRun && r.json:
		return printObject(cmd, due)
	case r.revocation.DryRun:
		return printCertificates(cmd.OutOrStdout(), list)
	}

	if err := printCertificates(cmd.ErrOrStderr(), list); err != nil {
		return err
	}
	what := cli.Plural(len(list), "certificate")
	if err := cli.Confirm(cmd, "Revoke "+what+" and end the connections?"); err != nil {
		return err
	}

	done, err := admin.New(c).RevokeCertificates(cmd.Context(), r.revocation)
	if err != nil {
		return err
	}
	if r.json {
		return printObject(cmd, done)
	}
	list = done.Certificates
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "Revoked %s.%s\n", cli.Plural(len(list), "certificate"), gossipAdvice(list))
	return err
}

const changeGossipKey = "The node also had the gossip key. If others may have it now, change it: " +
	"see chorale certs gossip-key --help."

// gossipAdvice returns a line to append if a node has used one of the certificates.
func gossipAdvice(list []*api.Certificate) string {
	for _, c := range list {
		if len(c.Members)+len(c.FormerNodes) > 0 {
			return "\n" + changeGossipKey
		}
	}
	return ""
}

func (r *revokeCmd) reinstate(cmd *cobra.Command, c *client.Client, args []string) error {
	const question = "Anyone who has the certificate's key gets its rights back. Reinstate the certificate?"
	if err := cli.Confirm(cmd, question); err != nil {
		return err
	}
	if err := admin.New(c).ReinstateCertificate(cmd.Context(), args[0]); err != nil {
		return err
	}
	if r.json {
		return printObject(cmd, &api.ReinstateCertificateResponse{})
	}
	_, err := fmt.Fprintln(cmd.OutOrStdout(), "The certificate is no longer revoked.")
	return err
}

func (r *revokeCmd) list(cmd *cobra.Command, c *client.Client, _ []string) error {
	if r.limit < 1 || r.limit > 1000 {
		return cli.Usagef("--limit %d: want 1 to 1000", r.limit)
	}

	list, err := admin.New(c).Certificates(cmd.Context(), r.search, r.limit)
	if err != nil {
		return err
	}
	if r.json {
		return printObject(cmd, list)
	}

	if list.More {
		fmt.Fprintln(cmd.ErrOrStderr(), "There are more clients: use --search or --limit.")
	}
	if len(list.SilentNodes) > 0 {
		fmt.Fprintf(cmd.ErrOrStderr(), "The list lacks the clients of these nodes, because the nodes didn't answer: %s.\n",
			strings.Join(list.SilentNodes, ", "))
	}
	return printCertificates(cmd.OutOrStdout(), list.Certificates)
}

func printCertificates(out io.Writer, list []*api.Certificate) error {
	w := cli.Table(out)
	if len(list) == 0 {
		fmt.Fprintln(w, "The cluster knows no such certificate.")
	} else {
		fmt.Fprintln(w, "NAME\tUSED BY\tSTATE\tFINGERPRINT")
	}
	for _, c := range list {
		name := cmp.Or(c.Name, "-")
		if strings.ContainsFunc(name, unicode.IsControl) {
			name = strconv.Quote(name)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", name, certificateUsers(c), certificateState(c), c.Fingerprint)
	}
	return w.Flush()
}

func certificateUsers(c *api.Certificate) string {
	switch {
	case len(c.Members) > 0:
		return "member " + strings.Join(c.Members, ", ")
	case len(c.FormerNodes) > 0:
		return "formerly " + strings.Join(c.FormerNodes, ", ")
	case c.ConnectAddress != "":
		return c.ConnectAddress + " at " + api.Time(c.ConnectTime).Format(time.DateTime)
	}
	return "-"
}

func certificateState(c *api.Certificate) string {
	expired := c.ExpireTime != nil && api.Time(c.ExpireTime).Before(time.Now())
	switch revoked := c.RevokeTime != nil; {
	case revoked && expired:
		return "revoked, expired"
	case revoked:
		return "revoked " + api.Time(c.RevokeTime).Format(time.DateOnly)
	case expired:
		return "expired"
	case c.ExpireTime == nil:
		return "not revoked"
	}
	return "valid until " + api.Time(c.ExpireTime).Format(time.DateOnly)
}

// validCertificatesOf returns the certificates that a node has used, and that still work.
func validCertificatesOf(ctx context.Context, c *client.Client, node string) (valid []*api.Certificate, err error) {
	list, err := admin.New(c).Certificates(ctx, node, 1)
	for _, c := range list.GetCertificates() {
		works := c.RevokeTime == nil && api.Time(c.ExpireTime).After(time.Now())
		usedByNode := slices.Contains(c.Members, node) || slices.Contains(c.FormerNodes, node)
		if works && usedByNode {
			valid = append(valid, c)
		}
	}
	return valid, err
}

// sharedWith returns the other members that use one of a node's certificates.
func sharedWith(list []*api.Certificate, node string) (others []string) {
	for _, c := range list {
		others = append(others, c.Members...)
	}
	return slices.DeleteFunc(others, func(id string) bool { return id == node })
}

// checkRevokeRemoved returns an error if the certificates of a node couldn't be revoked after its removal. "members
// delete --revoke" calls it first, because a removal can't be undone.
func checkRevokeRemoved(ctx context.Context, c *client.Client, node string) error {
	valid, err := validCertificatesOf(ctx, c, node)
	if others := sharedWith(valid, node); len(others) > 0 {
		return fmt.Errorf("node %s shares its certificate with %s, so nothing was changed. "+
			"Remove it without --revoke, give the others new certificates, and then run chorale certs revoke --node %[1]s",
			node, strings.Join(others, ", "))
	}
	return err
}

// stopWait is how long a removed node has for noticing its removal, before the revocation cuts it off.
const stopWait = 5 * time.Second

// revokeRemoved revokes the certificates of a node that was just removed.
func revokeRemoved(ctx context.Context, progress io.Writer, c *client.Client, node string) error {
	_ = poll(ctx, progress, stopWait, func(ctx context.Context) string { // after that, revoke anyway
		list, err := admin.New(c).Members(ctx)
		runs := slices.ContainsFunc(list.GetMembers(), func(m *api.Member) bool {
			return m.NodeId == node && (m.Gossip == "alive" || m.Role != api.Member_NONE)
		})
		return unless(!runs, err, "node "+node+" hasn't stopped yet")
	})

	if _, err := admin.New(c).RevokeCertificates(ctx, admin.Revocation{Node: node}); err != nil {
		return fmt.Errorf("node %s was removed, but its certificate isn't revoked: %w\n"+
			"To try again, run chorale certs revoke --node %[1]s", node, err)
	}
	return nil
}

const adviceWait = 3 * time.Second

// adviseRevocation says so if the certificate of a removed node still works.
func adviseRevocation(cmd *cobra.Command, c *client.Client, node string) {
	ctx, cancel := context.WithTimeout(cmd.Context(), adviceWait) // the client may know only the removed node
	defer cancel()

	valid, _ := validCertificatesOf(ctx, c, node) // the removal has succeeded anyway
	switch others := sharedWith(valid, node); {
	case len(others) > 0:
		fmt.Fprintf(cmd.ErrOrStderr(), "Its certificate still has all rights. Before you can revoke it, "+
			"give new certificates to these members, which use the same one: %s.\n", strings.Join(others, ", "))
	case len(valid) > 0:
		fmt.Fprintf(cmd.ErrOrStderr(), "Its certificate still has all rights. Unless a new node will use it, run:\n"+
			"  chorale certs revoke --node %s\n", node)
	}
}
