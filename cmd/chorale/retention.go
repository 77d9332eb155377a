package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/internal/cli"

	"github.com/spf13/cobra"
)

const retentionLong = `Show and change how long the cluster keeps messages. Without a policy it keeps
everything.

A retention policy has a filter and up to three limits: the age of messages (a TTL), their total
bytes, and the number of messages per topic. It deletes the messages that exceed any of its
limits. The filter is one of

  **      the whole stream
  a/b/**  a subtree: a/b and everything below it
  a/b     one topic

Policies are independent: a message is deleted when it exceeds the limit of any policy. So the
strictest limit applies. For example, if ** has a limit of a year and app/debug/** has a limit
of a week, debug messages are kept for a week. A subtree can't keep messages longer than ** does,
so the cluster refuses a policy that says so, whichever of the two you set first.
A size limit deletes the oldest messages of its subtree, whichever topics have filled it. So a
narrower policy with --age or --keep-last must accept that by having the same --bytes.

--keep-last is Chorale's log compaction, with the topic as the key. Use it for topics that hold a
state, such as a price. Each topic then keeps only its newest messages. When a newer message
replaces an older one, the older one stays for a few more seconds, so that live subscribers still
get it. An age or size limit on a larger subtree, or on **, still applies, and can delete even a
topic's newest message. So keep such topics outside of the subtrees that have those limits. If
their last messages may expire, give their policy the same --age and --bytes as the wider one.

The limits aren't exact, and the cluster can keep more than you asked for. A size limit for **
deletes only whole data files, and never the newest one. With a policy for a subtree or a topic,
a message can outlive --age by 1/32 of that time, and its disk space may be freed even later.
Time during which the whole cluster is stopped doesn't count toward the age of a message.`

const listRetentionLong = `Show the policies and what they have deleted.
Also show the oldest message and the total file size.

KEPT says which messages the policy has left. "from seq 121" means that the filter has no message
before that seq any more. ALSO LIMITED BY names the wider policies that can delete its messages.

A removed policy stays in the list if it has deleted messages, because the cluster must remember
that they are deleted. It leaves the list when a wider policy has deleted as far, or when you have
erased its subtree. If you set a policy for each job or tenant, also give their parent an age
limit, such as 30 days for jobs/**. Otherwise the cluster refuses policies for new filters once it
has more than 4,096 removed ones; see docs/how-to/retention.md#removed-policies.`

const setRetentionLong = `Set or change the retention policy for a filter: ** is the whole stream, a/b/** a subtree,
a/b one topic. Limits that you omit don't change. 0 removes a limit. If the administrator of a
larger subtree has set the policy, you can lower its limits, but not raise or remove them.

Deleted messages cannot be restored. Retention also deletes messages that a consumer group hasn't
handled yet. The command warns you if the new policy would do that now. Later, "chorale groups
list" shows the groups whose unhandled messages will soon expire. The command also warns you if
the deletion would free no disk space, or less than a full disk needs.

--age is a time to live (TTL), such as 90m, 36h or 7d. It hides messages from readers, but sets
no deadline for their bytes, which can stay on the disks much longer. To remove those by a
deadline, see "chorale delete --erase".

--bytes is a size with its unit, such as 10GiB. For the filter **, it limits the size of the data
files on disk (see chorale status). For a subtree or topic, it limits the size of the messages
that are kept (see chorale explain). Their files can be twice as large, because the messages of
low-volume topics, such as one topic per account, are stored twice.

Plan for disks of twice the size of the files, or for about 56 GiB more if that is less. The
extra space is needed because expired messages stay on disk until their files are deleted or
rewritten, and because compaction writes new files before it deletes the old ones.
docs/how-to/sizing.md has the details.

--keep-last N deletes all but the newest N messages of each topic, like log compaction in Kafka.
It works for a subtree or a topic, but not for **.`

type retentionCmd struct {
	adminCmd
	dryRun   bool
	age      time.Duration
	bytes    sizeWithUnit
	keepLast uint64
}

// sizeWithUnit is a size that must have a unit. Otherwise, typing 10 instead of 10GiB would delete nearly everything.
type sizeWithUnit struct{ cli.Size }

// Set implements pflag.Value.
func (b *sizeWithUnit) Set(s string) error {
	if s != "" && s != "0" && '0' <= s[len(s)-1] && s[len(s)-1] <= '9' {
		return errors.New("want a size with its unit, such as 500MiB, 10GiB or 1000B")
	}
	return b.Size.Set(s)
}

