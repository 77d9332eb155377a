package main

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/internal/cli"

	"github.com/spf13/cobra"
)

// showLayout runs "chorale explain --layout", which shows how compaction has arranged one node's files. Tier 0 has the
// segments. Higher tiers have sorted runs, each split by topic into files called stores. The waste of a reader is the
// bytes that it decodes but doesn't want.
func (x *explainCmd) showLayout(cmd *cobra.Command, c *client.Client) error {
	l, err := admin.New(c).Layout(cmd.Context(), x.runSeq)
	switch {
	case err != nil:
		return err
	case x.runSeq != 0 && (x.runSeq < l.Run.GetFirstSeq() || x.runSeq > l.Run.GetLastSeq()):
		return fmt.Errorf("no data file has seq %d: leave out --run to see the files", x.runSeq)
	case x.json:
		return printObject(cmd, l)
	}
	return printLayout(cmd.OutOrStdout(), l, time.Now())
}

func printLayout(w io.Writer, l *api.Layout, now time.Time) error {
	if l.Run == nil {
		_, err := fmt.Fprintf(w, "Node %s has no data files yet.\n", l.NodeId)
		return err
	}

	t := cli.Table(w)
	fmt.Fprintf(t, "The files of node %s. Backlog: %s.\n", l.NodeId, backlog(l.History.Backlog))
	if reason := l.History.MergeWaitReason; reason != "" {
		fmt.Fprintf(t, "Compaction: %s.\n", reason)
	}
	fmt.Fprintln(t, "\nTIER\tRUNS\tMESSAGES\t"+sizeColumns)
	for _, tier := range l.Tiers {
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\n",
			tierName(tier.Tier), cli.Count(tier.Runs), cli.Count(tier.Size.Messages), sizeCells(tier.Size))
	}

	noun := "run"
	if l.Run.Tier == 0 {
		noun = "segment"
	}
	fmt.Fprintf(t, "\n%s of tier %d:\n", cli.Plural(uint64(len(l.Runs)), noun), l.Run.Tier)
	fmt.Fprintln(t, "FROM SEQ\tTO SEQ\tFROM TIME\tSPAN\t"+sizeColumns)
	for _, r := range l.Runs {
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\n", cli.Count(r.FirstSeq), cli.Count(r.LastSeq),
			localTime(r.FirstTime.AsTime()), r.LastTime.AsTime().Sub(r.FirstTime.AsTime()).Round(time.Second),
			sizeCells(r.Size))
	}

	fmt.Fprintf(t, "\nThe files of the %s from seq %s to %s:\n",
		noun, cli.Count(l.Run.FirstSeq), cli.Count(l.Run.LastSeq))
	fmt.Fprintln(t, "PLACE\t"+storeColumns)
	for _, s := range l.Stores {
		fmt.Fprintf(t, "%s\t%s\n", strings.ToLower(s.Place.String()), storeCells(s.Store, 1))
	}

	if l.Waste == nil {
		fmt.Fprintln(t, "\nThe node couldn't measure the waste (read amplification). Its log says why. "+
			"Run chorale verify to check its files.")
		return t.Flush()
	}
	fmt.Fprintf(t, "\nThe samples were measured %v ago. They assume that clients read only from files, not from memory.\n",
		max(now.Sub(l.Waste.MeasureTime.AsTime()), 0).Round(time.Second))
	printWaste(t, l.Waste, "topic", l.Waste.Topics)
	printWaste(t, l.Waste, "subtree", l.Waste.Subtrees)
	return t.Flush()
}

// backlog describes a backlog of n segments and runs.
func backlog(n uint64) string { return cli.Plural(n, "range") + " due for a merge" }

func tierName(tier uint32) string {
	if tier == 0 {
		return "0 (segments)"
	}
	return fmt.Sprint(tier)
}

const (
	sizeColumns  = "FILES\tSIZE\tLOCAL\tUPLOADED"
	storeColumns = "SIZE\tMESSAGES\tTOPICS\tFIRST TO LAST TOPIC"
)

func sizeCells(s *api.FilesSize) string {
	return fmt.Sprintf("%s\t%s\t%s\t%s",
		cli.Count(s.Files), cli.Bytes(s.Bytes), cli.Bytes(s.LocalBytes), cli.Bytes(s.ObjectBytes))
}

// storeCells fills the storeColumns, which follow the given number of other columns. The last topic always gets a line
// of its own, because two names often don't fit into one. "explain --stores" uses it too. There, the node leaves out
// the names and figures that the caller has no right to see.
func storeCells(s *api.Store, columnsBefore int) string {
	const hidden = "(hidden)"
	topics := cmp.Or(s.FirstTopic, hidden)
	if s.Topics > 1 || s.FirstTopic != s.LastTopic || s.FirstTopic == "" {
		topics += "\n" + strings.Repeat("\t", columnsBefore+3) + "to " + cmp.Or(s.LastTopic, hidden)
	}
	if s.Bytes == 0 { // the figures are hidden
		return "-\t-\t-\t" + topics
	}
	return fmt.Sprintf("%s\t%s\t%s\t%s", cli.Bytes(s.Bytes), cli.Count(s.Messages), cli.Count(s.Topics), topics)
}

// printWaste writes the rows of a table. kind says what the readers of the sample read.
func printWaste(t io.Writer, w *api.Waste, kind string, s *api.WasteSample) {
	if s.Omitted > 0 {
		fmt.Fprintf(t, "\nToo costly to measure, and left out of the sample: %s.\n", cli.Plural(uint64(s.Omitted), kind))
	}
	if s.Readers == 0 {
		fmt.Fprintf(t, "\nNo %s was measured. The sample covers only the newest files on the node's disk.\n", kind)
		return
	}

	fmt.Fprintf(t, "\nA random sample of %s, each read once from seq %s to %s:\n",
		cli.Plural(uint64(s.Readers), kind), cli.Count(w.AfterSeq+1), cli.Count(w.LastSeq))
	fmt.Fprintln(t, "MEASURE\tWASTE\tWANTED\tRATIO\tREAD\tFILES OPENED\tFILTER")

	row := func(measure string, c *api.ReaderCost) {
		fmt.Fprintf(t, "%s\t%s\t%s\t%.2f\t%s\t%s of %s\t%s\n",
			measure, cli.Bytes(c.WasteBytes), cli.Bytes(c.WantedBytes), c.Ratio,
			cli.Bytes(c.IndexBytes+c.BlockBytes), cli.Count(c.FilesAsked), cli.Count(c.Files), c.Filter)
	}
	row("median waste", s.Median)
	row("sum of waste", s.Total)
	row("most waste", s.MostWaste)
	row("worst ratio", s.WorstRatio)
}
