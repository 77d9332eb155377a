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

Each line is a range of the stream, in files or in memory (the tip). FILES says how many of the
range's files have matching messages. READ is the amount of data read from these files. DECODED
is the size of that data after decompression. DELIVER is the size of the matching messages.
Numbers with a ~ are estimates. A range is "cold" if its files are read from the object store.

--from takes the same values as in chorale subscribe, but "latest" is not supported.`

type explainCmd struct {
	cli.Connection
	from cli.From
	json bool
}

func newExplainCmd() *cobra.Command {
	var x explainCmd
	cmd := &cobra.Command{
		Use:     "explain FILTER...",
		Short:   "Show how much a subscription would read and deliver",
		Long:    explainLong,
		Example: "  chorale explain 'app/orders/**' --from -2h",
		Args:    cli.Filters(1),
		RunE:    x.Connected(x.run),
	}
	x.AddFlags(cmd)
	cmd.Flags().Var(&x.from, "from", "where to start: first, tip, SEQ, TIME or -AGE")
	cmd.Flags().BoolVar(&x.json, "json", false, "print everything as a JSON object")
	cmd.ValidArgsFunction = cli.CompleteTopics(&x.Connection)
	cli.CompleteFlag(cmd, "from", "first", "tip")
	return cmd
}

func (x *explainCmd) run(cmd *cobra.Command, c *client.Client, filters []string) error {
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
	return printExplanation(cmd.OutOrStdout(), &all)
}

func printExplanation(w io.Writer, x *api.ExplainResponse) error {
	if len(x.Parts) == 0 {
		_, err := fmt.Fprintf(w, "There are no messages after seq %s.\n", cli.Count(x.Opened.AfterSeq))
		return err
	}
	t := cli.Table(w)
	fmt.Fprintln(t, "FROM SEQ\tTO SEQ\tIN\tFILES\tREAD\tDECODED\tDELIVER\tMESSAGES")
	for parts := x.Parts; len(parts) > 0; {
		// Adjacent ranges without a matching message share a line.
		n, p, files, read := 1, parts[0], uint64(parts[0].Files), parts[0].ReadBytes
		for ; p.FilesRead == 0 && n < len(parts) && parts[n].FilesRead == 0 && place(parts[n]) == place(p) && p.Files > 0; n++ {
			files, read = files+uint64(parts[n].Files), read+parts[n].ReadBytes
		}
		from := "\t\t"
		if files > 0 {
			from = fmt.Sprintf("%d of %d\t%s\t%s", p.FilesRead, files, cli.Bytes(read), cli.Bytes(p.DecodedBytes))
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\t%s\n", cli.Count(p.FirstSeq), cli.Count(parts[n-1].LastSeq), place(p), from,
			amount(p.Bytes, cli.Bytes), amount(p.Messages, cli.Count))
		parts = parts[n:]
	}
	total := x.Total
	fmt.Fprintf(t, "total\t\t\t\t%s\t%s\t%s\t%s\n", cli.Bytes(total.ReadBytes), cli.Bytes(total.DecodedBytes), amount(total.Bytes, cli.Bytes), amount(total.Messages, cli.Count))
	if total.ColdRequests > 0 {
		fmt.Fprintf(t, "\nThe node would fetch %s from the object store, in %s and about %v.\n",
			cli.Bytes(total.ColdBytes), cli.Plural(total.ColdRequests, "request"), max(time.Duration(total.ColdNanos).Round(time.Millisecond), time.Millisecond))
	}
	return t.Flush()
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
