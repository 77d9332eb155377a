package raftfsm

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"chorale/internal/message"
	"chorale/internal/retention"
	naive "chorale/jepsen/check/model"

	"pgregory.net/rapid"
)

// guarded returns a message with a condition on filters.
func guarded(name string, since uint64, filters ...string) message.Entry {
	return message.Entry{Topic: name, Unchanged: &message.Unchanged{Filters: filters, Since: since}}
}

// probe returns the outcome of a condition without changing the stream. The outcome is zero if the condition holds.
func (f *fixture) probe(since uint64, filters ...string) Outcome {
	var b message.Builder
	b.Add(0, guarded("probe", since, filters...), message.Entry{Topic: "probe", Expected: new(uint64(1 << 62))})
	o := f.outcomes(0, b.Encode(nil, message.ProducerID{}))[0]
	if o.Kind == ConditionFailed {
		return Outcome{}
	}
	return Outcome{Kind: o.Kind, Seq: o.Seq}
}

// plainStream decides conditions by reading all messages.
type plainStream struct {
	topics      []string // of each message
	forgotten   map[int]bool
	maxTopics   int
	maxMessages int
}

// live returns the names of the topics that match a filter and have a message after a seq, and the newest such seq.
func (p *plainStream) live(filter string, since int) (names map[string]bool, newest int) {
	names = map[string]bool{}
	for i := since; i < len(p.topics); i++ {
		if !p.forgotten[i] && naive.Match([]string{filter}, p.topics[i]) {
			names[p.topics[i]], newest = true, i+1
		}
	}
	return names, newest
}

// find returns the newest match of a filter, and whether the state machine must be able to tell.
func (p *plainStream) find(filter string, since int) (newest int, decided bool) {
	_, newest = p.live(filter, since)
	subtree := filter
	if before, _, wildcard := strings.Cut(filter, "*"); wildcard {
		subtree = before + "**"
		all, _ := p.live(subtree, 0)
		compared, _ := p.live(subtree, max(since, newest-1))
		if len(all) > p.maxTopics && (len(p.topics)-since > p.maxMessages || len(compared) > p.maxTopics) {
			return 0, false
		}
	}
	for i := since; i < len(p.topics) && newest == 0 && since > 0; i++ {
		if p.forgotten[i] && naive.Match([]string{subtree}, p.topics[i]) {
			return 0, false
		}
	}
	return newest, true
}

func (p *plainStream) store(entries []message.Entry) Outcome {
	for i, e := range entries {
		if e.Unchanged == nil {
			continue
		}
		if e.Unchanged.Since > uint64(len(p.topics)) {
			return Outcome{Kind: Changed, Index: uint32(i)}
		}

		newest, decided := 0, true
		for _, filter := range e.Unchanged.Filters {
			seq, ok := p.find(filter, int(e.Unchanged.Since))
			newest, decided = max(newest, seq), decided && ok
		}
		if newest > 0 {
			return Outcome{Kind: Changed, Seq: uint64(newest), Index: uint32(i)}
		} else if !decided {
			return Outcome{Kind: TooOld, Index: uint32(i)}
		}

		// Check the model itself, with a search that has no limits.
		for i := int(e.Unchanged.Since); i < len(p.topics); i++ {
			if counts := e.Unchanged.Since > 0 || !p.forgotten[i]; counts && naive.Match(e.Unchanged.Filters, p.topics[i]) {
				panic("the model accepts a false condition")
			}
		}
	}

	first := len(p.topics) + 1
	for _, e := range entries {
		p.topics = append(p.topics, e.Topic)
	}
	return Outcome{Kind: Stored, Seq: uint64(first)}
}

func drawName(t *rapid.T, levels ...string) string {
	return strings.Join(rapid.SliceOfN(rapid.SampledFrom(levels), 1, 3).Draw(t, "levels"), "/")
}

