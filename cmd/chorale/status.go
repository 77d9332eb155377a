package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/cmd/internal/cli"
	"chorale/internal/human"
	"chorale/internal/jump"
	"chorale/internal/wait"
	"chorale/node/status"

	"github.com/spf13/cobra"
)

const statusLong = `Show the state of the cluster and of each node. The command asks the nodes in --addr and
all other members that it can reach. It lists each problem with what to do next, including
groups that are stuck, stopped or have dead letters. --json shows much more about the nodes.

The line "voters" shows the quorum: how many voting nodes are healthy, and how many of them can
fail before publishing stops. The line "copies" shows the actual replication factor: the number
of running nodes that have the data file with the fewest copies. A new node counts as a voter
within seconds, but adds to "copies" only when it has copied all old data files.

In the table, LAST SEQ is the sequence number of a node's newest message, BEHIND is how many
messages it lags behind the most up-to-date node, and FILES is the size of its data files.

--watch refreshes the status every second (see --interval), and shows how fast messages arrive.
With --json, it prints one object per line.

--tenants (experimental) shows who loads the nodes: the ten busiest tenants of each node in the
last 5 to 10 seconds, and each tenant's busiest client with its share. Clients without a token
are listed by host. EXAMINED is what the node has read to answer, including what the filters
didn't match. Your token must have --operate or --admin '**'.

--ready prints nothing and succeeds if every node in --addr is ready. Use it in scripts and
health checks. Add --wait to give the nodes time to become ready. The command then says on stderr
what it is waiting for. It fails at once if a node refuses the credentials or the TLS settings.

A node is ready when it has caught up with the leader, votes (unless it is a non-voter), and can
read all messages. A ready node may still be copying data files, because it can also read from
the older files that a merge has replaced, or from an object store. To check the files, see
"copies", or run "chorale verify".`

// statusTimeout limits the wait for one node.
const statusTimeout = 3 * time.Second

// countWait limits the wait until all nodes know of a voter that has just become ready.
const countWait = 1500 * time.Millisecond

type statusCmd struct {
	cli.Connection
	json  bool
	ready bool
	wait  time.Duration
	watch bool
	every time.Duration

	tenants bool
}

func newStatusCmd() *cobra.Command {
	s := statusCmd{every: time.Second}
	cmd := &cobra.Command{
		Use:     "status",
		Short:   "Show the state of the cluster and of each node",
		Long:    statusLong,
		Example: "  chorale status --watch --interval 5s\n  chorale status --ready --wait 30s && echo ready",
		Args:    cobra.NoArgs,
		RunE:    s.run,
	}

	s.AddFlags(cmd)
	f := cmd.Flags()
	f.BoolVar(&s.json, "json", false, "print everything as a JSON object")
	f.BoolVar(&s.ready, "ready", false, "print nothing, and succeed if every node in --addr is ready")
	f.Var(cli.DurationOrZero(&s.wait), "wait", "with --ready: wait up to this long for the nodes")
	f.BoolVarP(&s.watch, "watch", "w", false, "repeat until interrupted")
	f.Var(cli.PositiveDuration(&s.every), "interval", "with --watch: time between updates")
	f.BoolVar(&s.tenants, "tenants", false, "show the tenants and clients that load the nodes most")
	cli.ExperimentalFlags(cmd, "tenants")
	cmd.MarkFlagsMutuallyExclusive("ready", "tenants")
	cmd.MarkFlagsMutuallyExclusive("ready", "watch")
	cmd.MarkFlagsMutuallyExclusive("ready", "json")
	return cmd
}

