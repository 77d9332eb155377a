package replica

import (
	"context"
	"errors"
	"io"
	"slices"
	"testing"
	"time"

	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/node/recovery"
	"chorale/node/recovery/subscription"
	"chorale/raftfsm"
	"chorale/segments"
)

// rule sets or removes rules of subtrees.
func (c *cluster) rule(rules ...retention.Rule) {
	c.t.Helper()
	if err := c.leader().replica.AsLeader().SetRules(context.Background(), raftfsm.SetRules{Rules: rules}); err != nil {
		c.t.Fatal(err)
	}
}

// left reads what a filter has left, checks it like a client with the trim points, and compares it with Explain.
func (n *testNode) left(filter string) (seqs []uint64, bytes int) {
	n.c.t.Helper()
	s, err := n.subscribe(subscription.Request{Filters: []string{filter}, FromOldest: true, UntilTip: true})
	if err != nil {
		n.c.t.Fatal(err)
	}
	defer s.Close()
	n.c.succeeds(n.replica.AwaitSeq(context.Background(), s.Until))
	var told segments.Amount
	if err := s.Explain(func(p recovery.Part) error { told = told.Plus(p.Messages); return nil }); err != nil {
		n.c.t.Fatal(err)
	}
	var floors *retention.TrimPoints
	last := map[uint32]uint64{}
	for {
		b, _, err := s.Next(context.Background(), nil, 4<<10)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			n.c.t.Fatal(err)
		}
		floors = floors.With(s.TrimPoints()...)
		deleted, _ := s.Deleted()
		for _, d := range deleted {
			last[d.Topic] = d.Last
		}
		for len(b) > 0 {
			var r message.Record
			if r, b, err = message.Split(b); err != nil {
				n.c.t.Fatal(err)
			}
			if name, before := n.replica.topics.Name(r.Topic()),
				max(last[r.Topic()], s.After); r.Prev() > before && r.Prev() >= floors.Of(name) {
				n.c.t.Fatalf("%s: message %d of %s follows %d, but the last one was %d, and the trim point is %d",
					n.id, r.Seq(), name, r.Prev(), before, floors.Of(name))
			}
			last[r.Topic()] = r.Seq()
			seqs = append(seqs, r.Seq())
			bytes += message.Stride(len(r))
		}
	}
	if have := uint64(len(seqs)); have < told.Low || have > told.High {
		n.c.t.Fatalf("%s: got %d messages of %s, explained were %+v", n.id, have, filter, told)
	}
	return seqs, bytes
}

// leftEverywhere returns what a filter has left, which must be the same on all nodes.
func (c *cluster) leftEverywhere(filter string) (seqs []uint64, bytes int) {
	c.t.Helper()
	c.settled()
	leader := c.leader()
	seqs, bytes = leader.left(filter)
	for _, n := range c.nodes {
		c.until("the node has caught up", func() bool {
			return n.replica.Readiness().Ready() && n.replica.Status().Applied == leader.replica.Status().Applied
		})
		if got, _ := n.left(filter); len(got) != len(seqs) || len(got) > 0 && got[0] != seqs[0] {
			c.t.Fatalf("%s has %d messages of %s, %s %d", n.id, len(got), filter, leader.id, len(seqs))
		}
	}
	return seqs, bytes
}

// TestRuleByAge checks that a subtree expires by age in files and memory, that other messages stay, and that a
// restart changes nothing.
func TestRuleByAge(t *testing.T) {
	inBubble(t, 3, compacting, func(c *cluster) {
		c.traffic(c.leader(), 9)
		all, _ := c.leftEverywhere("**")
		others, _ := c.leftEverywhere("part1/**")
		c.rule(retention.Rule{Filter: "part0/**", Age: int64(10 * time.Minute)})
		pass(5 * time.Minute)
		if got, _ := c.leftEverywhere("part0/**"); len(got) != len(all)-len(others) {
			t.Errorf("after half the time: got %d messages, want %d", len(got), len(all)-len(others))
		}
		end := c.leader().replica.State().End()
		c.leader().mustPublish("part0/topic0", "young")
		pass(6 * time.Minute)
		check := func(when string) {
			if got, _ := c.leftEverywhere("part0/**"); len(got) != 1 || got[0] != end+1 {
				t.Errorf("%s: got %v, want %d", when, got, end+1)
			}
			if got, _ := c.leftEverywhere("**"); len(got) != len(others)+1 {
				t.Errorf("%s: got %d messages of the stream, want %d", when, len(got), len(others)+1)
			}
		}
		check("behind the age")
		if s, err := c.leader().subscribe(subscription.Request{Filters: []string{"part0/**"}, After: 3}); err != nil ||
			s.Oldest != end+1 {
			t.Errorf("a reader of expired messages: got %+v, %v", s, err)
		} else {
			s.Close()
		}
		for _, n := range c.nodes {
			if err := n.stop(); err != nil {
				t.Fatal(err)
			}
			n.start()
		}
		check("behind a restart")
		c.rule(retention.Rule{Filter: "part0/**"})
		pass(20 * time.Minute)
		check("without a rule")
	})
}