func drawGuardedAtomicBatch(t *rapid.T, end int) []message.Entry {
	entries := make([]message.Entry, rapid.IntRange(1, 3).Draw(t, "messages"))
	for i := range entries {
		entries[i].Topic = drawName(t, "a", "ab", "b")
		if rapid.IntRange(0, 2).Draw(t, "plain") > 0 {
			continue
		}
		u := &message.Unchanged{Since: uint64(end - rapid.IntRange(-1, end).Draw(t, "behind"))}
		for range rapid.IntRange(1, 2).Draw(t, "filters") {
			filter := drawName(t, "a", "ab", "b", "c", "*") + rapid.SampledFrom([]string{"", "/**"}).Draw(t, "end")
			u.Filters = append(u.Filters, filter)
		}
		entries[i].Unchanged = u
	}
	return entries
}

// TestUnchangedLikeModel runs two replicas. One never sorts its topics or restores a snapshot, and the other does so at
// random. Both must answer like the model, also when an atomic batch is retried. Topics below "a" can be forgotten.
func TestUnchangedLikeModel(t *testing.T) {
	ctx, seen := t.Context(), map[OutcomeKind]bool{}
	rapid.Check(t, func(t *rapid.T) {
		want := &plainStream{forgotten: map[int]bool{}}
		want.maxTopics = rapid.IntRange(0, 12).Draw(t, "max topics")
		want.maxMessages = rapid.IntRange(0, 30).Draw(t, "max messages")
		steady, other := newFixture(t, 1<<20), newFixture(t, 1<<20)
		now, atomicBatches, answers := int64(0), [][]message.Entry{}, []Outcome{}

		// send gives both replicas the atomic batch with a number, and checks their outcomes.
		send := func(number int, answer Outcome) {
			var b message.Builder
			b.Add(uint64(number), atomicBatches[number-1]...)
			answer.AtomicBatches = 1
			for _, f := range []*fixture{steady, other} {
				f.fsm.changes.maxTopics, f.fsm.changes.maxMessages = want.maxTopics, uint64(want.maxMessages)
				if got := f.outcomes(now, b.Encode(nil, message.ProducerID{1}))[0]; got != answer {
					t.Fatalf("got %+v, want %+v", got, answer)
				}
			}
		}
		publish := func(t *rapid.T) {
			atomicBatches = append(atomicBatches, drawGuardedAtomicBatch(t, len(want.topics)))
			answer := want.store(atomicBatches[len(atomicBatches)-1])
			answers, seen[answer.Kind] = append(answers, answer), true
			send(len(atomicBatches), answer)
		}

		for _, f := range []*fixture{steady, other} {
			f.must(Encode(SetRules{Rules: []retention.Rule{{Filter: "a/**", Age: 1}}}))
		}
		t.Repeat(map[string]func(*rapid.T){
			"publish": func(t *rapid.T) {
				for range 4 {
					publish(t)
				}
			},
			"retry": func(t *rapid.T) {
				if len(atomicBatches) > 0 {
					number := rapid.IntRange(1, len(atomicBatches)).Draw(t, "number")
					answer := answers[number-1]
					if answer.Kind == Stored {
						answer.Kind = Duplicate
					}
					send(number, answer)
				}
			},
			"sort": func(*rapid.T) { other.topics.Sort(ctx) },
			"restore": func(t *rapid.T) {
				if rapid.Bool().Draw(t, "restart") {
					other.restart(0)
				}
				if err := other.restore(steady.snapshot()); err != nil {
					t.Fatal(err)
				}
			},
			"forget": func(*rapid.T) {
				if names, _ := want.live("a/**", 0); len(names) == 0 {
					return
				}
				now += tick
				for _, f := range []*fixture{steady, other} {
					f.forgetAll(now)
				}
				for i, name := range want.topics {
					want.forgotten[i] = naive.Match([]string{"a/**"}, name)
				}
				atomicBatches, answers = nil, nil // the producer has expired, too
			},
		})
	})

	// The few cases of -short can miss an outcome.
	if !testing.Short() && (!seen[Stored] || !seen[Changed] || !seen[TooOld]) {
		t.Errorf("the test has only reached %v", seen)
	}
}