func (s *statusCmd) run(cmd *cobra.Command, _ []string) error {
	switch {
	case s.wait != 0 && !s.ready:
		return cli.Usagef("--wait needs --ready")
	case cmd.Flags().Changed("interval") && !s.watch:
		return cli.Usagef("--interval needs --watch")
	}

	if s.ready {
		return s.awaitReady(cmd.Context(), cmd.ErrOrStderr())
	}

	c, err := s.Dial()
	if err != nil {
		return err
	}
	defer c.Close()

	switch {
	case s.watch && s.json:
		return s.repeatJSON(cmd, c)
	case s.watch:
		return s.repeat(cmd, c)
	case s.tenants && s.json:
		list, err := askTenants(cmd.Context(), c)
		if err != nil {
			return err
		}
		return printObject(cmd, list)
	case s.tenants:
		return printTenants(cmd.Context(), cmd.OutOrStdout(), c)
	}

	// The nodes learn of a voter a moment after it has become ready. Until then, their count would contradict the table.
	var nodes []cli.NodeStatus
	_ = poll(cmd.Context(), cmd.ErrOrStderr(), countWait, func(context.Context) string { // then show what they say
		nodes, err = s.ask(cmd.Context(), c)
		return unless(err != nil || allCounted(nodes), nil, "the nodes haven't counted all voters yet")
	})

	if s.json {
		return errors.Join(cli.JSON(cmd.OutOrStdout(), statusObject(nodes)), err)
	}
	if err != nil {
		return err
	}
	if err := printStatus(cmd.OutOrStdout(), nodes); err != nil {
		return err
	}
	if newest(nodes).LeaderId != "" {
		printTroubledGroups(cmd.Context(), cmd.OutOrStdout(), c)
	}
	return nil
}

// printTroubledGroups names the groups that don't get on by themselves. It leaves out those that the caller may not
// see. A cluster with many groups must not delay the status, so it gives up after statusTimeout.
func printTroubledGroups(ctx context.Context, w io.Writer, c *client.Client) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	names := map[api.Group_State][]string{}
	stream, err := api.NewGroupsClient(c.Conn()).ListGroups(ctx, &api.ListGroupsRequest{Lag: true})
	for err == nil {
		var page *api.ListGroupsResponse
		page, err = stream.Recv()
		for _, g := range page.GetGroups() {
			names[g.State] = append(names[g.State], g.Name)
		}
	}

	for _, state := range []api.Group_State{api.Group_STUCK, api.Group_STOPPED, api.Group_DEAD_LETTERS} {
		if n := len(names[state]); n > 0 {
			what := strings.ToLower(state.String())
			if state == api.Group_DEAD_LETTERS {
				what = "with dead letters"
			}
			fmt.Fprintf(w, "\nwarning: %s %s: see chorale groups show %s\n", cli.Plural(n, "group"), what,
				human.Argument(names[state][0]))
		}
	}
	if len(names) > 0 && err != io.EOF {
		fmt.Fprintln(w, "\nnote: not all groups were checked: see chorale groups list")
	}
}

// ask gets the status of the nodes in --addr, and then of the other members. It returns an error if no node
// answered, or if the nodes belong to different clusters.
func (s *statusCmd) ask(ctx context.Context, c *client.Client) ([]cli.NodeStatus, error) {
	nodes := cli.AskAll(ctx, c, statusTimeout)
	others, answered := otherMembers(nodes)
	if !answered {
		return nodes, s.Unreachable(nodes)
	}

	for ; len(others) > 0; others, _ = otherMembers(nodes) { // the first nodes may not know all members
		rest, err := s.DialOnly(others...)
		if err != nil {
			return nodes, err
		}
		defer rest.Close()
		nodes = append(nodes, cli.AskAll(ctx, rest, statusTimeout)...)
	}
	return nodes, cli.OneCluster(nodes)
}

// allCounted reports whether each ready node knows of at least as many healthy voters as this command has found.
func allCounted(nodes []cli.NodeStatus) bool {
	healthy := map[string]bool{}
	counted := len(nodes) // the lowest count of any ready node
	for _, n := range nodes {
		if s := n.Status; n.Err == nil && s.NotReady == "" && s.LeaderId != "" && !s.Disk.GetLow() {
			counted = min(counted, int(s.Quorum.GetHealthyVoters()))
			if !nonVoter(s) {
				healthy[s.NodeId] = true
			}
		}
	}
	return counted >= len(healthy)
}

func nonVoter(s *api.GetStatusResponse) bool {
	return slices.ContainsFunc(s.Members, func(m *api.MemberStatus) bool { return m.NodeId == s.NodeId && !m.Voter })
}

// otherMembers returns the addresses of the members that haven't been asked for their status yet. It also reports
// whether any node has answered.
func otherMembers(nodes []cli.NodeStatus) (addresses []string, answered bool) {
	known := map[string]bool{"": true} // node IDs and addresses; "" leaves out members without an address
	var members []*api.MemberStatus
	for _, n := range nodes {
		known[n.Address] = true
		if n.Err == nil {
			answered = true
			known[n.Status.NodeId] = true
			members = append(members, n.Status.Members...)
		}
	}

	for _, m := range members {
		if !known[m.NodeId] && !known[m.ApiAddress] {
			known[m.NodeId] = true
			addresses = append(addresses, m.ApiAddress)
		}
	}
	return addresses, answered
}

