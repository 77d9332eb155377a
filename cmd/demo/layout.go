package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
)

// smallFiles are flags for the nodes. With the defaults, the whole sample would stay in memory and in a few segments.
// The fan-out makes one run of it at once, so that the demo needn't wait for further merges.
var smallFiles = []string{
	"--tip-size", "8MiB", "--segment-size", "2MiB", "--store-size", "2MiB", "--compact-fan-out", "32",
}

// awaitCompaction waits until a node has merged all segments that are due, and returns the layout of its files.
func awaitCompaction(ctx context.Context, n *procs.Node) (l *api.Layout, err error) {
	c, err := dial(n)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	settled := func() bool {
		st, err := admin.New(c).Status(ctx, "")
		h := st.GetHistory()
		return err == nil && h.Stores > 0 && h.Backlog == 0 && h.Job == 0 && h.MissingFiles == 0
	}
	if !wait.Until(ctx, 50*time.Millisecond, settled) {
		return nil, fmt.Errorf("wait for compaction on %s: %w", n.Name, ctx.Err())
	}
	return admin.New(c).Layout(ctx, 0)
}

// showCompaction waits for compaction on all nodes, and prints its result.
func showCompaction(ctx context.Context, c *procs.Cluster) (err error) {
	begun := time.Now()
	var l *api.Layout
	for _, n := range c.Nodes {
		if l, err = awaitCompaction(ctx, n); err != nil {
			return err
		}
	}

	top := l.Tiers[0]
	step(begun, "compaction has merged %s messages into %d sorted runs with %d stores",
		count(int(top.Size.Messages)), top.Runs, top.Size.Files)

	fmt.Printf("\nThe sample is small, so the demo uses stores of 2 MiB instead of the default 32 MiB.\n" +
		"Each store has a part of the topic tree. These are the stores of the newest run:\n\n")
	for _, f := range l.Stores {
		s := f.Store
		fmt.Printf("%6.1f MiB %7s topics  %-36s to  %s\n",
			mebibytes(s.Bytes), count(int(s.Topics)), shorten(s.FirstTopic), shorten(s.LastTopic))
	}
	return nil
}

func mebibytes(bytes uint64) float64 { return float64(bytes) / (1 << 20) }

// shorten cuts a name to 35 characters.
func shorten(name string) string {
	if runes := []rune(name); len(runes) > 35 {
		return string(runes[:34]) + "…"
	}
	return name
}

// describeReads says how many stores a recovery skips, and how much it reads. It fails if a subtree skips none. The
// demo is meant to show that compaction lets a reader skip the files of other topics.
func describeReads(ctx context.Context, c *client.Client, filter string) (string, error) {
	var stores, skipped uint32
	var total *api.ExplainTotal
	for r, err := range admin.New(c).Explain(ctx, client.SubscribeOptions{Filters: []string{filter}}) {
		if err != nil {
			return "", err
		}
		for _, p := range r.Parts {
			if p.Tier > 0 {
				stores += p.Files
				// FilesAsked counts the files that the reader opens.
				skipped = skipped + p.Files - p.FilesAsked
			}
		}
		total = r.Total
	}

	if skipped == 0 && filter != "**" {
		return "", errors.New("the recovery skips no store")
	}
	return fmt.Sprintf("it skips %d of %d stores, and reads %.1f MiB of files to deliver %.1f MiB",
		skipped, stores, mebibytes(total.ReadBytes), mebibytes(total.Bytes.Estimate)), nil
}
