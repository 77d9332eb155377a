package replica

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/node/recovery/subscription"
	"chorale/raftfsm"
	"chorale/segments"
	"chorale/tip"
)

// harm is a way to damage a file.
var harm = map[string]func(n *testNode, m segments.FileMeta, path string) error{
	"flipped": func(n *testNode, m segments.FileMeta, path string) error { return n.files.FlipBit(path, m.Bytes*4) },
	"cut":     func(n *testNode, m segments.FileMeta, path string) error { return n.files.Truncate(path, m.Bytes/2) },
	"removed": func(n *testNode, _ segments.FileMeta, path string) error { return n.files.Lose(path) },
}

// contents returns the data files of a node.
func (n *testNode) contents() map[string]string {
	n.c.t.Helper()
	out := make(map[string]string)
	for _, name := range n.folder() {
		b, err := n.files.ReadFile(Dir + "/" + name)
		if err != nil {
			n.c.t.Fatal(err)
		}
		out[name] = string(b)
	}
	return out
}

// identical checks that all nodes have the same files, and these ones unchanged.
func (c *cluster) identical(before map[string]string) {
	c.t.Helper()
	for _, n := range c.nodes {
		got := n.contents()
		for name, b := range before {
			if got[name] != b {
				c.t.Fatalf("%s on %s has changed", name, n.id)
			}
		}
		if len(got) != len(before) {
			c.t.Fatalf("%s has %q", n.id, n.folder())
		}
	}
}

// bothKinds publishes until there are segments and stores.
func (c *cluster) bothKinds() {
	c.t.Helper()
	c.traffic(c.leader(), 3)
	for {
		c.settled()
		s := c.leader().replica.Status()
		if s.History.Merged > 1 && s.History.Files > s.History.Merged {
			break
		}
		c.traffic(c.leader(), 1)
	}
}

// kinds returns a segment and two stores of a node's manifest.
func (n *testNode) kinds() []segments.FileMeta {
	n.c.t.Helper()
	var files, stores []segments.FileMeta
	for _, f := range n.replica.Catalog().Files() {
		if f.Tier > 0 {
			stores = append(stores, f)
		} else {
			files = append(files, f)
		}
	}
	if len(files) == 0 || len(stores) < 2 {
		n.c.t.Fatalf("%d segments, %d stores", len(files), len(stores))
	}
	return []segments.FileMeta{files[0], stores[0], stores[1]}
}

// TestScrub checks that each kind of damage is found without a reader, and repaired. Readers never get a wrong
// message.
func TestScrub(t *testing.T) {
	for what, harm := range harm {
		t.Run(what, func(t *testing.T) {
			inBubble(t, 3, scrubbing, func(c *cluster) {
				c.bothKinds()
				before, want := c.leader().contents(), c.sameEverywhere()
				bad := int64(0)
				for round := range 4 {
					for i, n := range c.nodes {
						if round < 3 && i != round {
							continue // on one node alone, each in turn; then on all
						}
						for j, m := range n.kinds() {
							if round == 3 && j != i {
								continue
							}
							if err := harm(n, m, Dir+"/"+m.Name()); err != nil {
								t.Fatal(err)
							}
							bad++
						}
					}
					for _, n := range c.nodes {
						n.neverWrong(want)
					}
					pass(2 * scrubEvery)
					c.identical(before)
					if got := c.sameEverywhere(); !slices.Equal(got, want) {
						t.Fatalf("%d messages, want %d", len(got), len(want))
					}
				}
				found := int64(0)
				for _, n := range c.nodes {
					s := n.replica.Status()
					if found += s.Scrub.Bad; n.replica.Repairer().Lacking() != "" || time.Since(s.Scrub.Round) > 2*scrubEvery {
						t.Errorf("%s: %q, %+v", n.id, n.replica.Repairer().Lacking(), s.Scrub)
					}
				}
				if found == 0 || found > bad {
					t.Errorf("the scrub found %d files, %d were damaged", found, bad)
				}
			})
		})
	}
}

// scrubEvery is short: a week of Raft's heartbeats is long even under virtual time.
const scrubEvery = time.Minute

func scrubbing(s *Settings) {
	compacting(s)
	s.ScrubEvery, s.TipBytes = scrubEvery, tip.MinBytes
}