// awaitReady waits until every node in --addr is ready. After a timeout, the error lists the nodes that aren't. An
// error that waiting can't cure, such as a wrong token, ends the wait at once.
func (s *statusCmd) awaitReady(ctx context.Context, progress io.Writer) error {
	var c *client.Client
	closeClient := func() {
		if c != nil {
			c.Close()
		}
	}
	defer closeClient()

	var problem error
	err := poll(ctx, progress, max(s.wait, time.Nanosecond), func(context.Context) string {
		// A new node gets the credentials of the context only when it has joined the cluster, so dial again until then.
		if s.RetryContext() || c == nil {
			closeClient()
			c, problem = s.Dial()
		}
		if c != nil {
			problem = s.checkReady(ctx, c)
		}

		if problem == nil || s.IsPermanent(problem) {
			return ""
		}
		return problem.Error()
	})
	if err != nil && !errors.Is(err, errTimeout) {
		return err
	}
	return problem
}

// checkReady returns an error for each node in --addr that isn't ready.
func (s *statusCmd) checkReady(ctx context.Context, c *client.Client) error {
	var problems []error
	for _, n := range cli.AskAll(ctx, c, statusTimeout) {
		switch {
		case errors.Is(n.Err, client.ErrTLS), errors.Is(n.Err, client.ErrDenied):
			return s.Unreachable([]cli.NodeStatus{n}) // its advice is long, and the same for all nodes
		case n.Err != nil:
			problems = append(problems, n.Err)
		case n.Status.NotReady != "":
			problems = append(problems,
				fmt.Errorf("node %s at %s is not ready: %s", n.Status.NodeId, n.Address, n.Status.NotReady))
		}
	}
	return errors.Join(problems...)
}

// repeat prints the status until it is interrupted. Nodes that don't answer are not an error.
func (s *statusCmd) repeat(cmd *cobra.Command, c *client.Client) error {
	tick := time.Tick(s.every)
	out := cmd.OutOrStdout()
	terminal := cli.IsTerminal(out)
	var lastSeq uint64
	var last time.Time

	for {
		now := time.Now()
		nodes, err := s.ask(cmd.Context(), c)
		if cmd.Context().Err() != nil {
			return nil
		}

		rate := ""
		if err == nil {
			seq := newest(nodes).LastSeq
			if seq >= lastSeq && !last.IsZero() {
				// A restore makes the seqs jump ahead, so their difference could be far too large.
				added := jump.ListOf(newest(nodes).Jumps).Count(lastSeq, seq)
				rate = fmt.Sprintf(", %s messages/s", cli.Count(uint64(float64(added)/now.Sub(last).Seconds()+0.5)))
			}
			lastSeq, last = seq, now
		}

		var text bytes.Buffer
		fmt.Fprintf(&text, "%s, every %s%s\n\n", now.Format(time.DateTime), cli.DurationString(s.every), rate)
		if err == nil && s.tenants {
			err = printTenants(cmd.Context(), &text, c)
		} else if err == nil {
			err = printStatus(&text, nodes)
		}
		if cmd.Context().Err() != nil {
			return nil
		}
		if err != nil {
			fmt.Fprintln(&text, err)
		}
		if terminal {
			// Write over the old text, without flicker: go to the top, and clear the rest of each line and the screen.
			text = *bytes.NewBufferString("\x1b[H" + strings.ReplaceAll(text.String(), "\n", "\x1b[K\n") + "\x1b[J")
		}

		if _, err := text.WriteTo(out); err != nil {
			return err
		}
		if !wait.For(cmd.Context(), tick) {
			return nil
		}
	}
}

// repeatJSON is like repeat, but prints one JSON object per line.
func (s *statusCmd) repeatJSON(cmd *cobra.Command, c *client.Client) (err error) {
	ctx := cmd.Context()
	wait.Until(ctx, s.every, func() bool {
		if object := s.watchedObject(ctx, c); ctx.Err() == nil {
			err = cli.JSONEncoder(cmd.OutOrStdout()).Encode(object)
		}
		return err != nil
	})
	return err
}

