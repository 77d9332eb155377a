package raftfsm

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/recovery"
)

// living returns those of the names whose topics have messages.
func (f *fixture) living(names ...string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return f.fsm.LastSeqOf(name) == 0 })
}

func TestDeleteChoosesTopics(t *testing.T) {
	names := []string{"a/x", "a/y", "b/x", "_audit/a/x", "_audit/x", "_audit", "a/late"}
	for _, c := range []struct {
		command Delete
		deleted []string
	}{
		{Delete{Filter: "a/x", AsOf: 8}, []string{"a/x"}},
		{Delete{Filter: "a/y", AsOf: 8, Copies: []string{"b/*"}}, []string{"a/y", "b/x"}},
		{Delete{Filter: "*/x", AsOf: 8}, []string{"a/x", "b/x"}},
		{Delete{Filter: "**", AsOf: 8}, []string{"a/x", "a/y", "b/x", "a/late"}},
		{Delete{Filter: "a/**", AsOf: 6}, []string{"a/x", "a/y", "a/late"}},
		{Delete{Filter: "a/late", AsOf: 6}, nil},
		{Delete{Filter: "a/late", AsOf: 6, Erase: true}, []string{"a/late"}},
		{Delete{Filter: "c/**", AsOf: 8}, nil},
	} {
		f := newFixture(t, 1<<20)
		f.publishNames(0, append(names, "a/x")...)
		f.must(Encode(c.command))
		living := f.living(names...)
		got := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(living, name) })
		if !slices.Equal(got, c.deleted) {
			t.Errorf("%+v deleted %q, want %q", c.command, got, c.deleted)
		}
	}
}

func TestDeleteIsRefused(t *testing.T) {
	f := newFixture(t, 1<<20)
	f.publishNames(0, "a/x", "b/x")
	f.must(Encode(access.Change{Create: &access.Token{
		Name: "tenant", Hash: access.HashSecret("secret"),
		Rights: access.Rights{Admin: []string{"a/**"}, Publish: []string{"**"}},
	}}))
	policy, _ := f.fsm.Access()
	tenant := policy.BySecret("secret").Credential()
	for _, c := range []struct {
		command Delete
		want    error
	}{
		{Delete{By: tenant, Filter: "b/x"}, access.ErrDenied},
		{Delete{By: tenant, Filter: "*/x"}, access.ErrDenied},
		{Delete{By: access.Credential{ID: tenant.ID, Hash: "rotated"}, Filter: "a/x"}, access.ErrDenied},
		{Delete{Filter: "_audit/**"}, topic.ErrFilter},
		{Delete{Filter: "a//x"}, topic.ErrFilter},
	} {
		c.command.AsOf = 2
		if err := f.apply(Encode(c.command)).Err; !errors.Is(err, c.want) || len(f.living("a/x", "b/x")) != 2 {
			t.Errorf("%+v: got %v, want %v and no change", c.command, err, c.want)
		}
	}
}

// TestErasureIsRepeatedOnce erases a filter without topics. That takes a seq, and a late repeat doesn't.
func TestErasureIsRepeatedOnce(t *testing.T) {
	f := newFixture(t, 1<<20)
	command := Encode(Delete{Filter: "a", Erase: true, Clock: at(0)})
	first := f.must(command).Removed
	if first != (Removed{End: 1, Erasure: 1}) || len(f.fsm.Epochs()) != 1 {
		t.Errorf("got %+v and the epochs %v, want seq 1 in an epoch", first, f.fsm.Epochs())
	}
	f.publishNames(0, "a")
	if again := f.must(command).Removed; again != (Removed{End: 2, Erasure: 1}) || len(f.living("a")) != 1 {
		t.Errorf("the repeat gave %+v", again)
	}
}

// TestDeletedTopicIsNew checks what follows a deletion, whether or not the topic is forgotten in between.
func TestDeletedTopicIsNew(t *testing.T) {
	for _, forget := range []bool{false, true} {
		f := newFixture(t, 1<<20)
		f.publishNames(0, "a", "a", "b")
		command := Encode(Delete{Filter: "a", AsOf: 3})
		if got := f.must(command).Removed; got != (Removed{Topics: 1, End: 4}) {
			t.Errorf("got %+v, want one topic at seq 4", got)
		}
		if forget {
			f.must(Encode(Forget{Topics: []uint32{0, 1}}))
		}
		var b message.Builder
		b.Add(0, message.Entry{Topic: "a", Expected: new(uint64(2))})
		b.Add(0, message.Entry{Topic: "a", Expected: new(uint64(0))})
		got := f.must(EncodePublish(at(0), [][]byte{b.Encode(nil, message.ProducerID{})})).Outcomes[0]
		if got[0].Kind != ConditionFailed || got[1].Kind != Stored {
			t.Errorf("forget %v: got %v, want that only the condition for a new topic holds", forget, got)
		}
		if again := f.must(command).Removed; again.Topics != 0 {
			t.Errorf("forget %v: the repeated command has deleted the new message", forget)
		}
		if got, want := readLinks(t, f.cursor()), [][2]uint64{{3, 0}, {5, 0}}; !slices.Equal(got, want) {
			t.Errorf("forget %v: got the seqs and prevs %v, want %v", forget, got, want)
		}
	}
}