// fill publishes a message to each of n topics, whose names have one %d.
func (f *fixture) fill(format string, n int) {
	names := make([]string, n)
	for i := range names {
		names[i] = fmt.Sprintf(format, i)
	}
	for some := range slices.Chunk(names, 4096) {
		f.publishNames(0, some...)
	}
}

// TestUnchangedLimits checks the real limits at their edges, before and after a restore.
func TestUnchangedLimits(t *testing.T) {
	f := newFixture(t, 64<<20)
	f.fill("small/%d", searchTopics)
	f.fill("large/%d", searchTopics+1)
	const large = 2*searchTopics + 1 // the last seq of that subtree

	// After these messages, the last one of large/** is the oldest that a search can reach.
	for range recentMessages/searchTopics - 1 {
		f.fill("busy/%d", searchTopics)
	}
	f.fill("busy/%d", searchTopics-1)

	restored := newFixture(t, 0)
	if err := restored.restore(f.snapshot()); err != nil {
		t.Fatal(err)
	}
	restored.topics.Sort(t.Context())

	for _, f := range []*fixture{f, restored} {
		check := func(since uint64, filter string, want Outcome) {
			t.Helper()
			if got := f.probe(since, filter); got != want {
				t.Errorf("%s since %d: got %+v, want %+v", filter, since, got, want)
			}
		}

		// These subtrees have few enough topics, so any seq can be decided.
		check(searchTopics, "small/**", Outcome{})
		check(0, "small/*", Outcome{Kind: Changed, Seq: searchTopics})
		check(0, "large/7/**", Outcome{Kind: Changed, Seq: searchTopics + 8})
		check(0, "large/none/**", Outcome{})

		// These have too many, so only recent seqs can.
		check(large, "large/**", Outcome{})
		check(large-1, "large/**", Outcome{Kind: Changed, Seq: large})
		check(large-2, "large/**", Outcome{Kind: TooOld})
		check(large, "*/none", Outcome{})
		check(large-1, "*/none", Outcome{Kind: TooOld}) // one topic more has changed

		check(math.MaxUint64, "small/**", Outcome{Kind: Changed})
	}
}

// TestUnchangedIgnoresReserved forgets a reserved topic, which no leading wildcard matches.
func TestUnchangedIgnoresReserved(t *testing.T) {
	f := newFixture(t, 1<<20)
	f.must(Encode(SetRules{Rules: []retention.Rule{{Filter: "_audit/**", Age: 1}}}))
	f.fill("_audit/%d/log", 2)
	f.forgetAll(tick)
	for filter, want := range map[string]OutcomeKind{"**": 0, "*/*/log": 0, "_audit/*/log": TooOld} {
		if got := f.probe(1, filter); got.Kind != want {
			t.Errorf("%s: got %v, want %v", filter, got.Kind, want)
		}
	}
}

// TestUnchangedAfterMerging forgets more topics than the state keeps by name.
func TestUnchangedAfterMerging(t *testing.T) {
	f := newFixture(t, 1<<20)
	f.must(Encode(SetRules{Rules: []retention.Rule{{Filter: "a/**", Age: 1}}}))
	const end = retention.MaxTombstones + 1
	f.fill("a/random/%d", end)
	f.forgetAll(tick)
	for _, filter := range []string{"a/random/7", "a/random/7/**", "a/*/7", "**"} {
		if before, after := f.probe(7, filter), f.probe(end, filter); before.Kind != TooOld || after.Kind != 0 {
			t.Errorf("%s: got %v and %v, want too-old and no refusal", filter, before, after)
		}
	}
	if got := f.probe(1, "a/other/**", "b"); got.Kind != 0 {
		t.Errorf("other subtrees: got %v", got)
	}
}