// watchedObject returns one line of repeatJSON. It includes any errors.
func (s *statusCmd) watchedObject(ctx context.Context, c *client.Client) any {
	if !s.tenants {
		nodes, _ := s.ask(ctx, c)
		return statusObject(nodes)
	}

	list, err := askTenants(ctx, c)
	if err != nil {
		return map[string]any{"error": err.Error()}
	}
	return api.Object(list)
}

func statusObject(nodes []cli.NodeStatus) any {
	list := []map[string]any{}
	for _, n := range nodes {
		if n.Err != nil {
			list = append(list, map[string]any{"address": n.Address, "error": n.Err.Error()})
		} else {
			list = append(list, map[string]any{"address": n.Address, "status": api.Object(n.Status)})
		}
	}

	quorum, problems := clusterHealth(nodes)
	described := []any{}
	for _, p := range problems {
		described = append(described, api.Object(p))
	}

	object := map[string]any{"time": time.Now().UTC(), "nodes": list, "problems": described}
	if quorum != nil {
		object["quorum"] = api.Object(quorum)
	}
	return object
}

// newest returns the status of the node with the highest last seq. At least one node must have answered.
func newest(nodes []cli.NodeStatus) *api.GetStatusResponse {
	answered := slices.DeleteFunc(slices.Clone(nodes), func(n cli.NodeStatus) bool { return n.Err != nil })
	return slices.MaxFunc(answered, func(a, b cli.NodeStatus) int {
		return cmp.Or(cmp.Compare(a.Status.LastSeq, b.Status.LastSeq),
			cmp.Compare(a.Status.RaftAppliedIndex, b.Status.RaftAppliedIndex))
	}).Status
}

// printStatus prints the state of the cluster, a row per node, and what needs attention.
func printStatus(w io.Writer, nodes []cli.NodeStatus) error {
	s := newest(nodes)
	leader := s.LeaderId
	for _, n := range nodes {
		leader = cmp.Or(leader, n.Status.GetLeaderId())
	}
	printCluster(w, nodes, leader)
	printRecoveries(w, nodes)

	switch {
	case leader == "" && slices.ContainsFunc(nodes, awaitsElection):
		fmt.Fprintln(w, "\nNo leader is known. To elect one, a majority of the voters must run and reach each other.\n"+
			"Until then, clients can't publish, and the nodes may have more messages than they show.")
		printElectionAdvice(w, nodes)
	case leader != "" && majorityLacksSpace(nodes):
		fmt.Fprintln(w, "\nThe leader can't commit anything, because too few voters are running and have any disk space.")
		printElectionAdvice(w, nodes)
	}

	t := cli.Table(w)
	fmt.Fprintln(t, "\nNODE\tROLE\tHEALTH\tLAST SEQ\tBEHIND\tFILES\tDISK FREE\tSUBSCRIPTIONS\tAPI")
	asked := map[string]bool{}
	for _, n := range nodes {
		if n.Err == nil {
			asked[n.Status.NodeId] = true
			fmt.Fprintln(t, nodeRow(n, s))
		}
	}

	for _, m := range s.Members {
		if !asked[m.NodeId] {
			health := m.Gossip // such as drained or dead
			if answersUnready(nodes, m.NodeId) {
				health = "not ready"
			} else if health == "alive" {
				health = "unreachable" // the other nodes can reach it, but this command can't
			}
			fmt.Fprintf(t, "%s\t%s\t%s\t\t\t\t\t\t%s\n", m.NodeId, memberRole(m), health, m.ApiAddress)
		}
	}
	if err := t.Flush(); err != nil {
		return err
	}

	for _, n := range nodes {
		if n.Err != nil && !stopped(s, n.Address) {
			fmt.Fprintf(w, "\n%v\n", n.Err)
		}
	}
	_, problems := clusterHealth(nodes)
	for _, p := range problems {
		fmt.Fprintf(w, "\n%s: %s: %s\n", p.Severity, p.Summary, p.Text)
	}

	// Only this command advises the last resort, because it has asked all nodes. One node can't tell a lost majority from
	// being cut off.
	if leader == "" && slices.ContainsFunc(problems, mayBeLostMajority) {
		fmt.Fprintln(w, "\nIf a majority of the voters has lost its data for good, see chorale recover-quorum --help.")
	}
	return nil
}

