package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/internal/cli"

	"github.com/spf13/cobra"
)

const tokenLong = `Create and revoke tokens, which are Chorale's API keys and access control lists (ACLs). A token
gives these rights to topics or subtrees:

  publish    publish messages
  subscribe  read messages and list topics
  admin      publish, subscribe, create tokens, and set retention and quotas

The admin right for ** also allows operating the cluster: changing its nodes and settings, and
taking backups. A token with --operate can operate the cluster without being able to read any
messages. It therefore can't take backups.

A cluster with TLS refuses clients that have neither a token nor a client certificate. Create the
first token with the certificate of a node, which has all rights. To use a token with chorale
commands, set CHORALE_TOKEN to its secret, or save the secret with "chorale contexts create". Over
HTTP, send the header "Authorization: Bearer SECRET".

A cluster without TLS gives all rights to every client, so it refuses to create tokens. To try
them anyway, use "chorale dev", or start the nodes with --allow-anonymous.

Every change is recorded in the audit log. To read it, run "chorale subscribe _audit".`

const tokenExample = `  chorale tokens create ops --admin '**' --tls-ca chorale-certs/ca.crt \
    --tls-cert chorale-certs/n1.crt --tls-key chorale-certs/n1.key
  chorale tokens create shop --publish 'app/orders/**' --subscribe 'app/**' --ttl 90d
  chorale tokens rotate shop --grace 1h --ttl 90d
  chorale tokens revoke shop`

const rotateTokenLong = `Replace the secret of a token and print the new one. The token keeps its rights, its quota, its
producers with their deduplication and fencing, and the tokens that it has created.

For a running service, add --grace. Both secrets then work for that long, so deploy the new one in
the meantime. Add --ttl to renew a token that expires soon, or has expired.

If the secret has leaked, leave out --grace. All earlier secrets then stop working at once, and so
do the user tokens (see "chorale tokens issue") that were issued with them.

Saved contexts still have the old secret. Update them with chorale contexts create --overwrite.`

const createTokenLong = `Create a token and print its secret. The cluster stores only a hash, so it can't show the
secret again. A token without rights can still read the status and the metrics.

You can grant rights only for filters on which your own token has the admin right. The new token
is a child of yours: it shares your quota, and it stops working when your token expires or is
revoked. --certificate and --operate need the admin right for **. If you have created a token of
this name before, which has expired or was revoked, the new one takes over its producers.

With --certificate, the token has no secret, and its rights go to the client certificate (mTLS)
whose common name is NAME. If NAME ends with a star, as in 'sensor-*', the rights go to all
certificates whose names have that prefix, so one token can serve a fleet of devices. In the
filters of such a token, the level {name} is replaced by the name of each certificate. To lock
out one device, create a token with --certificate, its exact name and no rights. Tokens for
fleets are experimental.

With --group, the token has no secret. Its rights go to everyone whom the OpenID Connect provider
lists in that group; see --oidc-issuer of "chorale serve". The rights of several groups add up.
--group needs the admin right for **.`

type tokenCmd struct {
	adminCmd
	options admin.TokenOptions
	renewal admin.Renewal
}

