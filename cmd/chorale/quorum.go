package main

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"chorale/cmd/internal/cli"
	"chorale/node/replica/datadir"

	"github.com/spf13/cobra"
)

const recoverQuorumLong = `Recover from the permanent loss of the quorum, which is a majority of the voting nodes. One
surviving node becomes the only voter of a new cluster. Like an unclean leader election in Kafka,
this can lose acknowledged messages. If a majority can still come back, restart those nodes
instead, and nothing is lost.

First stop all surviving nodes. Then compare their data directories with --inspect, which changes
no data, and prints the best choice first. If the directories are on different machines, inspect
each one and compare the "last entry" lines, which show the end of the Raft log. Choose the node
with the highest term. If the terms are equal, choose the highest index, and then the fewest
missing files. If the chosen node lacks data files, copy them from the directory "segments" in
the data directory of another survivor.

Messages that the chosen node doesn't have are lost. The cluster gets a new ID, so subscribers
can't resume from the positions (checkpoints) that they have saved.

` + jumpLong + `

You also need this command after you have restored the disks of all nodes from snapshots, and if
a majority of the voters has damaged Raft logs. From a damaged log, the command uses the entries
before the damage, and keeps a copy of the original log.

All other nodes are removed from the cluster. Empty their data directories with "chorale reset"
before you start the chosen node. Do this even for nodes that seem lost. Otherwise, these nodes
could form a majority, continue as the old cluster, and accept messages that the new cluster
never gets (split brain). To add the removed nodes to the new cluster, start them with empty
directories and "chorale serve --join ADDRESS", where ADDRESS is the gossip address of the chosen
node. Don't run "chorale init". Backups of the new cluster need a new directory or URL.

If you practice on a copy of a data directory, use a network that can't reach the real cluster,
because the copy contains the addresses of the real nodes.

The command shows what will happen and asks you to confirm by typing the node's id.`

type recoverQuorumCmd struct {
	inspect, json bool
	firstSeq      uint64
}

func newRecoverQuorumCmd() *cobra.Command {
	var c recoverQuorumCmd
	cmd := &cobra.Command{
		Use:               "recover-quorum DIR...",
		Short:             "Continue with one node after the permanent loss of a majority",
		Long:              recoverQuorumLong,
		Example:           "  chorale recover-quorum --inspect /var/lib/chorale\n  chorale recover-quorum /var/lib/chorale",
		Args:              cobra.MinimumNArgs(1),
		RunE:              c.run,
		ValidArgsFunction: cobra.FixedCompletions(nil, cobra.ShellCompDirectiveFilterDirs),
	}

	cmd.Flags().BoolVar(&c.inspect, "inspect", false,
		"only show what each data directory contains, to choose the best one")
	cmd.Flags().BoolVar(&c.json, "json", false, "print a JSON object")
	cmd.Flags().Uint64Var(&c.firstSeq, "first-seq", 0, firstSeqUsage)
	cmd.MarkFlagsMutuallyExclusive("inspect", "first-seq")
	cli.AddYes(cmd)
	return cmd
}

func (c *recoverQuorumCmd) run(cmd *cobra.Command, dirs []string) error {
	switch {
	case c.inspect:
		return c.compare(cmd, dirs)
	case len(dirs) > 1:
		return cli.Usagef("only one data directory can be recovered. Use --inspect to compare several")
	}

	s, err := datadir.OpenSurvivor(dirs[0])
	if err != nil {
		return err
	}
	return errors.Join(c.recover(cmd, s), s.Close())
}

// compare prints a report for each directory, best first. If a directory is unreadable, the others are still printed.
func (c *recoverQuorumCmd) compare(cmd *cobra.Command, dirs []string) error {
	var reports []datadir.Report
	var all error
	for _, dir := range dirs {
		s, err := datadir.OpenSurvivor(dir)
		if err == nil {
			reports = append(reports, s.Report)
			err = s.Close()
		}
		all = errors.Join(all, err)
	}

	slices.SortStableFunc(reports, datadir.Compare)
	if c.json && len(reports) > 0 {
		return errors.Join(cli.JSON(cmd.OutOrStdout(), map[string]any{"directories": reports}), all)
	}
	for i, r := range reports {
		if i > 0 {
			fmt.Fprintln(cmd.OutOrStdout())
		}
		if err := printReport(cmd.OutOrStdout(), r); err != nil {
			return err
		}
		if r.Cluster != reports[0].Cluster {
			all = errors.Join(all, fmt.Errorf("%s and %s belong to different clusters: compare directories of one cluster",
				reports[0].Directory, r.Directory))
		}
	}
	return all
}

