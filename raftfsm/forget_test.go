package raftfsm

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/recovery"
)

// publishNames publishes one message to each topic. Its payload is the topic's name.
func (f *fixture) publishNames(now int64, names ...string) []Outcome {
	var b message.Builder
	for _, name := range names {
		b.Add(0, message.Entry{Topic: name, Draft: message.Draft{Payload: []byte(name)}})
	}
	return f.must(EncodePublish(at(now), [][]byte{b.Encode(nil, message.ProducerID{})})).Outcomes[0]
}

// forgetAll expires all messages that the first rule matches, and forgets their topics.
func (f *fixture) forgetAll(now int64) {
	f.must(Encode(Trim{
		Uptime: now, Points: []RulePoint{{Rule: f.fsm.Subtrees().Rules[0].Rule, Seq: f.fsm.View().LastSeq + 1}},
	}))
	var c Forget
	for id := range f.topics.Len() {
		c.Topics = append(c.Topics, id)
	}
	f.must(Encode(c))
}

func TestForgetFreesQuota(t *testing.T) {
	f := newFixture(t, 1<<20)
	f.must(Encode(SetRules{Rules: []retention.Rule{{Filter: "a/**", Age: 1}}}))
	f.must(Encode(access.Change{
		Limit: &access.Limit{Scope: access.Scope{Subtree: "a/**"}, Quota: access.Quota{Topics: 2}},
	}))
	for round := range int64(3) {
		name := func(i int) string { return fmt.Sprintf("a/%d-%d", round, i) }
		got := f.publishNames(2*round*tick, name(1), name(2), name(3))
		if len(got) != 2 || got[0].AtomicBatches != 2 || got[0].Kind != Stored || got[1].Kind != TooManyTopics {
			t.Fatalf("round %d: got %v, want two stored messages and one too many", round, got)
		}
		f.forgetAll((2*round + 1) * tick)
	}
}

// TestForgetFreesTopicPoints also checks that the topic of the other rule keeps its point.
func TestForgetFreesTopicPoints(t *testing.T) {
	f := newFixture(t, 1<<20)
	f.must(Encode(SetRules{Rules: []retention.Rule{{Filter: "a", Age: 1, KeepLast: 1}, {Filter: "b", KeepLast: 1}}}))
	f.publishNames(0, "a", "b", "a", "b")
	for id := range uint32(2) {
		f.must(Encode(TrimTopics{
			Rule: f.fsm.Subtrees().Rules[id].Rule, Points: []retention.TopicPoint{{ID: id, Seq: uint64(id) + 2}},
		}))
	}
	f.forgetAll(tick)
	if p := f.fsm.TrimPoints().PerTopic(); p.Of(0) != 0 || p.Of(1) != 3 || p.Version() != 2 {
		t.Errorf("got the points %d and %d in version %d, want 0 and 3 in version 2", p.Of(0), p.Of(1), p.Version())
	}
}

// TestForgottenIsBounded forgets more topics than the state keeps by name.
func TestForgottenIsBounded(t *testing.T) {
	f := newFixture(t, 1<<20)
	f.must(Encode(SetRules{Rules: []retention.Rule{{Filter: "a/**", Age: 1}}}))
	names := []string{"a/quiet"}
	for i := range retention.MaxTombstones {
		names = append(names, fmt.Sprint("a/random/", i))
	}
	f.publishNames(0, names...)
	f.forgetAll(tick)
	got := f.fsm.TrimPoints().Deletions().ExpiredSince(0)
	if len(got) >= retention.MaxTombstones || got[0].Filter != "a/quiet" || got[1].Filter != "a/random/*" ||
		got[2].Merged {
		t.Errorf("got %d tombstones that begin with %+v, %+v and %+v", len(got), got[0], got[1], got[2])
	}
}

// TestIDChangesDuringRead gives the ID of an unwanted topic to a wanted one, just before a cursor reads.
func TestIDChangesDuringRead(t *testing.T) {
	f := newFixture(t, 1<<20)
	f.must(Encode(SetRules{Rules: []retention.Rule{{Filter: "brief/**", Age: 1}}}))
	f.publishNames(0, "brief/x")
	beforeRead := func() {}
	filters, _ := topic.ParseFilters("kept/**")
	c := recovery.NewCursor(recovery.Source{
		History: f.history, Tip: f.tip, Topics: f.topics, TrimPoints: func() *retention.TrimPoints {
			beforeRead()
			return f.fsm.AllTrimPoints()
		},
	}, filters, 0)
	defer c.Close()
	if _, p, err := c.Next(t.Context(), nil, 1000); err != nil || p.Scanned != 1 {
		t.Fatal(p, err)
	}
	beforeRead = sync.OnceFunc(func() {
		f.forgetAll(tick)
		f.publishNames(tick, "kept/x")
	})
	if _, p, err := c.Next(t.Context(), nil, 1000); err != nil || p.Count != 1 ||
		c.Selection().View().Name(0) != "kept/x" {
		t.Errorf("got %+v and %v, want the message of kept/x", p, err)
	}
}