// TestUnchangedWithinEntry checks that a condition sees the earlier atomic batches of its entry, but not its own atomic
// batch.
func TestUnchangedWithinEntry(t *testing.T) {
	f := newFixture(t, 1<<20)
	var b message.Builder
	b.Add(0, message.Entry{Topic: "a/x"}, guarded("a/y", 0, "a/**"))
	b.Add(0, guarded("b", 0, "a/*"))
	batch := b.Encode(nil, message.ProducerID{})
	got := f.must(EncodePublish(at(0), [][]byte{batch, batch})).Outcomes
	changed := Outcome{Kind: Changed, Seq: 2, AtomicBatches: 1}
	second := Outcome{Kind: Changed, Seq: 2, AtomicBatches: 1, Index: 1}
	if want := [][]Outcome{{{Kind: Stored, Seq: 1, AtomicBatches: 1}, changed}, {second, changed}}; !slices.EqualFunc(
		got, want, slices.Equal) {
		t.Errorf("got %v, want %v", got, want)
	}
	stored := f.stream()[1]
	if plain := message.NewRecord(message.Draft{}, 1, 2, 0, stored.Time()); !slices.Equal(stored, plain) {
		t.Errorf("the record is %x, want %x as without a condition", stored, plain)
	}
}

// TestUnchangedFingerprint also pins the fingerprint, because snapshots contain it.
func TestUnchangedFingerprint(t *testing.T) {
	f, id := newFixture(t, 1<<20), message.ProducerID{1}
	f.outcomes(0, numbered(id, 0, 0, 1, guarded("t", 0, "a", "b")))
	if p, _ := f.fsm.state.producers.find(id); p.fingerprints[0] != 0x3e0916a4 {
		t.Errorf("the fingerprint has changed to %#x", p.fingerprints[0])
	}
	for _, e := range []message.Entry{
		{Topic: "t"}, guarded("t", 1, "a", "b"), guarded("t", 0, "a"), guarded("t", 0, "ab"), guarded("t", 0, "a", "c"),
	} {
		if got := f.outcomes(0, numbered(id, 0, 0, 1, e))[0]; got.Kind != NumberReused {
			t.Errorf("%v: got %v", e.Unchanged, got)
		}
	}
}

// FuzzUnchanged checks that no filter stops the state machine, although only the leader checks its syntax.
func FuzzUnchanged(f *testing.F) {
	for _, filter := range []string{"", "*", "/", "a//*", "a*", "**/a", "a/**/", "\xff/*", "a/b/**"} {
		f.Add(filter, uint64(1))
	}
	replica := newFixture(f, 1<<20)
	replica.fill("a/%d", 2*nearlyCurrent)
	replica.topics.Sort(f.Context())
	f.Fuzz(func(t *testing.T, filter string, since uint64) {
		replica.tb = t
		replica.probe(since, filter[:min(len(filter), math.MaxUint16)])
	})
}

// BenchmarkUnchanged measures one filter among 200,000 topics.
func BenchmarkUnchanged(b *testing.B) {
	f, long := newFixture(b, 1<<30), strings.Repeat("x", 900)
	deep := strings.Repeat(strings.Repeat("y", 30)+"/", 30)
	f.fill("small/%d", 10)
	f.fill("medium/%d", searchTopics)
	f.fill("deep/"+deep+"%d", searchTopics)
	f.fill("large/%d", 130_000)
	f.fill(long+"a/%d", searchTopics+1)
	f.fill(long+"b/%d", recentMessages)
	f.topics.Sort(b.Context())
	end := f.fsm.End()

	for _, c := range []struct {
		name, filter string
		since        uint64
	}{
		{"topic", "small/1", 0},
		{"current", "large/**", end - 10},
		{"small", "small/**", 10},
		{"medium", "medium/*/none", 0},
		{"large", "large/**", end - recentMessages},
		{"deep names", "deep/" + strings.Repeat("*/", 30) + "none", 0},
		{"long names", long + "a/**", end - recentMessages},
	} {
		b.Run(c.name, func(b *testing.B) {
			u := &message.Unchanged{Filters: []string{c.filter}, Since: c.since}
			for b.Loop() {
				if f.fsm.checkUnchanged(u).Kind == TooOld {
					b.Fatal("too old")
				}
			}
		})
	}
}