// TestRuleByBytes checks that a subtree keeps at least as many bytes as its rule says, and not many more.
func TestRuleByBytes(t *testing.T) {
	inBubble(t, 3, compacting, func(c *cluster) {
		const keep = 6 << 10
		c.rule(retention.Rule{Filter: "part0/**", Bytes: keep},
			retention.Rule{Filter: "part0/topic0", Age: int64(time.Minute)})
		for range 6 {
			c.traffic(c.leader(), 8)
			pass(10 * time.Second)
			if got, bytes := c.leftEverywhere("part0/**"); bytes < keep && got[0] > 1 {
				t.Errorf("got %d bytes from seq %d on", bytes, got[0])
			}
		}
		got, bytes := c.leftEverywhere("part0/**")
		if got[0] == 1 || bytes > keep+keep/8 {
			t.Errorf("got %d bytes from seq %d on", bytes, got[0])
		}
		if everything, _ := c.leftEverywhere("part1/**"); everything[0] > 3 {
			t.Errorf("other topics: got messages from %d on", everything[0])
		}
	})
}

// TestRuleKeepLast checks that each topic keeps exactly its newest messages, that the preview says so, and that the
// files shrink. The new leader after a restart must continue where the old one stopped.
func TestRuleKeepLast(t *testing.T) {
	inBubble(t, 3, compacting, func(c *cluster) {
		const topics, keep = 5, 2 // traffic writes to the topics of both subtrees in turn
		rules := []retention.Rule{{Filter: "part0/**", KeepLast: keep}, {Filter: "part1/**", KeepLast: keep}}
		c.traffic(c.leader(), 12)
		all, allBytes := c.leftEverywhere("part0/**")
		size := c.leader().replica.history.Stats().Bytes
		preview, err := c.leader().replica.AsLeader().Preview(context.Background(), rules[0])
		c.rule(rules...)
		pass(time.Minute)
		got, bytes := c.leftEverywhere("part0/**")
		if want := all[len(all)-topics*keep:]; !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
		if err != nil || preview.Messages.Estimate != uint64(len(all)-len(got)) ||
			preview.Bytes.Estimate != uint64(allBytes-bytes) {
			t.Errorf("preview %+v, error %v; deleted were %d messages with %d bytes",
				preview, err, len(all)-len(got), allBytes-bytes)
		}
		if now := c.leader().replica.history.Stats().Bytes; now > size/2 {
			t.Errorf("the files had %d bytes, and still have %d", size, now)
		}

		for _, n := range c.nodes {
			if err := n.stop(); err != nil {
				t.Fatal(err)
			}
			n.start()
		}
		c.leader().mustPublish("part0/topic0", "new")
		pass(time.Second)
		if now, _ := c.leader().left("part0/**"); len(now) != len(got)+1 {
			t.Errorf("a second after a message was replaced: got %v", now)
		}
		pass(10 * time.Second)
		want := slices.Concat(got[1:], []uint64{c.leader().replica.State().End()})
		if now, _ := c.leftEverywhere("part0/**"); !slices.Equal(now, want) {
			t.Errorf("after a restart: got %v, want %v", now, want)
		}
	})
}