// TestReadersBesideForget gives the same IDs to wanted and unwanted topics in turn. Meanwhile, cursors must
// deliver all that is kept, and nothing under a wrong name.
func TestReadersBesideForget(t *testing.T) {
	const rounds = 200
	f := newFixture(t, 1<<20)
	f.must(Encode(SetRules{Rules: []retention.Rule{{Filter: "brief/**", Age: 1}}}))
	var readers sync.WaitGroup
	for _, filters := range [][]string{{"kept/**"}, {"*/p1/**", "kept/**"}, {"**"}} {
		readers.Go(func() { readKept(t, f, filters, rounds) })
	}
	for i := range int64(rounds) {
		f.publishNames(2*i*tick, fmt.Sprintf("brief/p%d/%d", i%3, i), fmt.Sprintf("brief/q%d", i))
		f.forgetAll((2*i + 1) * tick)
		f.publishNames((2*i+1)*tick, fmt.Sprintf("kept/%d", i))
	}
	readers.Wait()
}

// readKept reads until it has all messages of kept/**.
func readKept(t *testing.T, f *fixture, filters []string, count int) {
	parsed, _ := topic.ParseFilters(filters...)
	c := recovery.NewCursor(recovery.Source{
		History: f.history, Tip: f.tip, Topics: f.topics, TrimPoints: f.fsm.AllTrimPoints,
	}, parsed, 0)
	defer c.Close()
	next := 0
	for c.Position() < uint64(3*count) {
		records, _, err := c.Next(context.Background(), nil, 200)
		if err != nil {
			t.Error(err)
			return
		}
		for r := range message.Records(records) {
			name := c.Selection().View().Name(r.Topic())
			if name != string(r.Payload()) || !parsed.Match(name) {
				t.Errorf("%v: seq %d of %s was delivered as %q", filters, r.Seq(), r.Payload(), name)
			}
			if strings.HasPrefix(name, "kept/") {
				next++
			}
		}
	}
	if next != count {
		t.Errorf("%v: got %d of %d kept messages", filters, next, count)
	}
}

// TestFindTopicsBesideForget reuses IDs during searches. The topic kept/N has only the message with seq 2N+2.
func TestFindTopicsBesideForget(t *testing.T) {
	const rounds = 300
	f := newFixture(t, 1<<20)
	f.must(Encode(SetRules{Rules: []retention.Rule{{Filter: "brief/**", Age: 1}}}))
	filters, _ := topic.ParseFilters("kept/**", "brief/**")

	// Each topic has one message, so a last seq that isn't its first belongs to another topic.
	var reader sync.WaitGroup
	reader.Go(func() {
		for end := uint64(0); end < 2*rounds; {
			found, _ := f.fsm.FindTopics(filters, 10*rounds)
			kept := uint64(0)
			for i, id := range found.IDs {
				if found.Last[i] != found.View.First(id) {
					t.Errorf("%s has the last seq %d", found.View.Name(id), found.Last[i])
				}
				if found.Last[i]%2 == 0 && found.Last[i] <= found.End {
					kept++
				}
			}
			if end = found.End; kept != end/2 {
				t.Errorf("found %d kept topics up to seq %d", kept, end)
			}
		}
	})

	// Each kept topic gets the ID that a brief one has just freed.
	for i := range int64(rounds) {
		f.publishNames(2*i*tick, fmt.Sprintf("brief/%d", i))
		f.forgetAll((2*i + 1) * tick)
		f.publishNames((2*i+1)*tick, fmt.Sprintf("kept/%d", i))
	}
	reader.Wait()
}

// TestRecreatedTopic uses a name again after its messages have expired, but before it is forgotten.
func TestRecreatedTopic(t *testing.T) {
	f := newFixture(t, 1<<20)
	create := func(now int64) {
		var b message.Builder
		b.Add(0, message.Entry{Topic: "a", Expected: new(uint64)})
		if o := f.outcomes(now, b.Encode(nil, message.ProducerID{}))[0]; o.Kind != Stored {
			t.Fatalf("at the time %d: %+v", now, o)
		}
	}

	create(1)
	f.must(Encode(SetRetention{Retention: Retention{Age: 10}}))
	f.must(Encode(Expire{Uptime: 20, Oldest: 2}))
	create(21)

	saved := f.snapshot()
	f.open()
	if err := f.restore(saved); err != nil || f.fsm.ExistsSince("a") != 2 {
		t.Errorf("after a restart, the topic exists since seq %d, want 2: %v", f.fsm.ExistsSince("a"), err)
	}
}

// TestExpiredIsNotSurelyDeleted expires whole files, which sets no trim point. If such a message counted as deleted,
// a group could drop its outputs because of another topic's tombstone, and report no gap.
func TestExpiredIsNotSurelyDeleted(t *testing.T) {
	f := newFixture(t, 1) // each message gets its own file
	for _, name := range []string{"expired", "deleted", "kept"} {
		f.publishNames(1, name)
		f.build()
	}
	f.must(Encode(SetRetention{Retention: Retention{Age: 10}}))
	f.must(Encode(Expire{Uptime: 20, Oldest: 2}))
	f.must(Encode(Delete{Filter: "deleted", AsOf: 3}))
	f.must(Encode(Forget{Topics: []uint32{0, 1}}))
	if point := f.fsm.TrimPoints().Of("expired"); point != 0 {
		t.Fatalf("the trim point is %d, want none", point)
	}

	if f.fsm.SurelyDeleted("expired", 1) {
		t.Error("the expired message counts as surely deleted")
	}
	if !f.fsm.SurelyDeleted("deleted", 2) {
		t.Error("the deleted message doesn't count as surely deleted")
	}
}