// awaitsElection reports whether an election would help a node that knows no leader. It wouldn't help a refused node,
// nor an empty one, which knows no voters and may be waiting for chorale init.
func awaitsElection(n cli.NodeStatus) bool {
	knowsVoters := slices.ContainsFunc(n.Status.GetMembers(), (*api.MemberStatus).GetVoter)
	return n.Err == nil && knowsVoters && n.Status.State != string(status.RoleRefused)
}

// majorityLacksSpace reports whether voters without any space keep the cluster from committing. Such voters still
// answer heartbeats, and can often vote. So the cluster can have a leader that achieves nothing.
func majorityLacksSpace(nodes []cli.NodeStatus) bool {
	const leastUsefulBytes = 1 << 20

	var voters, running, withoutSpace int
	for _, m := range newest(nodes).Members {
		if !m.Voter {
			continue
		}

		voters++
		if m.Gossip == "alive" || answers(nodes, m.NodeId) {
			running++
		}
		hasNoSpace := func(n cli.NodeStatus) bool {
			return isFullVoter(n) && n.Status.NodeId == m.NodeId && n.Status.Disk.FreeBytes < leastUsefulBytes
		}
		if slices.ContainsFunc(nodes, hasNoSpace) {
			withoutSpace++
		}
	}
	return withoutSpace > 0 && running-withoutSpace <= voters/2
}

func isFullVoter(n cli.NodeStatus) bool {
	return n.Err == nil && n.Status.Disk.GetLow() && !nonVoter(n.Status)
}

// printElectionAdvice says what an operator can do about a cluster without a working leader.
func printElectionAdvice(w io.Writer, nodes []cli.NodeStatus) {
	var full []string
	anyDown := false
	for _, n := range nodes {
		if isFullVoter(n) {
			full = append(full, n.Status.NodeId)
		}
		for _, m := range n.Status.GetMembers() {
			runs := m.Gossip == "alive" || answers(nodes, m.NodeId) || answersUnready(nodes, m.NodeId)
			anyDown = anyDown || (m.Voter && !runs)
		}
	}

	if anyDown {
		fmt.Fprintln(w, "Start the voters that are down. "+
			"If you can't, see the runbook docs/how-to/runbooks/lost-majority.md.")
	}
	if len(full) > 0 {
		slices.Sort(full)
		fmt.Fprintf(w, "These voters are running, but their disks are full: %s. Elections and\n"+
			"chorale retention set need some free space on a majority.\nSee the runbook docs/how-to/runbooks/full-disk.md.\n",
			strings.Join(slices.Compact(full), ", "))
	}
	if !anyDown && len(full) == 0 {
		fmt.Fprintln(w, "All voters seem to be running, but the nodes need some seconds to notice a crash.\n"+
			"If this lasts, check the voters' --advertise and --raft-addr, and the firewall.")
	}
}

// mayBeLostMajority reports whether a problem can keep a cluster from ever electing a leader.
func mayBeLostMajority(p *api.Problem) bool {
	kind := status.Kind(p.Kind)
	return kind == status.KindNoMajority || kind == status.KindEmptyVoter || kind == status.KindRefused
}

// stopped reports whether the node at an address was stopped on purpose. Such a node needs no error message.
func stopped(s *api.GetStatusResponse, address string) bool {
	return slices.ContainsFunc(s.Members, func(m *api.MemberStatus) bool {
		return m.ApiAddress == address && (m.Gossip == "drained" || m.Gossip == "left")
	})
}

