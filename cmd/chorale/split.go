package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/internal/cli"
	"chorale/compactor"
	"chorale/compactor/layout"
	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/node"
	"chorale/node/web/console"
	"chorale/raftfsm"

	"github.com/spf13/cobra"
)

const splitLong = `Show how compaction groups topics into stores, and what a reader of one topic pays for that.

FILE is a sample stream, as for "chorale import --sample". The command writes and merges its data
files with the code and the default settings of a node, in a temporary directory. With --live, it
shows the files of a running node instead, without those whose messages are all in the tip. That
needs a token that may subscribe to all topics.

A reader decodes whole blocks. The messages of other topics in them are waste. The command finds
the waste of up to 2,000 topics in the indexes of the files, as "chorale explain" does. A node
fetches the indexes of files that are only in the object store.`

type splitCmd struct {
	cli.Connection
	live              bool
	cap, segmentBytes cli.Size
	settings          compactor.Settings
	json              bool
	html              string
}

func newSplitCmd() *cobra.Command {
	p := splitCmd{cap: defaultSampleCap, segmentBytes: cli.Size(node.DefaultConfig().SegmentBytes)}
	p.settings = compactor.DefaultSettings()
	cmd := &cobra.Command{
		Use:   "split FILE | --live",
		Short: "Show how topics are grouped into stores",
		Long:  splitLong,
		Example: `  chorale split internal/tsv/testdata/forge.tsv.zst --cap 5KiB --html layout.html
  chorale split --live --json`,
		Args: cobra.MaximumNArgs(1),
		RunE: p.run,
	}
	p.AddFlags(cmd)
	f := cmd.Flags()
	f.BoolVar(&p.live, "live", false, "use the files of the node at --addr")
	f.Var(&p.cap, "cap", "with FILE, pad payloads up to this size")
	f.Var(&p.segmentBytes, "segment-size", "with FILE, uncompressed segment size")
	f.Var((*cli.Size)(&p.settings.StoreBytes), "store-size", "with FILE, target size of compacted files")
	f.BoolVar(&p.json, "json", false, "print JSON")
	f.StringVar(&p.html, "html", "", "draw the stores and their waste in this HTML `file`")
	return cmd
}

func (p *splitCmd) run(cmd *cobra.Command, args []string) (err error) {
	if p.live == (len(args) == 1) {
		return cli.Usagef("want either FILE or --live")
	}
	var l layout.Layout
	if p.live {
		l, err = p.ofNode(cmd)
	} else {
		l, err = p.ofSample(cmd, args[0])
	}
	if err != nil {
		return err
	}
	if l.Root.Topics == 0 {
		return fmt.Errorf("%s has no topics to split", l.Stream)
	}
	if p.html != "" {
		var page bytes.Buffer
		if err := console.WriteSplits(&page, l); err != nil {
			return err
		}
		if err := os.WriteFile(p.html, page.Bytes(), 0o644); err != nil {
			return err
		}
	}
	return cli.Report(cmd.OutOrStdout(), l, p.json)
}

// ofSample builds the files of a sample stream, and measures them.
func (p *splitCmd) ofSample(cmd *cobra.Command, path string) (l layout.Layout, err error) {
	if p.segmentBytes < raftfsm.MinSegmentBytes || p.settings.StoreBytes < 1 {
		return l, cli.Usagef("--segment-size must be at least 64KiB, and --store-size above 0")
	}
	f, err := os.Open(path)
	if err != nil {
		return l, &cli.UsageError{Err: err}
	}
	defer f.Close()
	dir, err := os.MkdirTemp("", "chorale-split")
	if err != nil {
		return l, err
	}
	defer os.RemoveAll(dir)
	b, err := layout.NewBuilder(disk.OS(dir), int64(p.segmentBytes), p.settings)
	if err != nil {
		return l, err
	}
	bar := cli.NewProgress(cmd.ErrOrStderr(), 0, "written")
	defer bar.Close()
	for e, err := range sampleEntries(f, min(int64(p.cap), message.MaxPayloadBytes)) {
		if err == nil {
			err = b.Add(cmd.Context(), e.Topic, e.Payload)
		}
		if err != nil {
			return l, fmt.Errorf("%s: %w", path, err)
		}
		bar.Add(1)
	}
	h, err := b.Finish(cmd.Context())
	if err != nil {
		return l, err
	}
	stream := strings.TrimSuffix(strings.TrimSuffix(strings.TrimSuffix(filepath.Base(path), ".zst"), ".gz"), ".tsv")
	return layout.Measure(cmd.Context(), stream, h)
}

// ofNode measures the files of a running node.
func (p *splitCmd) ofNode(cmd *cobra.Command) (l layout.Layout, err error) {
	for _, flag := range []string{"cap", "segment-size", "store-size"} {
		if cmd.Flags().Changed(flag) {
			return l, cli.Usagef("--%s only applies to a FILE: remove it", flag)
		}
	}
	ctx := cmd.Context()
	c, err := p.Connect(ctx)
	if err != nil {
		return l, err
	}
	defer c.Close()
	var h layout.History
	for t, err := range c.Topics(ctx) {
		if err != nil {
			return l, err
		}
		h.Volumes = append(h.Volumes, layout.Volume{Topic: t.Name, Bytes: t.Bytes})
	}
	ranges, err := partsInFiles(ctx, c, client.SubscribeOptions{Filters: []string{"**"}})
	if err != nil {
		return l, err
	}
	for _, part := range ranges {
		h.Add(runOfPart(part))
	}
	h.Explain = func(ctx context.Context, topic string) (r layout.Reader, err error) {
		if len(ranges) == 0 {
			return r, nil
		}
		end := client.AtSeq(ranges[len(ranges)-1].LastSeq) // the node would count the messages in the tip one by one
		parts, err := partsInFiles(ctx, c, client.SubscribeOptions{Filters: []string{topic}, Until: end})
		for _, part := range parts {
			r.Decoded += part.DecodedBytes
			r.Wanted += part.Bytes.GetEstimate()
		}
		return r, err
	}
	return layout.Measure(ctx, "the cluster", h)
}

// partsInFiles explains a subscription, without the parts that it reads from memory.
func partsInFiles(ctx context.Context, c *client.Client, o client.SubscribeOptions) (out []*api.ExplainPart, _ error) {
	for response, err := range admin.New(c).Explain(ctx, o) {
		if err != nil {
			return nil, err
		}
		for _, part := range response.Parts {
			if part.Source == api.ExplainPart_FILES {
				out = append(out, part)
			}
		}
	}
	return out, nil
}

func runOfPart(part *api.ExplainPart) layout.Run {
	run := layout.Run{Tier: int(part.Tier), FirstSeq: part.FirstSeq, LastSeq: part.LastSeq}
	for _, s := range part.Stores {
		run.Stores = append(run.Stores,
			layout.Store{FirstTopic: s.FirstTopic, LastTopic: s.LastTopic, Topics: s.Topics, Bytes: s.Bytes})
	}
	return run
}
