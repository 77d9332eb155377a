package main

import (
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

const explainLong = `Show how much a subscription would read and deliver, up to the newest message, like EXPLAIN in
SQL. The node looks only at the indexes of its data files and at the messages in memory. It reads
no messages from files.

Each line is a range of sequence numbers. Numbers with a ~ are estimates. The columns are:

  IN        where the messages are: in files, in memory ("tip"), or in the object store ("cold")
  TIER      how often compaction has merged the files. Tier 0 is a segment, a file as it was
            first written. Higher tiers are sorted runs: sets of files (stores) sorted by topic
  FILES     the number of data files in the range
  SKIPPED   the files that the node doesn't have to open
  MATCHING  the files in whose indexes the node finds matching messages
  READ      the bytes that the node reads from disk: indexes and blocks of messages
  DECODED   the size of those blocks after decompression
  DELIVER   the size of the matching messages

The number of disk reads below the table is for a single client. Many clients that catch up at
the same time need fewer reads each, because they share most reads of indexes.

--stores also lists the files that aren't skipped, each with the part of the topic tree that it
covers. The names of topics that you may not read are hidden. Unless your token may read **, the
columns READ and DECODED and the figures of the files are hidden too, because they depend on the
messages of other topics.

--from takes the same values as in chorale subscribe, but "latest" is not supported. --resume
starts at the position that chorale subscribe has saved in a file, so the total is the consumer
lag of that subscriber. The file isn't changed. For the lag of a group, use chorale groups list.

--layout shows how the node's data files are organized: the tiers, the runs of one tier, the
stores of one run, and the compaction backlog (the segments and runs that are due for a merge).
It takes no filter, and needs a token with --admin '**'. It also measures the read amplification
for a random sample of topics and subtrees, as if no messages were in memory. WASTE is the bytes
of other topics that a reader must decode, and RATIO is the bytes decoded per byte wanted.`

const explainExample = `  chorale explain 'app/orders/**' --from -2h
  chorale explain 'app/**' --stores
  chorale explain 'app/**' --resume app.position
  chorale explain --layout`

type explainCmd struct {
	cli.Connection
	from   cli.From
	resume resumeFile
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
	cmd.Flags().StringVar(&x.resume.path, "resume", "", "start at the position that subscribe --resume saved in `file`")
	cmd.Flags().BoolVar(&x.json, "json", false, "print everything as a JSON object")
	cmd.Flags().BoolVar(&x.stores, "stores", false, "list the data files that may contain matching topics")
	cmd.Flags().BoolVar(&x.layout, "layout", false, "show the node's data files and their read amplification")
	cmd.Flags().Uint64Var(&x.runSeq, "run", 0, "with --layout, show the run (set of merged files) with this `seq`")

	cmd.MarkFlagsMutuallyExclusive("layout", "from", "resume")
	cmd.MarkFlagsMutuallyExclusive("layout", "stores")
	cmd.ValidArgsFunction = cli.CompleteTopics(&x.Connection)
	cli.CompleteFlag(cmd, "from", "first", "tip")
	return cmd
}

func (x *explainCmd) checkArgs(cmd *cobra.Command, filters []string) error {
	switch {
	case x.layout && len(filters) > 0:
		return cli.Usagef("--layout can't be combined with filters, because it covers all topics: leave out the filters, " +
			"or use --stores")
	case x.layout:
		return nil
	case x.runSeq != 0:
		return cli.Usagef("--run can only be used with --layout: add --layout")
	}
	return cli.Filters(1)(cmd, filters)
}

func (x *explainCmd) run(cmd *cobra.Command, c *client.Client, filters []string) error {
	if x.layout {
		return x.showLayout(cmd, c)
	}

	if x.resume.path != "" {
		if err := x.resume.load(filters, nil, &x.from.Start); err != nil {
			return err
		}
		if x.resume.saved == "" {
			return cli.Usagef("--resume %s: the file is missing: "+
				"give the file that chorale subscribe --resume has written", x.resume.path)
		}
	}
	hintFilters(cmd.Context(), c, cmd.ErrOrStderr(), filters)

	var all api.ExplainResponse
	options := client.SubscribeOptions{Filters: filters, From: x.from.Start}
	for r, err := range admin.New(c).Explain(cmd.Context(), options) {
		if err != nil {
			return x.resume.advise(err)
		}
		if r.Opened != nil {
			all.Opened = r.Opened
		}
		all.Parts = append(all.Parts, r.Parts...)
		all.Total = r.Total
	}

	if x.json {
		return printObject(cmd, &all)
	}
	if err := printExplanation(cmd.OutOrStdout(), &all); err != nil || !x.stores {
		return err
	}
	return printStores(cmd.OutOrStdout(), &all)
}

// seqColumns returns the heading and the cells for ranges of seqs that end at the given seq. The long seqs after a
// restore leave no room for the end of each range.
func seqColumns(end uint64) (heading string, cells func(first, last uint64) string) {
	if end >= 1e9 {
		return "FROM SEQ", func(first, _ uint64) string { return fmt.Sprint(first) }
	}
	return "FROM SEQ\tTO SEQ", func(first, last uint64) string { return cli.Count(first) + "\t" + cli.Count(last) }
}

func printStores(w io.Writer, x *api.ExplainResponse) error {
	t := cli.Table(w)
	heading, seqs := seqColumns(x.Opened.GetUntilSeq())
	fmt.Fprintln(t, "\n"+heading+"\t"+storeColumns)
	for _, p := range x.Parts {
		for _, s := range p.Stores {
			fmt.Fprintf(t, "%s\t%s\n", seqs(p.FirstSeq, p.LastSeq), storeCells(s, 2))
		}
	}
	return t.Flush()
}

func printExplanation(w io.Writer, x *api.ExplainResponse) error {
	if len(x.Parts) == 0 {
		format := "There are no messages after seq %s.\n"
		if x.Opened.AfterSeq > 0 && x.Opened.AfterSeq < x.Opened.OldestSeq {
			format = "Retention has deleted all matching messages up to seq %s, and there are no later ones.\n"
		}
		_, err := fmt.Fprintf(w, format, cli.Count(x.Opened.AfterSeq))
		return err
	}

	t := cli.Table(w)
	heading, seqs := seqColumns(x.Opened.GetUntilSeq())
	fmt.Fprintln(t, heading+"\tIN\tTIER\tFILES\tSKIPPED\tMATCHING\tREAD\tDECODED\tDELIVER\tMESSAGES")
	for parts := x.Parts; len(parts) > 0; {
		p, n := parts[0], sharedLine(parts)
		from := noFiles
		if p.Files > 0 {
			from = fmt.Sprintf("%d\t%s", p.Tier, fileCells(sumOfFiles(parts[:n]), x.Total))
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\n", seqs(p.FirstSeq, parts[n-1].LastSeq), place(p), from,
			deliverCells(p.Bytes, p.Messages))
		parts = parts[n:]
	}

	total, sum := x.Total, sumOfFiles(x.Parts)
	label := "total" + strings.Repeat("\t", strings.Count(heading, "\t"))
	if sum.Files > 0 {
		fmt.Fprintf(t, "%s\tfiles\t\t%s\t%s\n", label, fileCells(sum, total), deliverCells(sum.Bytes, sum.Messages))
	}
	fmt.Fprintf(t, "%s\tall\t%s\t%s\n", label, noFiles, deliverCells(total.Bytes, total.Messages))

	if sum.Files > 0 {
		fmt.Fprintf(t, "\nThe node would skip %s of %s.",
			cli.Count(uint64(sum.Files-sum.FilesAsked)), cli.Plural(uint64(sum.Files), "file"))
		if decoded, wanted := sum.DecodedBytes, sum.Bytes.Estimate; wanted > 0 && decoded >= wanted {
			fmt.Fprintf(t, " It would decode %.2f bytes per byte wanted, and waste %s.",
				float64(decoded)/float64(wanted), cli.Bytes(decoded-wanted))
		}
		fmt.Fprintln(t)
	}

	if total.DiskReads > 0 {
		fmt.Fprintf(t, "With cold caches, that takes about %s, including the reads of indexes.\n",
			cli.Plural(total.DiskReads, "disk read"))
	}

	if total.ColdRequests > 0 {
		fetched := cli.Bytes(total.ColdBytes)
		if total.SizesHidden {
			fetched = "blocks"
		}
		fmt.Fprintf(t, "\nThe node would fetch %s from the object store, in %s and about %v.\n",
			fetched, cli.Plural(total.ColdRequests, "request"),
			max(total.Cold.AsDuration().Round(time.Millisecond), time.Millisecond))
	}
	return t.Flush()
}

// noFiles leaves the columns from TIER to DECODED empty.
const noFiles = "\t\t\t\t\t"

// fileCells fills the columns from FILES to DECODED. A reader opens FilesAsked of a part's Files, and reads blocks from
// FilesRead of them.
func fileCells(p *api.ExplainPart, total *api.ExplainTotal) string {
	sizes := cli.Bytes(p.ReadBytes) + "\t" + cli.Bytes(p.DecodedBytes)
	if total.GetSizesHidden() {
		sizes = "-\t-"
	}
	return fmt.Sprintf("%d\t%d\t%d\t%s", p.Files, p.Files-p.FilesAsked, p.FilesRead, sizes)
}

func deliverCells(bytes, messages *api.Amount) string {
	return amount(bytes, cli.Bytes) + "\t" + amount(messages, cli.Count)
}

// sumOfFiles adds up the parts that are in files.
func sumOfFiles(parts []*api.ExplainPart) *api.ExplainPart {
	add := func(sum, a *api.Amount) {
		sum.Estimate += a.GetEstimate()
		sum.Low += a.GetLow()
		sum.High += a.GetHigh()
	}

	s := &api.ExplainPart{Bytes: new(api.Amount), Messages: new(api.Amount)}
	for _, p := range parts {
		if p.Files > 0 {
			s.Files += p.Files
			s.FilesAsked += p.FilesAsked
			s.FilesRead += p.FilesRead
			s.ReadBytes += p.ReadBytes
			s.DecodedBytes += p.DecodedBytes
			add(s.Bytes, p.Bytes)
			add(s.Messages, p.Messages)
		}
	}
	return s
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