func printCluster(w io.Writer, nodes []cli.NodeStatus, leader string) {
	s := newest(nodes)
	if s.ClusterId == "" { // the node hasn't applied its log yet
		fmt.Fprintln(w, "The cluster's ID, stream and topics are unknown until a node has caught up with a leader.")
		return
	}

	t := cli.Table(w)
	fmt.Fprintf(t, "cluster\t%s\n", s.ClusterId)
	fmt.Fprintf(t, "leader\t%s\n", cmp.Or(leader, "none"))
	if q, _ := clusterHealth(nodes); q != nil {
		printQuorum(t, q)

		// Followers repeat the leader's last report, also in the first seconds after that leader has failed.
		isLeader := func(n cli.NodeStatus) bool { return n.Status.GetNodeId() == leader }
		if leader != "" && !slices.ContainsFunc(nodes, isLeader) {
			fmt.Fprintln(t, "\tthese figures may be outdated, because the leader didn't answer this command")
		}
	}

	stream := "empty"
	if jump.ListOf(s.Jumps).Count(0, s.LastSeq) > 0 {
		stream = fmt.Sprintf("seq %s to %s, the last at %s",
			cli.Count(s.OldestSeq), cli.Count(s.LastSeq), api.Time(s.LastTime).Format("2006-01-02 15:04:05 MST"))
	}
	if stream != "empty" && s.OldestSeq > s.LastSeq {
		stream = fmt.Sprintf("empty, all messages up to seq %s have expired", cli.Count(s.LastSeq))
	}
	fmt.Fprintf(t, "stream\t%s\n", stream)
	for _, j := range s.Jumps {
		fmt.Fprintf(t, "\tafter seq %s, a restore or recover-quorum has made the seqs jump to %s\n",
			cli.Count(j.AfterSeq), cli.Count(j.LastSeq+1))
	}

	topics := cli.Count(s.Topics)
	if s.Topics > 0 {
		topics += ", including any that have just expired"
	}
	if counted := uint64(topicUsage(s).Counted()); counted > s.Topics {
		topics += "; the topic limit counts them as " + cli.Count(counted)
	}
	fmt.Fprintf(t, "topics\t%s\n", topics)
	if n := s.History.GetBacklog(); n > 0 {
		fmt.Fprintf(t, "backlog\t%s\n", backlog(n))
	}
	if reason := s.History.GetMergeWaitReason(); reason != "" {
		fmt.Fprintf(t, "compaction\t%s\n", reason)
	}
	if c := s.Settings; c != nil {
		fmt.Fprintf(t, "settings\tpayload-limit %s, segment-size %s, topic-limit %s\n",
			cli.Bytes(c.PayloadLimit), cli.Bytes(c.SegmentSize), cli.Count(c.TopicLimit))
		if c.RecordPublisher {
			fmt.Fprintln(t, "\trecord-publisher on")
		}
	}
	if reason := s.FeatureLevel.GetWaitReason(); reason != "" {
		fmt.Fprintf(t, "feature level\t%d: %s\n", s.FeatureLevel.InUse, reason)
	}
	printObjectStore(t, nodes)
	t.Flush()
}

func printQuorum(t io.Writer, q *api.Quorum) {
	fmt.Fprintf(t, "voters\t%d of %d healthy", q.HealthyVoters, q.Voters)
	if q.CopyingVoters > 0 {
		fmt.Fprintf(t, ", %d copying", q.CopyingVoters)
	}
	fmt.Fprintf(t, ", can lose %s\n", cli.Plural(uint64(q.SpareVoters), "voter"))
	fmt.Fprintf(t, "copies\t%d or more of each data file\n", q.Copies)
}

// filesOf fills the column FILES.
func filesOf(s *api.GetStatusResponse) string {
	all := s.History.GetBytes() - s.ObjectStore.GetColdBytes()
	if missing := s.Fetch.GetMissingBytes() - s.Fetch.GetPartialBytes(); missing > 0 {
		return cli.Bytes(all-min(missing, all)) + " of " + cli.Bytes(all)
	}
	return cli.Bytes(all)
}

func nodeRow(n cli.NodeStatus, newest *api.GetStatusResponse) string {
	s := n.Status
	if s.State == string(status.RoleRefused) { // it hasn't opened its data, and must not look empty
		return fmt.Sprintf("%s\t%s\tnot ready\t-\t-\t-\t-\t-\t%s", s.NodeId, s.State, n.Address)
	}

	health := "ready"
	role := s.State
	free := "-"
	if s.NotReady != "" {
		health = "not ready"
	}
	if s.State == "follower" && nonVoter(s) {
		role = "non-voter" // Raft reports non-voters as followers
	}
	if s.Disk.GetTotalBytes() > 0 {
		free = cli.Bytes(s.Disk.FreeBytes)
	}

	return strings.Join([]string{
		s.NodeId, role, health, cli.Count(s.LastSeq), cli.Count(jump.ListOf(newest.Jumps).Count(s.LastSeq, newest.LastSeq)),
		filesOf(s), free, cli.Count(s.Subscriptions), n.Address,
	}, "\t")
}