func newRetentionCmd() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "retention",
		Short: "Show and change how long messages are kept (TTL, size, log compaction)",
		Long:  retentionLong,
	}

	var r retentionCmd
	list := &cobra.Command{
		Use: "list", Short: "Show the policies and what they have deleted", Args: cobra.NoArgs,
		Long: listRetentionLong,
	}

	set := &cobra.Command{
		Use:   "set FILTER",
		Short: "Set a policy that deletes messages by age, size or count",
		Long:  setRetentionLong,
		Args:  cobra.ExactArgs(1),
		Example: "  chorale retention set 'app/orders/**' --age 30d\n" +
			"  chorale retention set 'app/debug/**' --age 7d --bytes 10GiB\n" +
			"  chorale retention set 'app/prices/**' --keep-last 1",
		ValidArgsFunction: cli.FirstArg(cli.CompleteTopics(&r.Connection)),
	}
	set.Flags().Var(cli.DurationOrZero(&r.age), "age", "delete messages older than this `duration` (a TTL)")
	set.Flags().Var(&r.bytes, "bytes", "delete the oldest messages when the total exceeds this `size`")
	set.Flags().Uint64Var(&r.keepLast, "keep-last", 0, "keep only the newest `N` messages of each topic")
	set.Flags().BoolVar(&r.dryRun, "dry-run", false, "show what would be deleted now, and change nothing")
	cli.AddYes(set)

	unset := &cobra.Command{
		Use: "delete FILTER", Short: "Remove a policy, so that it deletes nothing more", Args: cobra.ExactArgs(1),
		Long: "Remove the policy of a filter. Deleted messages don't come back.\n" +
			"\"chorale retention list\" still shows what the policy has deleted.",
		Example: "  chorale retention delete 'app/debug/**'",
		ValidArgsFunction: cli.FirstArg(cli.Complete(&r.Connection,
			func(ctx context.Context, c *client.Client, _ string) (filters []string, err error) {
				kept, err := admin.New(c).Retention(ctx)
				for _, p := range kept.GetPolicies() {
					filters = append(filters, p.Filter)
				}
				return filters, err
			})),
	}

	cmd.AddCommand(r.command(list, r.list), r.command(set, r.set), r.command(unset, r.clear))
	return cmd
}

func (r *retentionCmd) set(cmd *cobra.Command, c *client.Client, args []string) error {
	given := cmd.Flags().Changed
	if !given("age") && !given("bytes") && !given("keep-last") {
		return cli.Usagef("missing limit: use --age, --bytes or --keep-last")
	}
	change := func(p *admin.RetentionPolicy) {
		if given("age") {
			p.MaxAge = r.age
		}
		if given("bytes") {
			p.MaxBytes = uint64(r.bytes.Size)
		}
		if given("keep-last") {
			p.KeepLast = r.keepLast
		}
	}

	current, err := admin.New(c).Retention(cmd.Context())
	if err != nil {
		return err
	}
	policy := admin.PolicyOf(current, args[0])
	change(&policy)
	if policy == (admin.RetentionPolicy{Filter: policy.Filter}) {
		return cli.Usagef("the policy would have no limit: to remove it, use chorale retention delete")
	}

	due, err := admin.New(c).PreviewRetention(cmd.Context(), policy)
	if err != nil {
		return err
	}
	warnIfMissed(cmd, due.GetWarning())

	if r.dryRun && r.json {
		return printObject(cmd, due)
	}
	if r.dryRun {
		return printRetentionPreview(cmd.OutOrStdout(), policy.Filter, due)
	}

	// The policy would at once remove messages before BeforeSeq. With 0, it removes none, and needs no confirmation.
	if due.BeforeSeq > 0 {
		if err := printRetentionPreview(cmd.ErrOrStderr(), policy.Filter, due); err != nil {
			return err
		}
		if err := cli.Confirm(cmd, "They cannot be restored. Delete them?"); err != nil {
			return err
		}
	} else {
		fmt.Fprint(cmd.ErrOrStderr(), warnings(due.Impacts))
	}

	if _, err := admin.New(c).UpdateRetention(cmd.Context(), policy.Filter, change); err != nil {
		return err
	}

	// The leader deletes in the background. Wait a little, so that the list shows the deletion.
	err = poll(cmd.Context(), cmd.ErrOrStderr(), 10*time.Second, func(ctx context.Context) string {
		if due.BeforeSeq == 0 {
			return ""
		}

		kept, err := admin.New(c).Retention(ctx)
		hasDeleted := func(p *api.RetentionPolicy) bool {
			return p.Filter == policy.Filter && max(p.DeletedBefore, p.ReplacedBefore) >= due.BeforeSeq
		}
		done := slices.ContainsFunc(kept.GetPolicies(), hasDeleted)
		return unless(done, err, "the policy is set, but the leader hasn't deleted the messages yet")
	})
	if err != nil && !errors.Is(err, errTimeout) {
		return err
	}
	return r.list(cmd, c, args)
}

func (r *retentionCmd) clear(cmd *cobra.Command, c *client.Client, args []string) error {
	// A policy without limits removes the filter's policy.
	warning, err := admin.New(c).SetRetention(cmd.Context(), admin.RetentionPolicy{Filter: args[0]})
	if err := failIfMissed(warning, err); err != nil {
		return err
	}
	return r.list(cmd, c, args)
}