// TestRulesRefused checks that rules are refused if they are invalid, canceled, or sent to a follower.
// TestSyncWaitsForRetention has a follower with all messages, which gets the command that removes two of them late.
func TestSyncWaitsForRetention(t *testing.T) {
	for name, read := range map[string]func(*testNode){
		"a load": func(n *testNode) { must.Get(n.replica.Stream().Sync(n.c.t.Context(), false)) },
		"the latest values": func(n *testNode) {
			must.Get(n.subscribe(subscription.Request{Filters: []string{"a/b"}, FromLatest: true})).Close()
		},
		"the last messages": func(n *testNode) {
			must.Get(n.subscribe(subscription.Request{Filters: []string{"a/b"}, Last: 3})).Close()
		},
	} {
		inBubble(t, 3, nil, func(c *cluster) {
			leader, follower := c.leader(), c.follower()
			c.rule(retention.Rule{Filter: "a/**", KeepLast: 1})
			leader.mustPublish("a/b", "1", "2", "3")
			follower.slowSync.Store(int64(300 * time.Millisecond))

			trimmed := func(n *testNode) bool { return n.replica.State().TrimPoints().PerTopic().Version() > 0 }
			c.until("the leader removes messages", func() bool { return trimmed(leader) })
			read(follower)
			if !trimmed(follower) {
				t.Errorf("%s: the follower still has the messages", name)
			}
		})
	}
}

func TestRulesRefused(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		leader, ctx := c.leader().replica, context.Background()
		a := []retention.Rule{{Filter: "a", Age: 1}}
		c.rule(a...)
		if err := leader.AsLeader().SetRules(ctx, raftfsm.SetRules{Rules: a}); err != nil {
			t.Errorf("a retry of the last change: got %v", err)
		}
		canceled, cancel := context.WithCancel(ctx)
		cancel()
		err := leader.AsLeader().SetRules(canceled, raftfsm.SetRules{Rules: []retention.Rule{{Filter: "late", Age: 1}}})
		c.rule(a...)
		if err == nil || len(leader.State().Subtrees().Rules) != 1 {
			t.Errorf("a canceled change: got %v and the rules %v", err, leader.State().Subtrees().Rules)
		}
		if err := leader.AsLeader().SetRules(ctx,
			raftfsm.SetRules{Rules: []retention.Rule{{Filter: "**", Age: 1}}}); !errors.Is(err, ErrInvalid) {
			t.Error(err)
		}
		if err := c.follower().replica.AsLeader().SetRules(ctx, raftfsm.SetRules{Rules: a}); !errors.Is(err, ErrNotLeader) {
			t.Error(err)
		}
	})
}

// TestRuleFreesSpace checks that merges leave out expired messages, on all nodes alike.
func TestRuleFreesSpace(t *testing.T) {
	inBubble(t, 3, compacting, func(c *cluster) {
		c.rule(retention.Rule{Filter: "part0/**", Age: int64(20 * time.Second)})
		for range 12 {
			c.traffic(c.leader(), 3)
			pass(time.Minute)
		}
		others, _ := c.leftEverywhere("part1/**")
		ranges := c.leader().replica.history.Manifest().Ranges()
		if r := ranges[0]; r.Full() || r.Messages() > (r.Last-r.First+1)*3/4 {
			for _, r := range ranges {
				t.Errorf("range %d to %d: got %d messages", r.First, r.Last, r.Messages())
			}
		}
		for _, n := range c.nodes {
			// What a majority has rewritten in no time the third node may fetch.
			if n.replica.mismatches.Load() > 0 || n.replica.history.Stats().Orphans > 0 {
				t.Errorf("%s built %d files differently: %+v", n.id, n.replica.mismatches.Load(), n.replica.history.Stats())
			}
			if err := n.stop(); err != nil {
				t.Fatal(err)
			}
			n.files.Crash()
			n.start()
		}
		pass(time.Minute)
		if again, _ := c.leftEverywhere("part1/**"); len(again) != len(others) || again[0] != others[0] {
			t.Errorf("after a restart: got %d messages, want %d", len(again), len(others))
		}
	})
}

