package main

import (
	"cmp"
	"fmt"
	"strings"

	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/internal/cli"

	"github.com/spf13/cobra"
)

const quotaLong = `Set rate limits and storage limits for a token or a subtree of topics, so that one tenant can't
slow down the others. Without a quota, a tenant can use the whole cluster.

The quota of a token also covers all tokens that were created with that token. The quota of a
subtree covers the messages published there. It also covers a subscription if all its filters lie
inside the subtree. If several quotas apply, a client must stay within all of them.

A client that exceeds a rate limit is throttled: it is slowed down, and loses no messages. Each
node counts separately, so clients that use three nodes can reach three times the limit.
--max-topics and --stored-bytes apply to the whole cluster, and messages that exceed them are
refused.

--stored-bytes counts the messages that retention hasn't deleted, before compression. For a token,
it counts all topics that the token may publish to.

Use --default to give a quota to each token that an operator creates from now on.

You can set the quota of a token that you have created. To set the quota of a subtree, you need
the admin right for a larger subtree that contains it: for a/b/**, you need it for a/** or **. If
an administrator with wider rights than yours has set a quota, you can lower its limits, but not
raise or remove them.`

const perNode = "Limits on rates and subscriptions apply to each node. The others apply to the whole cluster."

type quotaCmd struct {
	adminCmd
	messages, subscriptions, topics uint64
	bytes, readBytes                cli.Size
	stored                          cli.Size
	isDefault                       bool
}

func newQuotaCmd() *cobra.Command {
	const example = "  chorale quotas set shop --messages-per-second 5000 --read-bytes-per-second 20MiB\n" +
		"  chorale quotas set 'app/orders/**' --max-topics 100000" +
		"\n  chorale quotas set --default --stored-bytes 100GiB"
	cmd := &cobra.Command{
		Use: "quotas", Short: "Set rate limits and storage limits for a token or a subtree", Long: quotaLong,
	}

	var q quotaCmd
	list := &cobra.Command{Use: "list", Short: "Show the quotas", Args: cobra.NoArgs}
	set := &cobra.Command{
		Use: "set TOKEN|SUBTREE", Short: "Change limits of a token or a subtree", Example: example, Args: q.checkArgs,
		Long: "Change limits of a token or a subtree. Limits that you omit don't change. 0 removes a limit.\n" +
			perNode,
		ValidArgsFunction: completeTokens(&q.Connection),
	}
	f := set.Flags()
	f.Uint64Var(&q.messages, "messages-per-second", 0, "`number` of messages published per second")
	f.Var(&q.bytes, "bytes-per-second", "bytes published per second")
	f.Var(&q.readBytes, "read-bytes-per-second", "bytes that nodes read per second, before filtering")
	f.Uint64Var(&q.subscriptions, "max-subscriptions", 0, "`number` of open subscriptions")
	f.Uint64Var(&q.topics, "max-topics", 0, "`number` of topics in a subtree")
	f.Var(&q.stored, "stored-bytes", "total size of the stored messages, before compression")
	set.MarkFlagsOneRequired("messages-per-second", "bytes-per-second", "read-bytes-per-second", "max-subscriptions",
		"max-topics", "stored-bytes")

	unset := &cobra.Command{
		Use: "delete TOKEN|SUBTREE", Short: "Remove all limits of a token or a subtree", Args: q.checkArgs,
		ValidArgsFunction: completeTokens(&q.Connection),
	}

	for _, c := range []*cobra.Command{set, unset} {
		c.Flags().BoolVar(&q.isDefault, "default", false, "change the quota that new top-level tokens get")
	}
	cmd.AddCommand(q.command(list, q.list), q.command(set, q.set), q.command(unset, q.clear))
	return cmd
}

func (q *quotaCmd) checkArgs(cmd *cobra.Command, args []string) error {
	if q.isDefault && len(args) > 0 {
		return cli.Usagef("can't combine --default with %q, because --default changes the quota for all new tenants: "+
			"leave out one of them", args[0])
	} else if q.isDefault {
		return nil
	}
	return cobra.ExactArgs(1)(cmd, args)
}