func printRetentionPreview(w io.Writer, filter string, due *api.PreviewRetentionResponse) error {
	text := "This policy would delete nothing now."
	if due.BeforeSeq > 0 {
		about := ""
		if due.Messages.Low != due.Messages.High {
			about = "about "
		}
		text = fmt.Sprintf("This policy would delete %s%s (%s) of %s now.",
			about, cli.Plural(due.Messages.Estimate, "message"), cli.Bytes(due.Bytes.Estimate), filter)
	}
	_, err := fmt.Fprint(w, text+"\n"+warnings(due.Impacts))
	return err
}

// list prints the policies. After a change, it gets that policy's filter. It then leaves out the other removed
// policies, of which there can be thousands.
func (r *retentionCmd) list(cmd *cobra.Command, c *client.Client, changed []string) error {
	kept, err := admin.New(c).Retention(cmd.Context())
	if err != nil {
		return err
	}
	if r.json {
		return printObject(cmd, kept)
	}

	if len(changed) > 0 {
		kept.TrimPoints = slices.DeleteFunc(kept.TrimPoints, func(p *api.TrimPoint) bool { return p.Filter != changed[0] })
	}
	return printRetention(cmd.OutOrStdout(), kept)
}

// policyRows returns the policies, and after them one without limits for each removed policy that has deleted messages.
func policyRows(kept *api.GetRetentionResponse) []*api.RetentionPolicy {
	rows := slices.Clone(kept.Policies)
	for _, point := range kept.TrimPoints {
		i := slices.IndexFunc(rows, func(p *api.RetentionPolicy) bool { return p.Filter == point.Filter })
		if i < 0 {
			i = len(rows)
			rows = append(rows, &api.RetentionPolicy{Filter: point.Filter})
		}

		// A trim point outlives its policy. It has a version only if it comes from --keep-last.
		switch {
		case i < len(kept.Policies): // an existing policy reports its own deletions
		case point.Version == 0:
			rows[i].DeletedBefore = point.Seq
		default:
			rows[i].ReplacedBefore = point.Seq
		}
	}
	return rows
}

func printRetention(w io.Writer, kept *api.GetRetentionResponse) error {
	t := cli.Table(w)
	if len(kept.Policies) == 0 {
		fmt.Fprintln(t, "There is no policy: all messages are kept from now on.")
	}

	rows := policyRows(kept)
	if len(rows) > 0 {
		fmt.Fprintln(t, "FILTER\tAGE\tBYTES\tKEEP LAST\tKEPT\tALSO LIMITED BY")
	}
	for i, p := range rows {
		filter := p.Filter
		if i >= len(kept.Policies) {
			filter += " (removed)"
		}

		age, bytes, keep, remaining := "-", "-", "-", "all"
		if effective := p.EffectiveMaxAge.AsDuration(); effective > 0 {
			age = cli.DurationString(effective)
			if effective != p.MaxAge.AsDuration() {
				age += " (inherited)"
			}
		}
		if p.MaxBytes > 0 {
			bytes = cli.Bytes(p.MaxBytes)
		}
		if p.KeepLast > 0 {
			keep = cli.Count(p.KeepLast)
		}

		// The wider policies delete this policy's messages, too.
		deletedBefore, wider := p.DeletedBefore, "-"
		for _, other := range kept.Policies {
			if slices.Contains(p.LimitedBy, other.Filter) {
				deletedBefore = max(deletedBefore, other.DeletedBefore)
				remaining, wider = "nothing deleted yet", strings.Join(p.LimitedBy, ", ")
			}
		}
		switch hasReplaced, hasExpired := p.ReplacedBefore > deletedBefore, deletedBefore > 1; {
		case hasReplaced && hasExpired:
			remaining = "each topic's last from seq " + cli.Count(deletedBefore) +
				", and all from seq " + cli.Count(p.ReplacedBefore)
		case hasReplaced:
			remaining = "each topic's last, and all from seq " + cli.Count(p.ReplacedBefore)
		case hasExpired:
			remaining = "from seq " + cli.Count(deletedBefore)
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\t%s\n", filter, age, bytes, keep, remaining, wider)
	}
	if len(rows) > len(kept.Policies) {
		fmt.Fprintln(t, "\nA removed policy deletes nothing more. It is listed because the cluster must remember what it has"+
			"\ndeleted; see chorale retention list --help.")
	}

	fmt.Fprintf(t, "\noldest message\t%s", cli.Count(kept.OldestSeq))
	if kept.OldestTime != nil {
		fmt.Fprintf(t, ", %s", localTime(kept.OldestTime.AsTime()))
	}
	fmt.Fprintf(t, "\nsize of files\t%s\n", cli.Bytes(kept.Bytes))
	return t.Flush()
}
