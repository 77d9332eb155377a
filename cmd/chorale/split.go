package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"chorale/cmd/internal/cli"
	"chorale/compactor"
	"chorale/compactor/layout"
	"chorale/internal/tsv"
	"chorale/node/web/console"

	"github.com/spf13/cobra"
)

const splitLong = `Compare ways to group topics into stores, the files that compaction writes. The sizes of the
topics come from a sample stream, as for "chorale import --sample". With --live, they come from
a running cluster.

  fixed3       one store per three-level prefix, such as a/b/c
  partition    one store per topic partition
  topic        one store per topic
  adaptive     what Chorale does: a large topic gets its own store, and small related topics share
               one. --stores limits the number of stores. By default, the limit is the number
               of stores that fixed3 creates.

In this model, reading one topic or subtree also reads the other topics in its stores. That extra
data is waste. A real reader wastes far less, because it skips most blocks of a store. Use
"chorale explain" to see what it reads.`

// pageDetail limits the detail of the --html page: it draws only cells with more than 1/pageDetail of all bytes.
const pageDetail = 20_000

type splitCmd struct {
	cli.Connection
	live   bool
	stores string
	json   bool
	html   string
}

func newSplitCmd() *cobra.Command {
	p := splitCmd{}
	cmd := &cobra.Command{
		Use:   "split FILE | --live",
		Short: "Compare ways to group topics into stores",
		Long:  splitLong,
		Example: `  chorale split internal/tsv/testdata/forge.tsv.zst --html layout.html
  chorale split --live --stores 500 --json`,
		Args: cobra.MaximumNArgs(1),
		RunE: p.run,
	}
	p.AddFlags(cmd)
	f := cmd.Flags()
	f.BoolVar(&p.live, "live", false, "use the topics of the cluster at --addr")
	f.StringVar(&p.stores, "stores", layout.Fixed3, "maximum `number` of stores in the adaptive split")
	f.BoolVar(&p.json, "json", false, "print JSON")
	f.StringVar(&p.html, "html", "", "draw the waste of each split in this HTML `file`")
	return cmd
}

func (p *splitCmd) run(cmd *cobra.Command, args []string) error {
	if p.live == (len(args) == 1) {
		return cli.Usagef("want either FILE or --live")
	}
	step := func(what string) { fmt.Fprintf(cmd.ErrOrStderr(), "%s …\n", what) }
	if p.json || !cli.IsTerminal(cmd.ErrOrStderr()) {
		step = func(string) {}
	}
	step("reading")
	stream, volumes, err := p.volumes(cmd.Context(), args)
	if err != nil {
		return err
	}
	if len(volumes) == 0 {
		return fmt.Errorf("%s has no topics to split", stream)
	}
	tree := compactor.NewTree(volumes)
	budget, err := layout.ParseBudget(p.stores, tree)
	if err != nil {
		return cli.Usagef("--stores: %w", err)
	}
	c, err := layout.Compare(cmd.Context(), stream, tree, budget, step)
	if err != nil {
		return err
	}
	if p.html != "" {
		var page bytes.Buffer
		if err := console.WriteSplits(&page, c.Picture(pageDetail)); err != nil {
			return err
		}
		if err := os.WriteFile(p.html, page.Bytes(), 0o644); err != nil {
			return err
		}
	}
	return cli.Report(cmd.OutOrStdout(), c, p.json)
}

// volumes returns the name of the stream and the size of each topic, in bytes and messages.
func (p *splitCmd) volumes(ctx context.Context, args []string) (string, []compactor.Volume, error) {
	if p.live {
		return p.liveVolumes(ctx)
	}
	f, err := os.Open(args[0])
	if err != nil {
		return "", nil, &cli.UsageError{Err: err}
	}
	defer f.Close()
	stream := strings.TrimSuffix(strings.TrimSuffix(strings.TrimSuffix(filepath.Base(args[0]), ".zst"), ".gz"), ".tsv")
	volumes, err := sampleVolumes(ctx, f)
	if err != nil {
		err = fmt.Errorf("%s: %w", args[0], err)
	}
	return stream, volumes, err
}

// sampleVolumes adds up the messages and bytes of each topic in a sample stream.
func sampleVolumes(ctx context.Context, r io.Reader) ([]compactor.Volume, error) {
	index := make(map[string]int)
	var volumes []compactor.Volume
	for line, err := range tsv.Lines(r) {
		if err = errors.Join(err, ctx.Err()); err != nil {
			return nil, err
		}
		i, known := index[line.Topic]
		if !known {
			i = len(volumes)
			index[line.Topic] = i
			volumes = append(volumes, compactor.Volume{Topic: line.Topic})
		}
		volumes[i].Messages++
		volumes[i].Bytes += uint64(min(line.Size, 1<<20)) + 32
	}
	return volumes, nil
}

func (p *splitCmd) liveVolumes(ctx context.Context) (string, []compactor.Volume, error) {
	c, err := p.Connect(ctx)
	if err != nil {
		return "", nil, err
	}
	defer c.Close()
	var volumes []compactor.Volume
	for t, err := range c.Topics(ctx) {
		if err != nil {
			return "", nil, err
		}
		volumes = append(volumes, compactor.Volume{Topic: t.Name, Bytes: t.Bytes, Messages: t.Messages})
	}
	return "the cluster", volumes, nil
}
