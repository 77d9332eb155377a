package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/internal/cli"

	"github.com/spf13/cobra"
)

const groupsLong = `Show, create, move and delete consumer groups, or work as a member of one.

A consumer group reads the messages that match its filters. The cluster stores the group's
position (its committed offset), so a member that restarts continues there.

A group has one or more slots, which are like Kafka's partitions, but belong to the group and not
to the topics. Each topic is in one slot, and each slot is read by one member at a time. When a
member joins or leaves, the cluster rebalances the slots. If there are more members than slots,
the extra members are standbys, which get no messages until a slot becomes free.

A group's name has the form of a topic, such as shop/billing. To use a group, a token must be
allowed to publish to that name, and to subscribe to the group's filters.`

const listGroupsLong = `List the consumer groups with their consumer lag. A NAME can have wildcards, like a filter.

LAG is the number of messages that a group hasn't handled, and AGE is the age of the oldest one.
The nodes calculate both from the group's committed position, so they are also right while no
member runs. A ~ marks an estimate.

STATE is one of

  ok            the group has members, and no unhandled message is older than a minute
  idle          it has no members, and no unhandled messages
  behind        its members make progress, but an unhandled message is older than a minute
  dead_letters  messages are in its dead-letter queue: see "chorale groups dead-letters"
  stuck         a slot (partition) is blocked by a failing message or by expired messages,
                or its member has committed no progress for a minute
  stopped       it has unhandled messages or deletion events, but no members

STATE also warns if retention has deleted unhandled messages, or soon will. "chorale groups show"
has the details.`

const createGroupLong = `Create a consumer group. A program can also create its group when it joins, so you only need
this command to set the start position before any member runs. The command changes nothing if the
group already exists with the same settings.

A slot is the group's unit of parallelism, like a Kafka partition. With one slot, one member at a
time gets all messages, in order. With more slots, several members can work at once.

A topic's key decides its slot, so the messages of all topics with the same key stay in order. By
default, the key is the topic's whole name. With --key-levels 3, it is the first three levels:
shop/orders/42/created and shop/orders/42/paid both have the key shop/orders/42.

To change the filters, slots or key levels later, set the new values in the program that consumes
the group, and deploy it. The group adopts them when that program joins.

--from says where a new group starts: at the oldest message (first), with the last message of
each topic (latest), at the next new message (tip), at a sequence number (SEQ), at a TIME, or at
an age such as -2h.`

const seekGroupLong = `Reset the position (offset) of all slots of a group, or replace the group's filters, or both.
You don't have to stop the members: they continue at the new position at once. To get past only
one failing message, or past messages that have expired, use "chorale groups skip" instead.

POSITION or --from is the next message that the group gets: first, latest, tip, SEQ, TIME or
-AGE, as for "chorale subscribe". If you move a group back, it handles messages again, and
publishes the messages that it derives from them (its outputs) again. If you move it forward, it
skips messages. To skip all existing messages, use "tip". Unlike in Kafka, "latest" first
delivers the last message of each topic.

--filter replaces all filters, so also repeat the filters that you want to keep. Without --from,
the group gets all stored messages of the added topics, too. You only need --filter if the members
join without naming filters. If they do name filters, change those in their program instead,
because the group adopts its members' filters whenever a member joins or leaves. For that reason,
the command fails while a running member names other filters.`

type groupsCmd struct {
	adminCmd
	groupFlags
	filters []string
	dryRun  bool
}

// groupFlags are the settings of a new group.
type groupFlags struct {
	from             cli.From
	slots, keyLevels uint16
}

func (g *groupFlags) add(cmd *cobra.Command) {
	f := cmd.Flags()
	f.Var(&g.from, "from", "start at first, latest, tip, SEQ, TIME or -AGE")
	f.Uint16Var(&g.slots, "slots", 0, "use `N` slots (partitions) for parallel work, up to 256 (default 1)")
	f.Uint16Var(&g.keyLevels, "key-levels", 0, "use a topic's first `N` levels as its partition key")
	cli.CompleteFlag(cmd, "from", "first", "latest", "tip")
}

func (g *groupFlags) options(args []string) client.GroupOptions {
	return client.GroupOptions{
		Name: args[0], Filters: args[1:], From: g.from.Start, Slots: int(g.slots), KeyLevels: int(g.keyLevels),
	}
}