// emptyQuota returns a quota without limits. The argument is a token's name or a filter.
func (q *quotaCmd) emptyQuota(args []string) admin.Quota {
	switch {
	case q.isDefault:
		return admin.Quota{Default: true}
	case strings.HasSuffix("/"+args[0], "/**"): // the name of a certificate can have slashes and stars, too
		return admin.Quota{Subtree: args[0]}
	}
	return admin.Quota{Token: args[0]}
}

func (q *quotaCmd) set(cmd *cobra.Command, c *client.Client, args []string) error {
	quota := q.emptyQuota(args)

	// In the request, 0 leaves a limit as it is. On the command line, 0 removes it.
	limit := func(flag string, value uint64) uint64 {
		if cmd.Flags().Changed(flag) && value == 0 {
			return admin.NoLimit
		}
		return value
	}

	quota.MessagesPerSecond = limit("messages-per-second", q.messages)
	quota.BytesPerSecond = limit("bytes-per-second", uint64(q.bytes))
	quota.ReadBytesPerSecond = limit("read-bytes-per-second", uint64(q.readBytes))
	quota.Subscriptions = limit("max-subscriptions", q.subscriptions)
	quota.Topics = limit("max-topics", q.topics)
	quota.StoredBytes = limit("stored-bytes", uint64(q.stored))

	warning, err := changeQuota(cmd, c, quota)
	if err != nil {
		return err
	}
	warnIfMissed(cmd, warning)
	return q.list(cmd, c, nil)
}

func (q *quotaCmd) clear(cmd *cobra.Command, c *client.Client, args []string) error {
	// A quota without any limit removes the existing one.
	if err := failIfMissed(changeQuota(cmd, c, q.emptyQuota(args))); err != nil {
		return err
	}
	return q.list(cmd, c, nil)
}

func changeQuota(cmd *cobra.Command, c *client.Client, quota admin.Quota) (warning string, err error) {
	warning, err = admin.New(c).SetQuota(cmd.Context(), quota)
	// These characters suggest a topic, or another system's wildcard, that emptyQuota has taken for a token's name.
	if err != nil && strings.ContainsAny(quota.Token, "/#>") {
		err = fmt.Errorf("%w\nIf you mean a subtree, end it with /**", err)
	}
	return warning, err
}

func (q *quotaCmd) list(cmd *cobra.Command, c *client.Client, _ []string) error {
	list, err := admin.New(c).Quotas(cmd.Context())
	if err != nil {
		return err
	}
	if q.json {
		return printObject(cmd, list)
	}

	w := cli.Table(cmd.OutOrStdout())
	if len(list.Quotas) == 0 {
		fmt.Fprintln(w, "There are no quotas.")
	} else {
		fmt.Fprintln(w, "TOKEN OR SUBTREE\tMESSAGES/S\tPUBLISHED/S\tREAD/S\tSUBSCRIPTIONS\tTOPICS\tSTORED")
	}

	limit := func(n uint64, format func(uint64) string) string {
		if n == 0 {
			return "-"
		}
		return format(n)
	}
	for _, o := range list.Quotas {
		stored := limit(o.StoredBytes, cli.Bytes)
		if o.StoredBytes > 0 && !o.Default {
			stored = cli.Bytes(o.StoredBytesUsed) + " of " + stored
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", cmp.Or(o.Token, o.Subtree, "(default)"),
			limit(o.MessagesPerSecond, cli.Count), limit(o.BytesPerSecond, cli.Bytes), limit(o.ReadBytesPerSecond, cli.Bytes),
			limit(o.Subscriptions, cli.Count), limit(o.Topics, cli.Count), stored)
	}

	if len(list.Quotas) > 0 {
		fmt.Fprintln(w, "\n"+perNode)
	}
	return w.Flush()
}