// clusterHealth combines what the nodes report. It lists each problem once, the worst first. The quorum is nil if no
// node has heard from a leader.
func clusterHealth(nodes []cli.NodeStatus) (quorum *api.Quorum, problems []*api.Problem) {
	led := false
	for _, n := range nodes {
		s := n.Status
		leads := s.GetState() == string(status.RoleLeader)
		led = led || leads
		if s.GetQuorum() != nil && (quorum == nil || leads) {
			quorum = s.Quorum
		}
		for _, p := range s.GetProblems() {
			i := slices.IndexFunc(problems, func(other *api.Problem) bool { return other.Summary == p.Summary })
			if i < 0 {
				problems = append(problems, p)
			} else if strings.HasPrefix(p.Summary, s.NodeId+" ") { // a node knows most about itself
				problems[i] = p
			}
		}
	}

	// Don't advise to start a node that runs. A new leader that can't commit asks no node for its health, so it takes
	// them all for down.
	problems = slices.DeleteFunc(problems, func(p *api.Problem) bool {
		id, _, _ := strings.Cut(p.Summary, " ")
		silenceIsExplained := answersUnready(nodes, id) || (answers(nodes, id) && majorityLacksSpace(nodes))
		return p.Kind == string(status.KindMemberDown) && silenceIsExplained
	})
	for i, p := range problems {
		if id, _, _ := strings.Cut(p.Summary, " "); p.Kind == string(status.KindMemberDown) && answers(nodes, id) {
			problems[i] = unreachedMember(nodes, id, p)
		}
	}
	if led { // a node that sees no majority is only cut off
		problems = slices.DeleteFunc(problems, func(p *api.Problem) bool { return p.Kind == string(status.KindNoMajority) })
	}

	slices.SortStableFunc(problems, func(a, b *api.Problem) int {
		return status.Severity(a.Severity).Compare(status.Severity(b.Severity))
	})
	return quorum, problems
}

// unreachedMember corrects the problem of a member that has answered this command, but doesn't answer the leader. The
// other nodes can't tell whether such a member is running.
func unreachedMember(nodes []cli.NodeStatus, id string, down *api.Problem) *api.Problem {
	address := ""
	for _, n := range nodes {
		for _, m := range n.Status.GetMembers() {
			isLeadersView := n.Status.State == string(status.RoleLeader)
			if m.NodeId == id && (address == "" || isLeadersView) {
				address = m.ApiAddress
			}
		}
	}

	text := "the node is running, so " + status.AddressAdvice(address)
	return &api.Problem{Kind: down.Kind, Severity: down.Severity, Summary: down.Summary, Text: text}
}

// answers reports whether a node has sent this command its status.
func answers(nodes []cli.NodeStatus, id string) bool {
	return slices.ContainsFunc(nodes, func(n cli.NodeStatus) bool { return n.Err == nil && n.Status.NodeId == id })
}

// answersUnready reports whether a member has answered this command, but is refused or has no state yet. An empty node
// answers a token with an error, because it can't check it.
func answersUnready(nodes []cli.NodeStatus, id string) bool {
	addresses := map[string]bool{}
	for _, n := range nodes {
		for _, m := range n.Status.GetMembers() {
			if m.NodeId == id {
				addresses[m.ApiAddress] = true
			}
		}
	}

	return slices.ContainsFunc(nodes, func(n cli.NodeStatus) bool {
		if n.Err != nil {
			return addresses[n.Address] && errors.Is(n.Err, client.ErrNotReady)
		}
		return n.Status.NodeId == id && (n.Status.State == string(status.RoleRefused) || n.Status.ClusterId == "")
	})
}

func memberRole(m *api.MemberStatus) string {
	switch {
	case m.Leader:
		return "leader"
	case m.Voter:
		return "follower"
	default:
		return "non-voter"
	}
}

// printRecoveries prints how many subscriptions are catching up on all nodes, if any are.
func printRecoveries(w io.Writer, nodes []cli.NodeStatus) {
	var recovering, waiting uint64
	for _, n := range nodes {
		recovering += n.Status.GetRecovering()
		waiting += n.Status.GetRecoveriesWaiting()
	}
	if recovering > 0 {
		fmt.Fprintf(w, "readers  %d recovering (reading old messages), %d waiting for CPU time\n", recovering, waiting)
	}
}