// TestDeletedTopicStaysDeleted checks that a cursor that was opened earlier doesn't deliver a deleted topic, however
// its node learns that the topic was forgotten.
func TestDeletedTopicStaysDeleted(t *testing.T) {
	f, follower := newFixture(t, 1<<20), newFixture(t, 0)
	f.publishNames(0, "a", "b", "a")
	if err := follower.restore(f.snapshot()); err != nil {
		t.Fatal(err)
	}
	cursors := []*recovery.Cursor{f.cursor(), follower.cursor()}
	release := Release{Seqs: []uint64{4}}
	for _, command := range []any{Delete{Filter: "a", AsOf: 3}, release, Forget{Topics: []uint32{0}}} {
		f.must(Encode(command))
		if err := follower.restore(f.snapshot()); err != nil || !bytes.Equal(follower.snapshot(), f.snapshot()) {
			t.Fatalf("after %T, the snapshot isn't restored exactly: %v", command, err)
		}
	}
	for i, c := range cursors {
		if got, want := readLinks(t, c), [][2]uint64{{2, 0}}; !slices.Equal(got, want) {
			t.Errorf("node %d: got the seqs and prevs %v, want %v", i, got, want)
		}
	}
	if f.fsm.TrimPoints().Deletions().ExpiredEnds() != nil || len(f.fsm.TrimPoints().List()) > 0 {
		t.Error("the deletion has used up a trim point")
	}
	for p := range f.fsm.TrimPoints().Deletions().Points {
		t.Errorf("the forgotten topic has left %+v", p)
	}
}

func (f *fixture) cursor() *recovery.Cursor {
	all, _ := topic.ParseFilters(retention.WholeStream)
	source := recovery.Source{History: f.history, Tip: f.tip, Topics: f.topics, TrimPoints: f.fsm.TrimPoints}
	return recovery.NewCursor(source, all, 0)
}

// readLinks reads once, and returns the seq and the prev of each message.
func readLinks(t *testing.T, c *recovery.Cursor) (links [][2]uint64) {
	defer c.Close()
	records, _, err := c.Next(t.Context(), nil, 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	for r := range message.Records(records) {
		links = append(links, [2]uint64{r.Seq(), r.Prev()})
	}
	return links
}

// TestTombstoneCoversExpiredMessages is for readers that have missed the expired part of a deleted topic.
func TestTombstoneCoversExpiredMessages(t *testing.T) {
	f := newFixture(t, 1<<20)
	rule := retention.Rule{Filter: "a", KeepLast: 1}
	f.must(Encode(SetRules{Rules: []retention.Rule{rule}}))
	f.publishNames(0, "b", "a", "b", "a")
	f.must(Encode(TrimTopics{Rule: rule, Points: []retention.TopicPoint{{ID: 1, Seq: 3}}}))
	f.must(Encode(Delete{Filter: "a", AsOf: 4}))
	if n := f.fsm.TrimPoints().Deletions().Since(0)[0]; n.First != 2 || n.Last != 4 {
		t.Errorf("got the tombstone %+v, want one for the seqs 2 to 4", n)
	}
}

// TestTombstoneCoversAllThatItHides is for readers that stop at deleted messages: the range says that they lack one.
func TestTombstoneCoversAllThatItHides(t *testing.T) {
	f := newFixture(t, 1<<20)
	rule := retention.Rule{Filter: "a/**", Age: 1}
	f.must(Encode(SetRules{Rules: []retention.Rule{rule}}))
	f.publishNames(1, "a/forgotten", "a/expired", "deleted")
	f.must(Encode(Trim{Uptime: tick, Points: []RulePoint{{Rule: rule, Seq: 3}}}))
	f.must(Encode(Forget{Topics: []uint32{0}}))
	f.delete(Delete{Filter: "deleted", AsOf: 3})
	for filter, want := range map[string]uint64{"a/forgotten": 1, "a/expired": 2, "deleted": 0} {
		seq := f.must(Encode(Delete{Filter: filter, Erase: true})).Removed.End
		if n := f.fsm.TrimPoints().Deletions().At(seq)[0]; n.First != want || n.Last != want {
			t.Errorf("got the tombstone %+v, want one for seq %d", n, want)
		}
	}
}
