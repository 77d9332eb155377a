package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/internal/cli"
	"chorale/cmd/internal/messagefile"
	"chorale/compactor"
	"chorale/compactor/layout"
	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/node"
	"chorale/node/web/console"
	"chorale/raftfsm"

	"github.com/spf13/cobra"
)

const splitLong = `Compaction distributes the topics over data files, which are called stores. Chorale does that
adaptively, by the volume of each subtree. This command shows what that split saves, compared with
no split, and with a store for each combination of the first three levels of the topic names.

For each split, it prints the number of stores, and how many bytes the erasure of one topic rewrites
on average: the rest of that topic's store. More stores make an erasure cheaper, but the reader of
a large subtree must open and merge them, so a node makes few.

It also measures waste, or read amplification: the bytes of other topics that a reader of one topic
decodes. It finds the reader's blocks in the indexes of real files, as "chorale explain" does.
--json adds the waste of a reader of whole stores, as in Aria, whose design Chorale follows.

FILE is an export or a sample stream; see "chorale import --help". --article generates the example
of the article about Aria. The command writes the messages with the code of a node, and merges them
into one sorted run. It needs temporary space for three compressed copies.

--live measures up to 2,000 topics in the files of a running node. That needs a token that may
subscribe to all topics. The node fetches the indexes of files that are only in the object store.`

const splitExample = `  chorale split --article --html split.html
  chorale split internal/tsv/testdata/forge.tsv.zst --cap 5KiB --html split.html
  chorale export 'shop/**' | chorale split - --stores 8
  chorale split --live --json`

const (
	// liveReaders limits the topics that --live measures, because each costs a call.
	liveReaders = 2000
	// maxSplitStores limits --stores, because thousands of files take minutes to write and search.
	maxSplitStores = 10_000
)

type splitCmd struct {
	cli.Connection
	article, live     bool
	cap, segmentBytes cli.Size
	settings          compactor.Settings
	stores            int
	json              bool
	html              string
}

func newSplitCmd() *cobra.Command {
	p := splitCmd{cap: defaultSampleCap, segmentBytes: cli.Size(node.DefaultConfig().SegmentBytes)}
	p.settings = compactor.DefaultSettings()
	cmd := &cobra.Command{
		Use:     "split FILE|- | --article | --live",
		Short:   "Show what the split of topics into data files saves",
		Long:    splitLong,
		Example: splitExample,
		Args:    cobra.MaximumNArgs(1),
		RunE:    p.run,
	}

	p.AddFlags(cmd)
	f := cmd.Flags()
	f.BoolVar(&p.article, "article", false, "use a built-in example: the topic tree of the article about Aria")
	f.BoolVar(&p.live, "live", false, "use the files of the node at --addr")
	f.Var(&p.cap, "cap", "with a sample stream, pad payloads up to this size")
	f.Var(&p.segmentBytes, "segment-size", "uncompressed segment size")
	f.Var((*cli.Size)(&p.settings.StoreBytes), "store-size", "with FILE, target size of compacted files")
	f.IntVar(&p.stores, "stores", 0, "let the adaptive split make up to `n` data files, of any size")
	f.BoolVar(&p.json, "json", false, "print JSON")
	f.StringVar(&p.html, "html", "", "draw the splits and their results in this HTML `file`")
	return cmd
}

func (p *splitCmd) run(cmd *cobra.Command, args []string) error {
	if err := p.checkFlags(cmd); err != nil {
		return err
	}

	var comparison layout.Comparison
	var err error
	switch hasFile := len(args) == 1; {
	case hasFile && !p.article && !p.live:
		comparison, err = p.ofFile(cmd, args[0])
	case p.article && !hasFile && !p.live:
		comparison, err = p.ofArticle(cmd)
	case p.live && !hasFile && !p.article:
		comparison, err = p.ofNode(cmd.Context())
	default:
		err = cli.Usagef("want one of FILE, --article and --live")
	}
	if err != nil {
		return err
	}

	if p.html != "" {
		var page bytes.Buffer
		if err := console.WriteSplits(&page, comparison); err != nil {
			return err
		}
		if err := os.WriteFile(p.html, page.Bytes(), 0o644); err != nil {
			return err
		}
	}
	return cli.Report(cmd.OutOrStdout(), comparison, p.json)
}

func (p *splitCmd) checkFlags(cmd *cobra.Command) error {
	given := cmd.Flags().Changed
	switch {
	case (p.live || p.article) && (given("cap") || given("store-size")):
		return cli.Usagef("--cap and --store-size only apply to a FILE: remove them")
	case p.live && (given("segment-size") || given("stores")):
		return cli.Usagef("--live measures the files that the node has: remove --segment-size and --stores")
	case given("stores") && given("store-size"):
		return cli.Usagef("--stores and --store-size both set the number of stores: remove one")
	case given("stores") && (p.stores < 1 || p.stores > maxSplitStores):
		return cli.Usagef("--stores must be from 1 to %d", maxSplitStores)
	case p.segmentBytes < raftfsm.MinSegmentBytes || p.settings.StoreBytes < 1:
		return cli.Usagef("--segment-size must be at least 64KiB, and --store-size above 0")
	}
	return nil
}