// TestRetentionMovesTheEndOnce lets retention overtake a read with UntilTip twice, while its topics get new
// messages. The read must end, and every topic that lost messages must be listed. A read that retention doesn't
// affect keeps its end.
func TestRetentionMovesTheEndOnce(t *testing.T) {
	inBubble(t, 1, compacting, func(c *cluster) {
		n := c.leader()
		c.traffic(n, 2)
		open := func(filter string) *subscription.Subscription {
			s, err := n.subscribe(subscription.Request{Filters: []string{filter}, UntilTip: true})
			if err != nil {
				t.Fatal(err)
			}
			return s
		}
		overtaken, other := open("part0/**"), open("part1/**")
		defer overtaken.Close()
		defer other.Close()
		ends := []uint64{n.replica.State().End()}
		c.rule(retention.Rule{Filter: "part0/**", Age: int64(time.Minute)})
		for range 2 {
			pass(2 * time.Minute)
			c.traffic(n, 1)
			ends = append(ends, n.replica.State().End())
			for _, s := range []*subscription.Subscription{overtaken, other} {
				if _, _, err := s.Next(t.Context(), nil, 100); err != nil {
					t.Fatal(err)
				}
			}
		}
		if other.Until != ends[0] || overtaken.Until != ends[1] {
			t.Errorf("the reads end at %d and %d, want %d", other.Until, overtaken.Until, ends[:2])
		}
		if topics, asOf := overtaken.Deleted(); len(topics) != 5 || asOf != ends[1] {
			t.Errorf("got %v as of seq %d, want 5 topics as of seq %d", topics, asOf, ends[1])
		}
	})
}

// TestLatestOutlivesRetention replaces and deletes values while they are read. The read must go on to the new values.
func TestLatestOutlivesRetention(t *testing.T) {
	inBubble(t, 1, compacting, func(c *cluster) {
		n := c.leader()
		n.mustPublish("kept", "1")
		c.traffic(n, 2)
		s, err := n.subscribe(subscription.Request{Filters: []string{"kept", "part0/**"}, FromLatest: true, UntilTip: true})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		c.rule(retention.Rule{Filter: "part0/**", Age: int64(time.Minute)})
		pass(2 * time.Minute)
		c.traffic(n, 1)
		var records []byte
		for err == nil {
			records, _, err = s.Next(t.Context(), records, 100)
		}
		topics := map[uint32]bool{}
		for r := range message.Records(records) {
			topics[r.Topic()] = true
		}
		if deleted, asOf := s.Deleted(); err != io.EOF || len(topics) != 6 || len(deleted) > 0 ||
			asOf != n.replica.State().End() {
			t.Errorf("%v after %d of 6 topics; deleted as of seq %d: %v", err, len(topics), asOf, deleted)
		}
	})
}

// TestForgetting checks that all nodes forget expired topics for good, and that only a subscriber that has missed them
// hears of it.
func TestForgetting(t *testing.T) {
	inBubble(t, 3, func(s *Settings) { s.ForgetEvery = 2 * time.Second }, func(c *cluster) {
		for _, name := range []string{"kept", "brief/1/x", "brief/2/x", "brief/3/y", "kept"} {
			c.leader().mustPublish(name, "")
		}
		c.rule(retention.Rule{Filter: "brief/**", Age: int64(time.Second)})
		check := func(n *testNode) {
			c.until("the topics are forgotten", func() bool {
				return n.replica.Readiness().Ready() && n.replica.Status().Topics == 1
			})
			if list, _ := n.replica.Catalog().Topics(); len(list) != 1 || n.replica.Status().Partitions != 1 {
				t.Errorf("%s has the topics %v in %d partitions", n.id, list, n.replica.Status().Partitions)
			}
			for after, want := range map[uint64][]subscription.Forgotten{2: {{Filter: "brief/2/x", Last: 3}}, 3: nil} {
				s, err := n.subscribe(subscription.Request{Filters: []string{"*/*/x", "kept"}, After: after, UntilTip: true})
				for err == nil {
					_, _, err = s.Next(context.Background(), nil, 4<<10)
				}
				if got := s.Forgotten(); err != io.EOF || !slices.Equal(got, want) {
					t.Errorf("%s after seq %d: got %v and %v, want %v", n.id, s.After, got, err, want)
				}
				s.Close()
			}
		}
		for _, n := range c.nodes {
			check(n)
			if err := n.stop(); err != nil {
				t.Fatal(err)
			}
			n.start()
			check(n)
		}
	})
}
