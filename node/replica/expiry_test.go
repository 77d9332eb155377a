package replica

import (
	"context"
	"slices"
	"testing"
	"time"

	"chorale/internal/retention"
	"chorale/node/recovery/subscription"
)

// dropping compacts, and has most messages only in files.
func dropping(s *Settings) {
	compacting(s)
	s.TipBytes = 4 << 10
}

// TestEmptyStoresAreDropped checks that all nodes delete stores without messages, without merging their range.
// Stalled readers don't keep the files on disk, and hear of the trim point.
func TestEmptyStoresAreDropped(t *testing.T) {
	alone := func(s *Settings) {
		dropping(s)
		s.Compaction.RangeBytes = 1 << 30 // so no two neighbours have the same tier, and none is merged when it shrinks
	}
	inBubble(t, 3, alone, func(c *cluster) {
		leader := c.leader()
		c.traffic(leader, 17)
		others, _ := c.leftEverywhere("part1/**")
		ranges := len(leader.replica.history.Manifest().Ranges())
		given := make(map[*testNode]int64) // to a node that was behind, maybe
		for _, n := range c.nodes {
			given[n] = n.fetched.Load()
		}
		open := func(filter string) *subscription.Subscription {
			s, err := leader.subscribe(subscription.Request{Filters: []string{filter}, FromOldest: true})
			if err != nil {
				t.Fatal(err)
			}
			if _, p, err := s.Next(context.Background(), nil, 100); err != nil || p.Count != 1 {
				t.Fatal(p, err)
			}
			return s
		}
		narrow, wide := open("part0/**"), open("**")
		c.rule(retention.Rule{Filter: "part0/**", Age: int64(10 * time.Second)})
		m := leader.replica.history.Manifest()
		c.until("files are deleted", func() bool { return len(leader.replica.history.Manifest().Files) < len(m.Files) })
		pass(time.Minute)
		now := leader.replica.history.Manifest()
		if len(now.Ranges()) != ranges || len(now.Files) >= len(m.Files) {
			t.Errorf("%d files in %d ranges became %d in %d", len(m.Files), ranges, len(now.Files), len(now.Ranges()))
		}
		for _, f := range now.Files { // nothing was merged
			if m.Index(f) < 0 {
				t.Errorf("%s was merged", f.Name())
			}
		}
		if onDisk := len(leader.folder()); onDisk != len(now.Files) {
			t.Errorf("got %d files on disk and %d in the manifest: stalled readers must not keep files", onDisk, len(now.Files))
		}
		oldest := leader.replica.fsm.TrimPoints().Of("part0/**")
		if _, p, err := narrow.Next(context.Background(), nil, 100); err != nil || p.Scanned != oldest-1 {
			t.Errorf("a reader within deleted messages: got %+v, %v; want seq %d", p, err, oldest-1)
		}
		if _, p, err := wide.Next(context.Background(), nil, 100); err != nil || p.Count == 0 || wide.Position() > others[1] {
			t.Errorf("a reader of all topics: got %+v, %v", p, err)
		}
		narrow.Close()
		wide.Close()
		for range 2 { // the second time after a power failure
			if left, _ := c.leftEverywhere("part1/**"); !slices.Equal(left, others) {
				t.Errorf("got %d messages of other topics, want %d", len(left), len(others))
			}
			if left, _ := c.leftEverywhere("**"); len(left) != len(others) {
				t.Errorf("got %d messages, want %d", len(left), len(others))
			}
			for _, n := range c.nodes {
				if more := n.fetched.Load() - given[n]; more > 0 || n.replica.mismatches.Load() > 0 {
					t.Errorf("%s: %d files were copied and %d built differently, want 0", n.id, more, n.replica.mismatches.Load())
				}
				if err := n.stop(); err != nil {
					t.Fatal(err)
				}
				n.files.Crash()
				n.start()
			}
			c.leader()
		}
	})
}

// TestExpiredRangesAreRewritten checks that all nodes rewrite a range of the top tier when half of it has
// expired, and only then.
func TestExpiredRangesAreRewritten(t *testing.T) {
	alone := func(s *Settings) {
		dropping(s)
		s.Compaction.MaxStores = 1 // so no store becomes empty
	}
	inBubble(t, 3, alone, func(c *cluster) {
		c.traffic(c.leader(), 17)
		others, _ := c.leftEverywhere("part1/**")
		before := c.leader().replica.history.Manifest()
		c.rule(retention.Rule{Filter: "part0/**", Age: int64(10 * time.Second)})
		pass(5 * time.Minute)
		if left, _ := c.leftEverywhere("**"); !slices.Equal(left, others) {
			t.Errorf("got %d messages, want %d", len(left), len(others))
		}
		rewritten := c.leader().replica.history.Manifest()
		if len(rewritten.Ranges()) != len(before.Ranges()) {
			t.Errorf("%d ranges became %d", len(before.Ranges()), len(rewritten.Ranges()))
		}
		var lingering uint64 // expired messages in files that weren't rewritten
		for i, f := range rewritten.Files {
			// Every other message has expired, so a rewrite frees a little more or less than half. If it is less, the range
			// may stay as it is, but only while few expired messages remain.
			was := before.Files[i]
			if f == was {
				lingering += f.Messages / 2
				continue
			}

			if f.Messages > was.Messages/2+1 || f.Bytes >= was.Bytes {
				t.Errorf("%d messages, %d bytes of tier %d became %d, %d of tier %d",
					was.Messages, was.Bytes, was.Tier, f.Messages, f.Bytes, f.Tier)
			}
		}
		if lingering > uint64(len(others))*3/10 {
			t.Errorf("the files have %d expired messages, and only %d others", lingering, len(others))
		}
		pass(10 * time.Minute)
		if again := c.leader().replica.history.Manifest(); !slices.Equal(again.Files, rewritten.Files) {
			t.Error("files changed, although nothing expired")
		}
		for _, n := range c.nodes {
			if n.replica.mismatches.Load() > 0 {
				t.Errorf("%s built %d files differently", n.id, n.replica.mismatches.Load())
			}
		}
	})
}