// ofFile compares the splits of an export or a sample stream.
func (p *splitCmd) ofFile(cmd *cobra.Command, path string) (c layout.Comparison, err error) {
	file, err := openText(cmd, path)
	if err != nil {
		return c, err
	}
	defer file.Close()

	about := layout.History{Name: filepath.Base(path)}
	if path == "-" {
		about.Name = "stdin"
	}

	source, err := messagefile.Open(file.content, messagefile.Options{})
	switch {
	case errors.Is(err, messagefile.ErrSample):
		payloadBytes := min(int64(p.cap), message.MaxPayloadBytes)
		source = messagefile.Sample(file.content, payloadBytes)
		about.Notes = []string{fmt.Sprintf("The sample's payloads are generated, up to %d bytes.", payloadBytes)}
	case err != nil:
		return c, fmt.Errorf("%s: %w", path, err)
	case cmd.Flags().Changed("cap"):
		return c, cli.Usagef("--cap only applies to a sample stream, and %s is an export: remove it", path)
	}
	return p.ofMessages(cmd, about, source.Entries)
}

// ofArticle compares the splits of the article's tree. By default, both get the same number of stores.
func (p *splitCmd) ofArticle(cmd *cobra.Command) (layout.Comparison, error) {
	if p.stores == 0 {
		p.stores = layout.ArticleStores
	}

	about := layout.History{Name: "The article's tree", Notes: layout.ArticleNotes, Example: layout.ArticleExample}
	return p.ofMessages(cmd, about, func(yield func(messagefile.Entry, error) bool) {
		for name, draft := range layout.Generate(layout.ArticleTree) {
			if !yield(messagefile.Entry{Message: client.Message{Topic: name, Payload: draft.Payload}}, nil) {
				return
			}
		}
	})
}

// ofMessages writes messages to temporary data files, and measures these. The history only needs its description.
func (p *splitCmd) ofMessages(
	cmd *cobra.Command, h layout.History, source messagefile.Entries,
) (c layout.Comparison, err error) {
	dir, err := os.MkdirTemp("", "chorale-split")
	if err != nil {
		return c, err
	}
	defer os.RemoveAll(dir)

	builder, err := layout.NewBuilder(disk.OS(dir), int64(p.segmentBytes), func(f func()) { go f() })
	if err != nil {
		return c, err
	}
	bar := cli.NewProgress(cmd.ErrOrStderr(), 0, "written")
	defer bar.Close()
	if err := appendEntries(cmd.Context(), builder, source, bar); err != nil {
		return c, fmt.Errorf("%s: %w", h.Name, err)
	}

	settings := p.settings
	storesNote := "Chorale's split has as many data files (stores) as a real node would make. --stores sets the number."
	if p.stores > 0 {
		settings.StoreBytes = 1 // so that only the number of stores limits the split
		settings.MaxStores, h.Forced = p.stores, true
		storesNote = fmt.Sprintf("Chorale's algorithm was told to make at most %d data files (stores). "+
			"A real node would choose by data size.", p.stores)
	}
	h.Notes = append(h.Notes, "All messages were written to real files, and merged into one sorted run.", storesNote)

	if err := builder.Fill(cmd.Context(), &h, settings); err != nil {
		return c, err
	}
	return layout.Compare(cmd.Context(), h)
}

// appendEntries appends each message as a batch of its own. It leaves out Chorale's own topics.
func appendEntries(ctx context.Context, builder *layout.Builder, source messagefile.Entries, bar *cli.Progress) error {
	for e, err := range source {
		if err != nil {
			return err
		}
		if topic.Reserved(e.Topic) {
			continue
		}

		builder.Append(e.Topic, message.Draft{Headers: e.Headers, Payload: e.Payload}, 0)
		if err := errors.Join(builder.EndBatch(), ctx.Err()); err != nil {
			return err
		}
		bar.Add(1)
	}
	return nil
}

// ofNode measures the files of a running node.
func (p *splitCmd) ofNode(ctx context.Context) (comparison layout.Comparison, err error) {
	c, err := p.Connect(ctx)
	if err != nil {
		return comparison, err
	}
	defer c.Close()

	h := layout.History{Name: "All messages ever published, including expired ones", MaxReaders: liveReaders}
	for t, err := range c.Topics(ctx) {
		if err != nil {
			return comparison, err
		}
		h.Volumes = append(h.Volumes, layout.Volume{Topic: t.Name, Bytes: t.PublishedBytes})
	}

	ranges, err := partsInFiles(ctx, c, client.SubscribeOptions{Filters: []string{"**"}})
	if err != nil {
		return comparison, err
	}
	var cutsNote string
	h.Cuts, cutsNote = newestCuts(ranges)
	if len(ranges) == 0 {
		h.Notes = []string{cutsNote, "All messages are read from memory, so the waste of readers wasn't measured."}
		return layout.Compare(ctx, h)
	}

	// Without an end, the node would count the messages in the tip one by one.
	end := ranges[len(ranges)-1].LastSeq
	h.Notes = []string{cutsNote, fmt.Sprintf("The blocks were measured in the node's data files, up to seq %d.", end)}
	h.Explain = func(ctx context.Context, name string) (cost layout.Cost, err error) {
		parts, err := partsInFiles(ctx, c, client.SubscribeOptions{Filters: []string{name}, Until: client.AtSeq(end)})
		for _, part := range parts {
			cost.Add(part.DecodedBytes, part.Bytes.GetEstimate())
		}
		return cost, err
	}
	return layout.Compare(ctx, h)
}

// newestCuts returns the cuts of the newest sorted run, and a sentence that tells the user which run that is.
// A cut is the first topic of a store other than the first one.
func newestCuts(ranges []*api.ExplainPart) (cuts []string, note string) {
	for _, r := range slices.Backward(ranges) {
		if r.Tier == 0 || len(r.Stores) == 0 {
			continue
		}

		for _, store := range r.Stores[1:] {
			cuts = append(cuts, store.FirstTopic)
		}
		return cuts, fmt.Sprintf("Chorale's split is the node's split of the seqs %d to %d, applied to all messages.",
			r.FirstSeq, r.LastSeq)
	}
	return nil, "Readers use no compacted files, so Chorale's split is shown as one data file (store)."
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
