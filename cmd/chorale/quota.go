package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"chorale/api"
	"chorale/client"
	"chorale/cmd/cli"

	"github.com/spf13/cobra"
)

const quotaLong = `Limit what a token or a subtree can use, so that one team can't slow down the others.

The quota of a token also covers all tokens that were created with that token. The quota of a
subtree covers the messages published there. It also covers a subscription if all its filters lie
inside the subtree. If several quotas apply, a client must stay within all of them.

Clients that exceed a rate are slowed down. Each node counts separately, so clients that use
three nodes can reach three times the limit. Only --max-topics applies to the whole cluster.

You can set the quota of a token that you have created. To set the quota of a subtree, you need
the admin right for a larger subtree that contains it.`

const perNode = "Limits on rates and subscriptions apply to each node. --max-topics applies to the whole cluster."

type quotaCmd struct {
	adminCmd
	messages, subscriptions, topics uint64
	bytes, readBytes                cli.Size
}

func newQuotaCmd() *cobra.Command {
	const example = "  chorale quota set shop --publish-rate 5000 --read-bytes 20MiB\n  chorale quota set 'app/orders/**' --max-topics 100000"
	cmd := &cobra.Command{Use: "quota", Short: "Limit what a token or a subtree can use", Long: quotaLong, Example: example}
	var q quotaCmd
	list := &cobra.Command{Use: "list", Short: "Show the quotas", Args: cobra.NoArgs}
	set := &cobra.Command{
		Use: "set TOKEN|SUBTREE", Short: "Change limits of a token or a subtree", Example: example, Args: cobra.ExactArgs(1),
		Long:              "Change limits of a token or a subtree. Limits that you omit don't change. 0 removes a limit.\n" + perNode,
		ValidArgsFunction: completeTokens(&q.Connection),
	}
	f := set.Flags()
	f.Uint64Var(&q.messages, "publish-rate", 0, "`number` of messages published per second")
	f.Var(&q.bytes, "publish-bytes", "bytes published per second")
	f.Var(&q.readBytes, "read-bytes", "bytes read per second, including those filtered out")
	f.Uint64Var(&q.subscriptions, "max-subscriptions", 0, "`number` of open subscriptions")
	f.Uint64Var(&q.topics, "max-topics", 0, "`number` of topics in a subtree")
	set.MarkFlagsOneRequired("publish-rate", "publish-bytes", "read-bytes", "max-subscriptions", "max-topics")
	unset := &cobra.Command{
		Use: "clear TOKEN|SUBTREE", Short: "Remove all limits of a token or a subtree", Args: cobra.ExactArgs(1),
		ValidArgsFunction: completeTokens(&q.Connection),
	}
	cmd.AddCommand(q.command(list, q.list), q.command(set, q.set), q.command(unset, q.clear))
	return cmd
}

// emptyQuota returns a quota without limits. The scope is a token's name or a filter.
func emptyQuota(scope string) *api.Quota {
	if strings.ContainsAny(scope, "/*") {
		return &api.Quota{Subtree: scope}
	}
	return &api.Quota{Token: scope}
}

func listQuotas(ctx context.Context, c *client.Client) (r *api.ListQuotasResponse, err error) {
	err = c.Access(ctx, func(ctx context.Context, a api.AccessClient) error {
		r, err = a.ListQuotas(ctx, &api.ListQuotasRequest{})
		return err
	})
	return r, err
}

func (q *quotaCmd) set(cmd *cobra.Command, c *client.Client, args []string) error {
	current, err := listQuotas(cmd.Context(), c)
	if err != nil {
		return err
	}
	quota := emptyQuota(args[0])
	if i := slices.IndexFunc(current.Quotas, func(o *api.Quota) bool { return o.Token+o.Subtree == args[0] }); i >= 0 {
		quota = current.Quotas[i]
	}
	update := func(flag string, field *uint64, value uint64) {
		if cmd.Flags().Changed(flag) {
			*field = value
		}
	}
	update("publish-rate", &quota.MessagesPerSecond, q.messages)
	update("publish-bytes", &quota.BytesPerSecond, uint64(q.bytes))
	update("read-bytes", &quota.ReadBytesPerSecond, uint64(q.readBytes))
	update("max-subscriptions", &quota.Subscriptions, q.subscriptions)
	update("max-topics", &quota.Topics, q.topics)
	return q.replace(cmd, c, quota)
}

func (q *quotaCmd) clear(cmd *cobra.Command, c *client.Client, args []string) error {
	return q.replace(cmd, c, emptyQuota(args[0]))
}

func (q *quotaCmd) replace(cmd *cobra.Command, c *client.Client, quota *api.Quota) error {
	err := c.Access(cmd.Context(), func(ctx context.Context, a api.AccessClient) error {
		_, err := a.SetQuota(ctx, quota)
		return err
	})
	if err != nil {
		return err
	}
	return q.list(cmd, c, nil)
}

func (q *quotaCmd) list(cmd *cobra.Command, c *client.Client, _ []string) error {
	r, err := listQuotas(cmd.Context(), c)
	if err != nil {
		return err
	}
	if q.json {
		return cli.JSON(cmd.OutOrStdout(), api.Object(r))
	}
	w := cli.Table(cmd.OutOrStdout())
	if len(r.Quotas) == 0 {
		fmt.Fprintln(w, "There are no quotas.")
	} else {
		fmt.Fprintln(w, "TOKEN OR SUBTREE\tMESSAGES/S\tPUBLISHED/S\tREAD/S\tSUBSCRIPTIONS\tTOPICS")
	}
	limit := func(n uint64, format func(uint64) string) string {
		if n == 0 {
			return "-"
		}
		return format(n)
	}
	for _, o := range r.Quotas {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", o.Token+o.Subtree, limit(o.MessagesPerSecond, cli.Count), limit(o.BytesPerSecond, cli.Bytes),
			limit(o.ReadBytesPerSecond, cli.Bytes), limit(o.Subscriptions, cli.Count), limit(o.Topics, cli.Count))
	}
	if len(r.Quotas) > 0 {
		fmt.Fprintln(w, "\n"+perNode)
	}
	return w.Flush()
}