// neverWrong reads everything from the node, and checks that it returns the right messages or an error for which a
// client tries another node.
func (n *testNode) neverWrong(want []string) {
	n.c.t.Helper()
	s, err := n.replica.Stream().Subscribe(n.c.t.Context(), subscription.Request{Filters: []string{"**"}, UntilTip: true})
	if err != nil {
		n.c.t.Fatal(err)
	}
	defer s.Close()
	for at := 0; err == nil; {
		var b []byte
		b, _, err = s.Next(n.c.t.Context(), nil, 1<<10)
		for ; len(b) > 0; at++ {
			r, rest, err := message.Split(b)
			if err != nil {
				n.c.t.Fatal(err)
			}
			if got := fmt.Sprintf("%d %s %s", r.Seq(), n.replica.topics.Name(r.Topic()), r.Payload()); got != want[at] {
				n.c.t.Fatalf("%s served %.60q, want %.60q", n.id, got, want[at])
			}
			b = rest
		}
	}
	if !strings.Contains(err.Error(), "EOF") && !errors.Is(err, segments.ErrCorrupt) &&
		!errors.Is(err, segments.ErrNotHere) {
		n.c.t.Fatal(err)
	}
}

// TestAlone checks that a single node says which file it has lost, serves the rest, and takes the file back.
func TestAlone(t *testing.T) {
	inBubble(t, 1, scrubbing, func(c *cluster) {
		n := c.leader()
		c.bothKinds()
		before, want := n.contents(), c.sameEverywhere()
		bad := n.kinds()[1]
		path := Dir + "/" + bad.Name()
		if err := n.files.FlipBit(path, 2000); err != nil {
			t.Fatal(err)
		}
		pass(2 * scrubEvery)
		said := n.replica.Repairer().Lacking()
		for _, part := range []string{bad.Name(), "is missing since 2000-01-", "no other node sent"} {
			if !strings.Contains(said, part) {
				t.Errorf("got %q, want it to contain %q", said, part)
			}
		}
		s, err := n.replica.Stream().Subscribe(t.Context(),
			subscription.Request{Filters: []string{"**"}, After: bad.First - 1})
		if err != nil {
			t.Fatal(err)
		}
		_, _, err = s.Next(t.Context(), nil, 1<<20)
		s.Close()
		if !errors.Is(err, segments.ErrNotHere) || !strings.Contains(err.Error(), bad.Name()) ||
			!strings.Contains(err.Error(), "no other node sent") {
			t.Errorf("a reader got %v", err)
		}
		if got := n.read(bad.Last, "**"); !slices.Equal(got, want[bad.Last:]) {
			t.Errorf("got %d messages after the file, want %d", len(got), len(want)-int(bad.Last))
		}

		// It comes up without the file, too.
		if err := n.replica.raft.Snapshot(maxTrailing); err != nil {
			t.Fatal(err)
		}
		if err := n.stop(); err != nil {
			t.Fatal(err)
		}
		n.start()
		pass(2 * time.Minute) // in which the file might come
		c.until("it serves what it has", func() bool { return n.replica.Readiness().Ready() })
		if !strings.Contains(n.replica.Repairer().Lacking(), bad.Name()) {
			t.Errorf("after a start: %q", n.replica.Repairer().Lacking())
		}
		n.neverWrong(want)
		if err := n.files.PutFile(path, []byte(before[bad.Name()])); err != nil {
			t.Fatal(err)
		}
		pass(time.Minute)
		c.identical(before)
		n.neverWrong(want)
		if n.replica.Repairer().Lacking() != "" {
			t.Error(n.replica.Repairer().Lacking())
		}
	})
}

// TestDeletedOnOneNodeAfterAnother checks that nodes replace deleted files long before the scrub reads them.
func TestDeletedOnOneNodeAfterAnother(t *testing.T) {
	inBubble(t, 3, compacting, func(c *cluster) {
		c.bothKinds()
		before := c.leader().contents()
		for i, how := range []string{"removed", "cut"} {
			n := c.nodes[i]
			for _, m := range n.replica.Catalog().Files() {
				if err := harm[how](n, m, Dir+"/"+m.Name()); err != nil {
					t.Fatal(err)
				}
			}
			pass(70 * time.Second)
			c.identical(before)
		}
	})
}

// TestLostEverywhere checks that compaction continues without a file that no node has, and that
// retention can delete it.
func TestLostEverywhere(t *testing.T) {
	inBubble(t, 1, compacting, func(c *cluster) {
		n := c.leader()
		c.bothKinds()
		lost := n.kinds()[0]
		if err := n.files.Lose(Dir + "/" + lost.Name()); err != nil {
			t.Fatal(err)
		}
		c.traffic(n, 8)
		pass(2 * time.Minute)
		if got := n.tiers()[0]; got > 2 {
			t.Errorf("%d ranges were never merged", got)
		}
		d, err := n.replica.AsLeader().Preview(c.t.Context(), retention.Rule{Filter: "**", Bytes: 1})
		if err != nil || d.Before <= lost.Last || d.Messages.High < lost.Last {
			t.Errorf("preview: %+v, %v", d, err)
		}
		c.retain(raftfsm.Retention{Bytes: 1})
		c.until("nothing is missing", func() bool { return n.replica.Repairer().Lacking() == "" })
	})
}