func newTokenCmd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "tokens", Short: "Give clients rights to topics (ACLs)", Long: tokenLong, Example: tokenExample,
	}
	var t tokenCmd
	create := &cobra.Command{
		Use:               "create NAME",
		Short:             "Create a token and print its secret",
		Long:              createTokenLong,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: cobra.NoFileCompletions,
		Example: "  chorale tokens create shop --publish 'app/orders/**' --subscribe 'app/**'\n" +
			"  chorale tokens create 'sensor-*' --certificate --publish 'devices/{name}/**'\n" +
			"  chorale tokens create analysts --group data-team --subscribe 'app/**'",
	}

	rights := &t.options.Rights
	f := create.Flags()
	f.StringArrayVar(&rights.Publish, "publish", nil, "allow publishing to this `filter`; can be repeated")
	f.StringArrayVar(&rights.Subscribe, "subscribe", nil, "allow subscribing to this `filter`; can be repeated")
	f.StringArrayVar(&rights.Admin, "admin", nil,
		"allow publishing, subscribing and administration in `filter`; repeatable")
	f.BoolVar(&rights.Operate, "operate", false, "allow operating the cluster, but not reading or deleting messages")
	f.Var(cli.PositiveDuration(&t.options.TTL), "ttl", "make the token expire after this time")
	f.BoolVar(&t.options.Certificate, "certificate", false,
		"create no secret; give the rights to client certificates named NAME")
	f.StringVar(&t.options.Group, "group", "", "create no secret; give the rights to this OpenID Connect `group`")
	cli.ExperimentalFlags(create, "group")
	create.MarkFlagsMutuallyExclusive("certificate", "group")

	list := &cobra.Command{Use: "list", Short: "Show your token and the tokens that you manage", Args: cobra.NoArgs}
	rotate := &cobra.Command{
		Use:               "rotate NAME",
		Short:             "Replace the secret of a token",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: completeTokens(&t.Connection),
		Long:              rotateTokenLong,
		Example:           "  chorale tokens rotate shop --grace 1h --ttl 90d\n  chorale tokens rotate leaked",
	}
	rotate.Flags().Var(cli.PositiveDuration(&t.renewal.Grace), "grace", "let the old secret work for this long")
	rotate.Flags().Var(cli.PositiveDuration(&t.renewal.TTL), "ttl", "make the token expire this long from now")

	revoke := &cobra.Command{
		Use: "revoke NAME", Short: "Delete a token and the tokens that it has created", Args: cobra.ExactArgs(1),
		Aliases: deleteVerbs(), ValidArgsFunction: completeTokens(&t.Connection),
	}

	cli.AddYes(rotate)
	cli.AddYes(revoke)
	cmd.AddCommand(t.command(create, t.create), t.command(list, t.list), t.command(rotate, t.rotate),
		t.command(revoke, t.revoke), cli.Experimental(newIssueCmd()))
	return cmd
}

func completeTokens(n *cli.Connection) cobra.CompletionFunc {
	return cli.FirstArg(cli.Complete(n, func(ctx context.Context, c *client.Client, _ string) (names []string, err error) {
		list, err := admin.New(c).Tokens(ctx)
		for _, t := range list.GetTokens() {
			names = append(names, t.Name)
		}
		return names, err
	}))
}

// family returns the names of a token and its descendants.
func family(ctx context.Context, c *client.Client, name string) (names []string, err error) {
	list, err := admin.New(c).Tokens(ctx)
	for _, t := range list.GetTokens() { // parents come first
		if t.Name == name || slices.Contains(names, t.Parent) {
			names = append(names, t.Name)
		}
	}
	if err == nil && len(names) == 0 { // don't print the name: it may be a misplaced secret
		err = errors.New("token not found: chorale tokens list shows the names of the tokens that you manage")
	}
	return names, err
}

// maybeChanged adds advice to an error if the outcome of a change of tokens is unknown.
func maybeChanged(err error) error {
	if errors.Is(err, client.ErrUncertain) {
		return fmt.Errorf("%w\nCheck chorale tokens list. If you didn't get a token's secret, rotate the token", err)
	}
	return err
}

func (t *tokenCmd) create(cmd *cobra.Command, c *client.Client, args []string) error {
	// An empty group, as from a script's unset variable, would create an ordinary token with a secret.
	if cmd.Flags().Changed("group") && t.options.Group == "" {
		return errors.New("--group is empty: name a group of the OpenID Connect provider")
	}

	secret, err := admin.New(c).CreateToken(cmd.Context(), args[0], t.options)
	if err != nil {
		return maybeChanged(err)
	}

	defer warnIfShortened(cmd, c, args[0], t.options.TTL)
	return t.printSecret(cmd, args[0], secret)
}

func (t *tokenCmd) rotate(cmd *cobra.Command, c *client.Client, args []string) error {
	// Check the name before the question prints it.
	if _, err := family(cmd.Context(), c, args[0]); err != nil {
		return err
	}

	question := fmt.Sprintf("Clients with the old secret will be disconnected. Rotate token %s?", args[0])
	if t.renewal.Grace > 0 {
		question = fmt.Sprintf("Clients with the old secret will be disconnected in %v. Rotate token %s?",
			t.renewal.Grace, args[0])
	}
	if err := cli.Confirm(cmd, question); err != nil {
		return err
	}

	var secret string
	var err error
	if t.renewal == (admin.Renewal{}) { // this also works during a rolling upgrade
		secret, err = admin.New(c).RotateToken(cmd.Context(), args[0])
	} else {
		secret, err = admin.New(c).RenewToken(cmd.Context(), args[0], t.renewal)
	}
	if err != nil {
		return maybeChanged(err)
	}

	defer warnIfShortened(cmd, c, args[0], t.renewal.TTL)
	return t.printSecret(cmd, args[0], secret)
}

