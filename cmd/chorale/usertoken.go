package main

import (
	"fmt"

	"chorale/api"
	"chorale/client"
	"chorale/cmd/internal/cli"

	"github.com/spf13/cobra"
)

const issueLong = `Print a user token: a short-lived JWT that lets an end user, such as a browser, read some of the
topics that your own token may read. The cluster stores nothing about user tokens, so there can
be any number of users.

Run the command with the secret of an ordinary token, which is called the issuer. The issuer
needs no admin right. A user token can't publish, can't select messages by their content (chorale
subscribe --where), and counts toward the quotas of its issuer. You can't revoke a single user
token. If you rotate or revoke the issuer, all its user tokens stop working.`

type issueCmd struct {
	adminCmd
	options client.UserTokenOptions
}

func newIssueCmd() *cobra.Command {
	var i issueCmd
	cmd := &cobra.Command{
		Use:               "issue USER",
		Short:             "Print a short-lived token for an end user",
		Long:              issueLong,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: cobra.NoFileCompletions,
		Example:           "  chorale tokens issue alice --subscribe 'chat/lobby/**'",
	}

	f := cmd.Flags()
	f.StringArrayVar(&i.options.Subscribe, "subscribe", nil, "allow subscribing to this `filter`; can be repeated")
	f.Var(cli.PositiveDuration(&i.options.TTL), "ttl", "make the token expire after this time, at most 24h (default 15m)")
	return i.command(cmd, i.issue)
}

func (i *issueCmd) issue(cmd *cobra.Command, c *client.Client, args []string) error {
	issued, err := c.IssueUserToken(cmd.Context(), args[0], i.options)
	if err != nil {
		return err
	}

	if i.json {
		return printObject(cmd, &api.UserToken{Token: issued.Token, ExpireTime: api.Timestamp(issued.Expires.UnixNano())})
	}
	_, err = fmt.Fprintln(cmd.OutOrStdout(), issued.Token)
	return err
}