func newGroupsCmd() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "groups",
		Short: "Show and manage consumer groups, or consume as a member",
		Long:  groupsLong,
	}
	cmd.SuggestFor = []string{"consumer", "consumers", "lag"}

	var g groupsCmd
	name := cli.FirstArg(completeGroups(&g.Connection))
	list := &cobra.Command{
		Use: "list [NAME...]", Short: "List the groups with their consumer lag", Long: listGroupsLong,
		Args: checkListArgs, ValidArgsFunction: completeGroups(&g.Connection),
		Example: "  chorale groups list\n  chorale groups list 'shop/**' --json",
	}

	show := &cobra.Command{
		Use: "show NAME", Short: "Show the slots, members and lag of a group", Args: cobra.ExactArgs(1),
		Long: "Show a consumer group's members, its slots (partitions) with their committed positions (offsets),\n" +
			"and its consumer lag. The command also warns if retention has deleted unhandled messages, or soon\n" +
			"will. \"chorale groups list --help\" explains the lag and the states.",
		ValidArgsFunction: name,
	}

	create := &cobra.Command{
		Use: "create NAME FILTER...", Short: "Create a group without joining it", Long: createGroupLong,
		Args: nameAndFilters(1), ValidArgsFunction: nameThenTopics(&g.Connection),
		Example: "  chorale groups create shop/mail 'shop/orders/*/paid' --from tip\n" +
			"  chorale groups create shop/billing 'shop/orders/**' --slots 8 --key-levels 3",
	}
	g.groupFlags.add(create)

	seek := &cobra.Command{
		Use: "seek NAME [POSITION]", Short: "Reset the position (offset) of a group, or change its filters",
		Long: seekGroupLong, Args: g.parseSeek, ValidArgsFunction: name,
		Example: "  chorale groups seek shop/billing --from -2h\n  chorale groups seek shop/billing --from tip --dry-run\n" +
			"  chorale groups seek shop/billing --filter 'shop/orders/**' --filter 'shop/refunds/**'",
	}
	seek.Flags().Var(&g.from, "from", "continue at first, latest, tip, SEQ, TIME or -AGE")
	seek.Flags().Lookup("from").DefValue = ""
	seek.Flags().StringArrayVar(&g.filters, "filter", nil,
		"replace the group's filters with this `filter`; can be repeated")
	seek.Flags().BoolVar(&g.dryRun, "dry-run", false, "show what would be skipped or repeated, and change nothing")
	cli.CompleteFlag(seek, "from", "first", "latest", "tip")
	_ = seek.RegisterFlagCompletionFunc("filter", cli.CompleteTopics(&g.Connection)) // the flag exists
	cli.AddYes(seek)

	remove := &cobra.Command{
		Use: "delete NAME", Short: "Delete a group with its positions", Args: cobra.ExactArgs(1),
		Long: "Delete a consumer group with its committed positions (offsets). Its members stop with an error.\n" +
			"No messages are deleted, but the group's dead letters can't be retried any more.\n\n" +
			"If a program names its filters when it joins, it creates the group again at its next start.\n" +
			"The new group begins at its configured start position, and may handle old messages again.",
		ValidArgsFunction: name,
	}
	cli.AddYes(remove)

	cmd.AddCommand(g.command(list, g.list), g.command(show, g.show), g.command(create, g.create),
		cli.Experimental(g.newSkipCmd()), g.command(seek, g.seek), g.command(remove, g.delete), newConsumeCmd())
	cmd.AddCommand(cli.Experimental(newDeadLettersCmd()))
	return cmd
}

// parseSeek takes a second argument as the value of --from.
func (g *groupsCmd) parseSeek(cmd *cobra.Command, args []string) error {
	if len(args) != 2 || g.from.IsSet() {
		return cobra.ExactArgs(1)(cmd, args)
	}
	if err := cmd.Flags().Set("from", args[1]); err != nil {
		return cli.Usagef("%w. For a filter, use --filter", err)
	}
	return nil
}

func checkListArgs(cmd *cobra.Command, args []string) error {
	return cmp.Or(refuseVerbs(cmd, args, "This command only lists groups: see chorale groups --help"),
		cli.Filters(0)(cmd, args))
}

// refuseVerbs keeps a misplaced subcommand from being taken for a name or a filter.
func refuseVerbs(cmd *cobra.Command, args []string, hint string) error {
	for _, word := range args {
		if err := cli.RefuseVerb(cmd, word, hint); err != nil {
			return err
		}
	}
	return nil
}

