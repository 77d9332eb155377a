package main

import (
	"fmt"
	"io"
	"strings"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/cmd/cli"

	"github.com/spf13/cobra"
)

const explainLong = `Show how much a subscription would read and deliver, up to the newest message. The node
looks at the indexes of its files and at the messages in memory. It reads no messages from files.

Each line is a range of the stream, in files or in memory (the tip). TIER says how often its
messages were merged: 0 is a segment, and the others are sorted runs of several stores. SKIPPED
counts the files that the node doesn't even open, and FILES those that have matching messages.
READ is the amount of data read from the files. DECODED is the size of that data after
decompression. DELIVER is the size of the matching messages.
Numbers with a ~ are estimates. A range is "cold" if its files are read from the object store.

--stores also lists the files that aren't skipped, with their part of the topic tree. The names of
topics that you may not read are hidden.

--from takes the same values as in chorale subscribe, but "latest" is not supported.

--layout takes no filter, and needs a token that administers **. It shows the node's files: the
tiers, the runs of one tier, the stores of one run, and the compaction debt. It also measures a
random sample of topics and subtrees. WASTE is what a reader decodes but doesn't want, and RATIO is
the bytes decoded per byte wanted.`

const explainExample = `  chorale explain 'app/orders/**' --from -2h
  chorale explain 'app/**' --stores
  chorale explain --layout`

type explainCmd struct {
	cli.Connection
	from   cli.From
	json   bool
	stores bool
	layout bool
	runSeq uint64
}

func newExplainCmd() *cobra.Command {
	var x explainCmd
	cmd := &cobra.Command{
		Use:     "explain FILTER...",
		Short:   "Show how much a subscription would read and deliver",
		Long:    explainLong,
		Example: explainExample,
		Args:    x.checkArgs,
		RunE:    x.Connected(x.run),
	}
	x.AddFlags(cmd)
	cmd.Flags().Var(&x.from, "from", "where to start: first, tip, SEQ, TIME or -AGE")
	cmd.Flags().BoolVar(&x.json, "json", false, "print everything as a JSON object")
	cmd.Flags().BoolVar(&x.stores, "stores", false, "list the files that the filters overlap")
	cmd.Flags().BoolVar(&x.layout, "layout", false, "show the node's files, and the waste of a sample of readers")
	cmd.Flags().Uint64Var(&x.runSeq, "run", 0, "with --layout, show the run that has this `seq`")
	cmd.MarkFlagsMutuallyExclusive("layout", "from")
	cmd.MarkFlagsMutuallyExclusive("layout", "stores")
	cmd.ValidArgsFunction = cli.CompleteTopics(&x.Connection)
	cli.CompleteFlag(cmd, "from", "first", "tip")
	return cmd
}

func (x *explainCmd) checkArgs(cmd *cobra.Command, filters []string) error {
	switch {
	case x.layout && len(filters) > 0:
		return cli.Usagef("--layout covers all topics: leave out the filters, or use --stores")
	case x.layout:
		return nil
	case x.runSeq != 0:
		return cli.Usagef("--run chooses a run of the layout: add --layout")
	}
	return cli.Filters(1)(cmd, filters)
}

func (x *explainCmd) run(cmd *cobra.Command, c *client.Client, filters []string) error {
	if x.layout {
		return x.showLayout(cmd, c)
	}
	var all api.ExplainResponse
	for r, err := range c.Explain(cmd.Context(), client.SubscribeOptions{Filters: filters, From: x.from.Start}) {
		if err != nil {
			return err
		}
		if r.Opened != nil {
			all.Opened = r.Opened
		}
		all.Parts, all.Total = append(all.Parts, r.Parts...), r.Total
	}
	if x.json {
		return cli.JSON(cmd.OutOrStdout(), api.Object(&all))
	}
	if err := printExplanation(cmd.OutOrStdout(), &all); err != nil || !x.stores {
		return err
	}
	return printStores(cmd.OutOrStdout(), all.Parts)
}