func (c *recoverQuorumCmd) recover(cmd *cobra.Command, s *datadir.Survivor) error {
	out := cmd.OutOrStdout()
	if c.json {
		out = cmd.ErrOrStderr()
	}

	if err := printReport(out, s.Report); err != nil {
		return err
	}
	if err := s.Check(); err != nil {
		return err
	}
	if _, err := fmt.Fprintln(out, consequences(s.Report)); err != nil {
		return err
	}
	if err := cli.ConfirmWord(cmd, fmt.Sprintf("\nTo continue, type the id of this node (%s)", s.Node),
		s.Node); err != nil {
		return err
	}

	s.FirstSeq = c.firstSeq
	cluster, err := s.Run()
	if err != nil {
		return err
	}

	_, err = fmt.Fprintf(out, `
Node %s is now the only voter of a new cluster, %x.
Its next message gets seq %d.
1. Empty the data directories of all other nodes with chorale reset.
2. Start this node as usual.
3. Start the others with empty data directories and --join.
`, s.Node, cluster, s.FirstSeq)
	if err == nil && c.json {
		return cli.JSON(cmd.OutOrStdout(), map[string]any{
			"node_id": s.Node, "cluster_id": fmt.Sprintf("%x", cluster), "last_seq": s.LastSeq, "first_seq": s.FirstSeq,
		})
	}
	return err
}

func printReport(w io.Writer, r datadir.Report) error {
	fit := "yes"
	if r.Problem != "" {
		fit = "no: " + r.Problem
	}
	messages, newest, missing := "none", "-", "none"
	if r.LastSeq > 0 {
		messages = cli.Count(r.OldestSeq) + " to " + cli.Count(r.LastSeq)
	}
	if !r.LastTime.IsZero() {
		newest = r.LastTime.Format(time.RFC3339)
	}
	if len(r.Missing) > 0 {
		var names []string
		for _, f := range r.Missing {
			names = append(names, "segments/"+f.Name)
		}
		missing = strings.Join(names, "\n\t")
	}

	var cold string
	if r.Cold > 0 {
		cold = cli.Plural(r.Cold, "file") + " only in the object store"
	}

	t := cli.Table(w)
	for _, row := range [][2]string{
		{"directory", r.Directory},
		{"node", r.Node},
		{"cluster", r.Cluster},
		{"can be recovered", fit},
		{"damage", r.Damage},
		{"last entry", printEntry(r.LastIndex, r.LastTerm)},
		{"newest term", fmt.Sprint(r.Term)},
		{"snapshot", printEntry(r.SnapshotIndex, r.SnapshotTerm)},
		{"messages", messages},
		{"newest message", newest},
		{"missing files", missing},
		{"cold files", cold},
		{"voters", strings.Join(serverIDs(r, true), ", ")},
		{"non-voters", strings.Join(serverIDs(r, false), ", ")},
	} {
		if row[1] != "" {
			fmt.Fprintf(t, "%s\t%s\n", row[0], row[1])
		}
	}
	if r.Unfinished {
		fmt.Fprintln(t, "unfinished\tan earlier recovery was interrupted; a new one completes it")
	}
	return t.Flush()
}

func printEntry(index, term uint64) string {
	if index == 0 {
		return "none"
	}
	return fmt.Sprintf("term %d, index %s", term, cli.Count(index))
}

func serverIDs(r datadir.Report, voters bool) (ids []string) {
	for _, s := range r.Servers {
		if s.Voter == voters {
			ids = append(ids, s.ID)
		}
	}
	return ids
}

// consequences describes what a recovery with this data directory means.
func consequences(r datadir.Report) string {
	lines := []string{"", "What will happen:"}
	others := slices.DeleteFunc(append(serverIDs(r, true), serverIDs(r, false)...), func(id string) bool {
		return id == r.Node
	})
	if len(others) > 0 {
		lines = append(lines,
			fmt.Sprintf("- Node %s becomes the only voter. These nodes are removed: %s.", r.Node, strings.Join(others, ", ")),
			"- If a majority of the old voters starts again with the old data, those nodes form a second",
			"  cluster (split brain), and the new cluster never gets the messages that are published there.",
			"  So empty or move their data directories before you start this node.")
	}

	lines = append(lines,
		fmt.Sprintf("- This node has messages up to %s. Acknowledged messages after that are lost.", cli.Count(r.LastSeq)))
	if r.LostEntries > 0 {
		lines = append(lines, fmt.Sprintf("- Entries %s to %s of the Raft log are damaged, or follow a damaged entry. "+
			"They are lost.", cli.Count(r.LastIndex+1), cli.Count(r.LastIndex+r.LostEntries)))
	}
	if r.Damage != "" {
		lines = append(lines, "- The damaged log and the data files are kept in old-data, within the data directory.")
	}
	// The survivor can't tell whether the lost majority had committed the end of its log, so it keeps all of it.
	if r.LastSeq > r.CommittedSeq {
		lines = append(lines, fmt.Sprintf(
			"- Messages %s to %s are kept, although some of them may not have been acknowledged.",
			cli.Count(r.CommittedSeq+1), cli.Count(r.LastSeq)))
	}

	if len(r.Missing) > 0 {
		lines = append(lines,
			"- The messages in missing files can't be read until you copy these files into the data directory.")
	}
	if r.Cold > 0 {
		lines = append(lines,
			"- Some files are only in the object store, so this node needs --object-store. If the store is lost,",
			"  copy those files from another surviving node before you empty that node's directory.")
	}

	lines = append(lines,
		"- Sequence numbers and the groups' lease numbers (fencing tokens) jump ahead, so that none is used twice.")
	return strings.Join(append(lines,
		"- The cluster gets a new id. It refuses the old nodes, and positions that subscribers have saved."),
		"\n")
}