// nameAndFilters requires a name, and then at least min valid filters.
func nameAndFilters(min int) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) == 1 && min > 0 {
			return cli.Usagef("missing filter: say what the group reads, such as 'shop/orders/**'. Usage: %s",
				strings.TrimSuffix(cmd.UseLine(), " [flags]"))
		}
		if len(args) == 0 {
			return cobra.MinimumNArgs(1)(cmd, args)
		}

		const hint = "See chorale groups --help, or use a longer name or filter, such as tenant/NAME or 'TOPIC/**'"
		return cmp.Or(refuseVerbs(cmd, args, hint), cli.Filters(0)(cmd, args[1:]))
	}
}

func completeGroups(n *cli.Connection) cobra.CompletionFunc {
	return cli.Complete(n, func(ctx context.Context, c *client.Client, word string) (names []string, _ error) {
		for g, err := range c.Groups(ctx, client.DescribeOptions{}, word[:strings.LastIndexByte(word, '/')+1]+"**") {
			if err != nil {
				return names, err
			}
			names = append(names, g.Name)
		}
		return names, nil
	})
}

func nameThenTopics(n *cli.Connection) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
		if len(args) == 0 {
			return completeGroups(n)(cmd, args, word)
		}
		return cli.CompleteTopics(n)(cmd, args, word)
	}
}

func (g *groupsCmd) list(cmd *cobra.Command, c *client.Client, names []string) error {
	var all []*api.Group
	q := &api.ListGroupsRequest{Names: names, Lag: true}
	for page, err := range api.Responses(cmd.Context(), groupsStub(c).ListGroups, q) {
		if err != nil {
			return err
		}
		all = append(all, page.Groups...)
	}

	if i := slices.IndexFunc(all, func(g *api.Group) bool { return g.Lag == nil }); i >= 0 && !g.json {
		defer fmt.Fprintf(cmd.ErrOrStderr(), "chorale: the lag of %s is unknown: %s\n", all[i].Name, all[i].LagError)
	}
	switch {
	case g.json:
		return printObject(cmd, &api.ListGroupsResponse{Groups: all})
	case len(all) > 0:
		return printGroups(cmd.OutOrStdout(), all)
	case len(names) > 0:
		fmt.Fprintln(cmd.ErrOrStderr(), "No group has such a name. The filters match the names of groups, not their topics.")
	default:
		fmt.Fprintln(cmd.ErrOrStderr(), "There are no groups that you may see. Create one with chorale groups create.")
	}
	return nil
}

// findGroup returns a group with its lag.
func findGroup(ctx context.Context, c *client.Client, name string) (*api.Group, error) {
	group, err := groupsStub(c).GetGroup(ctx, &api.GetGroupRequest{Name: name, Lag: true})
	if errors.Is(err, client.ErrNoGroup) {
		err = fmt.Errorf("there is no group %s: see chorale groups list", name)
	}
	return group, err
}

func (g *groupsCmd) show(cmd *cobra.Command, c *client.Client, args []string) error {
	group, err := findGroup(cmd.Context(), c, args[0])
	if err != nil {
		return err
	}
	if g.json {
		return printObject(cmd, group)
	}
	return printGroup(cmd.OutOrStdout(), group)
}

func (g *groupsCmd) create(cmd *cobra.Command, c *client.Client, args []string) error {
	_, err := c.Group(cmd.Context(), args[0], client.DescribeOptions{})
	existed := err == nil
	if _, err := c.CreateGroup(cmd.Context(), g.options(args)); err != nil {
		return err
	}

	hintFilters(cmd.Context(), c, cmd.ErrOrStderr(), args[1:])
	if existed {
		fmt.Fprintln(cmd.ErrOrStderr(), "The group exists, and keeps its position. To move it, use chorale groups seek.")
	}
	return g.show(cmd, c, args)
}