// warnIfShortened tells the real expiry of a token that has asked for a lifetime, if it has got its parent's instead.
// Call it after printing the secret, which must not wait for another call.
func warnIfShortened(cmd *cobra.Command, c *client.Client, name string, ttl time.Duration) {
	if ttl == 0 {
		return
	}

	list, _ := admin.New(c).Tokens(cmd.Context()) // the change has worked, so an error isn't the command's
	byName := map[string]*api.Token{}
	for _, token := range list.GetTokens() {
		byName[token.Name] = token
	}

	token := byName[name]
	end := api.Time(token.GetExpireTime())
	if token != nil && end.Equal(api.Time(byName[token.Parent].GetExpireTime())) {
		warnIfMissed(cmd, fmt.Sprintf("token %s expires at %s, because it can't outlive its parent %s",
			name, end.Format(time.DateTime), token.Parent))
	}
}

// printSecret prints only the secret to stdout, so that scripts can capture it.
func (t *tokenCmd) printSecret(cmd *cobra.Command, name, secret string) (err error) {
	rights := "these rights"
	if r := t.options.Rights; len(r.Publish)+len(r.Subscribe)+len(r.Admin) == 0 && !r.Operate {
		rights = "no rights"
	}

	switch {
	case t.json:
		err = printObject(cmd, &api.TokenSecret{Secret: secret})
	case t.options.Group != "":
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "The members of the group %s now have these rights.\n", t.options.Group)
	case strings.HasSuffix(name, "*"):
		_, err = fmt.Fprintf(cmd.OutOrStdout(),
			"Client certificates whose common names begin with %q now have %s.\n", strings.TrimSuffix(name, "*"), rights)
	case secret == "":
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "Client certificates with the common name %s now have %s.\n", name, rights)
	default:
		fmt.Fprintf(cmd.ErrOrStderr(),
			"Save the secret of token %s: it can't be shown again. To use it, set CHORALE_TOKEN.\n", name)
		_, err = fmt.Fprintln(cmd.OutOrStdout(), secret)
	}
	return err
}

func (t *tokenCmd) revoke(cmd *cobra.Command, c *client.Client, args []string) error {
	names, err := family(cmd.Context(), c, args[0])
	if err != nil {
		return err
	}

	what := fmt.Sprintf("%s (%s)", cli.Plural(len(names), "token"), strings.Join(names, ", "))
	question := "Revoke " + what + " and disconnect the clients?"
	if err := cli.Confirm(cmd, question); err != nil {
		return err
	}

	done, err := admin.New(c).RevokeToken(cmd.Context(), args[0])
	if err != nil {
		return maybeChanged(err)
	}
	if t.json {
		return printObject(cmd, done)
	}
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "Revoked %s.\n", what)
	return err
}

func (t *tokenCmd) list(cmd *cobra.Command, c *client.Client, _ []string) error {
	list, err := admin.New(c).Tokens(cmd.Context())
	if err != nil {
		return err
	}
	if t.json {
		return printObject(cmd, list)
	}

	w := cli.Table(cmd.OutOrStdout())
	if len(list.Tokens) == 0 {
		fmt.Fprintln(w, "There are no tokens. Create one with chorale tokens create.")
	} else {
		fmt.Fprintln(w, "NAME\tKIND\tCREATED BY\tEXPIRES\tRIGHTS")
	}
	for _, token := range list.Tokens {
		kind, expires := "secret", "never"
		if token.Certificate {
			kind = "certificate"
		} else if token.Group != "" {
			kind = "group " + token.Group
		} else if end := api.Time(token.GraceEndTime); end.After(time.Now()) {
			kind = "secret (old one until " + end.Format(time.DateTime) + ")"
		}
		if end := api.Time(token.ExpireTime); end.After(time.Now()) {
			expires = end.Format(time.DateTime)
		} else if !end.IsZero() {
			expires = "expired"
		}

		rights := strings.Join(rightsLines(token.Rights), "\n\t\t\t\t")
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", token.Name, kind, cmp.Or(token.Parent, "-"), expires, cmp.Or(rights, "-"))
	}
	return w.Flush()
}

func rightsLines(r *api.Rights) (lines []string) {
	add := func(right string, filters []string) {
		for _, f := range filters {
			lines = append(lines, right+" "+f)
		}
	}

	if r.Operate {
		lines = append(lines, "operate")
	}
	add("admin", r.Admin)
	add("publish", r.Publish)
	add("subscribe", r.Subscribe)
	return lines
}