func printStores(w io.Writer, parts []*api.ExplainPart) error {
	t := cli.Table(w)
	fmt.Fprintln(t, "\nFROM SEQ\tTO SEQ\t"+storeColumns)
	for _, p := range parts {
		for _, s := range p.Stores {
			fmt.Fprintf(t, "%s\t%s\t%s\n", cli.Count(p.FirstSeq), cli.Count(p.LastSeq), storeCells(s))
		}
	}
	return t.Flush()
}

func printExplanation(w io.Writer, x *api.ExplainResponse) error {
	if len(x.Parts) == 0 {
		_, err := fmt.Fprintf(w, "There are no messages after seq %s.\n", cli.Count(x.Opened.AfterSeq))
		return err
	}
	t := cli.Table(w)
	fmt.Fprintln(t, "FROM SEQ\tTO SEQ\tIN\tTIER\tSKIPPED\tFILES\tREAD\tDECODED\tDELIVER\tMESSAGES")
	var allFiles, allSkipped, decoded, wanted uint64
	for parts := x.Parts; len(parts) > 0; {
		p, n := parts[0], sharedLine(parts)
		var files, skipped, read uint64
		for _, p := range parts[:n] {
			files, skipped, read = files+uint64(p.Files), skipped+uint64(p.Files-p.FilesAsked), read+p.ReadBytes
		}
		from := "\t\t\t\t"
		if files > 0 {
			from = fmt.Sprintf("%d\t%d\t%d of %d\t%s\t%s",
				p.Tier, skipped, p.FilesRead, files, cli.Bytes(read), cli.Bytes(p.DecodedBytes))
			allFiles, allSkipped = allFiles+files, allSkipped+skipped
			decoded, wanted = decoded+p.DecodedBytes, wanted+p.Bytes.GetEstimate()
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\t%s\n", cli.Count(p.FirstSeq), cli.Count(parts[n-1].LastSeq), place(p), from,
			amount(p.Bytes, cli.Bytes), amount(p.Messages, cli.Count))
		parts = parts[n:]
	}
	total := x.Total
	fmt.Fprintf(t, "total\t\t\t\t\t\t%s\t%s\t%s\t%s\n", cli.Bytes(total.ReadBytes), cli.Bytes(total.DecodedBytes),
		amount(total.Bytes, cli.Bytes), amount(total.Messages, cli.Count))
	if allFiles > 0 {
		fmt.Fprintf(t, "\nThe node would skip %s of %s.", cli.Count(allSkipped), cli.Plural(allFiles, "file"))
		if wanted > 0 && decoded >= wanted {
			fmt.Fprintf(t, " It would decode %.2f bytes per byte wanted, and waste %s.",
				float64(decoded)/float64(wanted), cli.Bytes(decoded-wanted))
		}
		fmt.Fprintln(t)
	}
	if total.ColdRequests > 0 {
		fmt.Fprintf(t, "\nThe node would fetch %s from the object store, in %s and about %v.\n",
			cli.Bytes(total.ColdBytes), cli.Plural(total.ColdRequests, "request"), max(time.Duration(total.ColdNanos).Round(time.Millisecond), time.Millisecond))
	}
	return t.Flush()
}

// sharedLine returns how many parts the next line covers. Adjacent segments without a matching message share a line.
func sharedLine(parts []*api.ExplainPart) (n int) {
	for _, p := range parts {
		if p.Files == 0 || p.Tier > 0 || p.FilesRead > 0 || place(p) != place(parts[0]) {
			break
		}
		n++
	}
	return max(n, 1)
}

// place says where the messages of a part are.
func place(p *api.ExplainPart) string {
	if p.ColdFiles > 0 {
		return "cold"
	}
	return strings.ToLower(p.Source.String())
}

// amount formats a number, with a ~ if it's an estimate.
func amount(a *api.Amount, print func(uint64) string) string {
	if a.GetLow() != a.GetHigh() {
		return "~" + print(a.GetEstimate())
	}
	return print(a.GetEstimate())
}