func (g *groupsCmd) seek(cmd *cobra.Command, c *client.Client, args []string) error {
	ctx := cmd.Context()
	moves := g.from.IsSet() // otherwise only the filters change
	if !moves && len(g.filters) == 0 {
		return cli.Usagef("missing change: use --from, --filter, or both")
	}
	if err := cli.Filters(0)(cmd, g.filters); err != nil {
		return err
	}

	group, err := findGroup(ctx, c, args[0])
	if err != nil {
		return err
	}
	hintFilters(ctx, c, cmd.ErrOrStderr(), g.filters)

	var preview client.SeekPreview
	if moves { // only package client can encode a start
		preview, err = c.PreviewSeek(ctx, group.Name, g.from.Start, g.filters...)
	} else { // learn of a refusal before the confirmation, and in a dry run
		_, err = c.PreviewSeek(ctx, group.Name, client.Tip(), g.filters...)
	}
	if err != nil {
		return err
	}

	effect := &api.PreviewSeekResponse{Skipped: encodeAmount(preview.Skipped), Repeated: encodeAmount(preview.Repeated)}
	switch text := describeSeek(group, moves, effect, g.filters); {
	case g.dryRun && g.json:
		return printObject(cmd, effect)
	case g.dryRun:
		_, err := fmt.Fprint(cmd.OutOrStdout(), text)
		return err
	default:
		fmt.Fprint(cmd.ErrOrStderr(), text)
	}
	if err := cli.Confirm(cmd, "Change the group?"); err != nil {
		return err
	}

	if moves {
		_, err = c.SeekGroup(ctx, group.Name, g.from.Start, g.filters...)
	} else {
		_, err = c.SetGroupFilters(ctx, group.Name, g.filters...)
	}
	if err != nil {
		return err
	}
	return g.show(cmd, c, args)
}

func encodeAmount(a client.Amount) *api.Amount {
	return &api.Amount{Estimate: a.Estimate, Low: a.Low, High: a.High}
}

// describeSeek returns lines that say what a seek would do.
func describeSeek(g *api.Group, moves bool, effect *api.PreviewSeekResponse, filters []string) string {
	var b strings.Builder
	if len(filters) > 0 {
		fmt.Fprintf(&b, "%s would read %s instead of %s.\n", g.Name, strings.Join(filters, ", "),
			strings.Join(g.Filters, ", "))
	}
	if effect.Skipped.High > 0 {
		fmt.Fprintf(&b, "%s would skip %s that it hasn't handled.\n", g.Name, messagesText(effect.Skipped))
	}
	if effect.Repeated.High > 0 {
		fmt.Fprintf(&b, "%s would go back by %s, and handle them again.\n", g.Name, messagesText(effect.Repeated))
		fmt.Fprintln(&b, "If its handler publishes results, it would publish those again too.")
	}

	if moves && blockedSlots(g) > 0 {
		b.WriteString("To skip only the messages that block the group, use chorale groups skip instead.\n")
	}
	if !moves {
		b.WriteString("It keeps its position. It gets no more messages of the topics that the new filters drop, " +
			"and all stored and future messages of the topics that they add.\n")
	} else if len(filters) > 0 {
		b.WriteString("It gets no more messages of the topics that the new filters drop, " +
			"even those that it hasn't handled.\n")
	} else if effect.Skipped.High == 0 && effect.Repeated.High == 0 {
		fmt.Fprintf(&b, "%s would neither skip nor repeat a message.\n", g.Name)
	}
	if len(g.Members) > 0 {
		fmt.Fprintf(&b, "Its %s would continue at once.\n", cli.Plural(len(g.Members), "member"))
	}
	return b.String()
}

func (g *groupsCmd) delete(cmd *cobra.Command, c *client.Client, args []string) error {
	group, err := findGroup(cmd.Context(), c, args[0])
	if err != nil {
		return err
	}

	errs := cmd.ErrOrStderr()
	if group.Lag != nil && group.Lag.Messages.High > 0 {
		fmt.Fprintf(errs, "%s hasn't handled %s.\n", group.Name, messagesText(group.Lag.Messages))
	}
	if len(group.Members) > 0 {
		fmt.Fprintf(errs, "%s has %s, which would stop.\n", group.Name, cli.Plural(len(group.Members), "member"))
	}
	question := "Delete " + group.Name + " with its positions?"
	if err := confirmRemoval(cmd, c, admin.Removal{Group: group.Name}, question); err != nil {
		return err
	}

	done, err := groupsStub(c).DeleteGroup(cmd.Context(), &api.DeleteGroupRequest{Name: group.Name})
	if err := failIfMissed(done.GetWarning(), err); err != nil {
		return err
	}
	if g.json {
		return printObject(cmd, done)
	}
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "Deleted the group %s.\n", group.Name)
	return err
}
