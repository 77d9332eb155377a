package raftfsm

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"

	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/internal/topic"
)

// The tests in this file fill the tables of the state with their largest entries, and measure a node that starts with
// them. They measure the heap of the process, so they must not run in parallel.

func liveHeap() int {
	runtime.GC()
	runtime.GC() // the first one doesn't empty the pools
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// startWithin restores a snapshot of f in a new replica. It checks the size of the snapshot, and the memory that the
// replica keeps. Both limits are in MiB.
func startWithin(t *testing.T, f *fixture, snapshotMiB, heapMiB int) *fixture {
	t.Helper()
	snapshot := f.snapshot()
	started := newFixture(t, 0)

	before := liveHeap()
	must.OK(t, started.restore(snapshot))
	heap := liveHeap() - before
	runtime.KeepAlive(f)
	runtime.KeepAlive(snapshot)

	t.Logf("the snapshot has %d KiB, and takes %d KiB of memory", len(snapshot)>>10, heap>>10)
	if len(snapshot) > snapshotMiB<<20 || heap > heapMiB<<20 {
		t.Errorf("want a snapshot of at most %d MiB, and at most %d MiB of memory", snapshotMiB, heapMiB)
	}
	return started
}

// longName returns a name of about 1,000 bytes with one level.
func longName(i int, filler string) string {
	return fmt.Sprint(i, strings.Repeat(filler, 1000/len(filler)))
}

// fillTopics creates topics until one is refused, and returns their number.
func (f *fixture) fillTopics(name func(int) string) (created int) {
	for {
		var b message.Builder
		for i := range 500 {
			b.Add(0, message.Entry{Topic: name(created + i)})
		}
		for _, o := range f.must(EncodePublish(at(1), [][]byte{b.Encode(nil, message.ProducerID{})})).Outcomes[0] {
			if o.Kind == TooManyTopics {
				return created
			}
			created += int(o.AtomicBatches)
		}
	}
}

func TestTopicLimitCoversNames(t *testing.T) {
	const limit = 20_000
	for shape, c := range map[string]struct {
		name    func(int) string
		atLeast int
	}{
		"ordinary":         {func(i int) string { return fmt.Sprintf("shop/orders/%036d/created", i) }, limit},
		"long":             {func(i int) string { return "a/b/" + longName(i, "x") }, limit / 16},
		"many levels":      {func(i int) string { return fmt.Sprint("a/b/", i, strings.Repeat("/x", 29)) }, limit},
		"short partitions": {func(i int) string { return fmt.Sprint("a/", i) }, limit / 3},
		"long partitions":  {func(i int) string { return longName(i, "x") }, limit / 35},
		"long, then short": {func(i int) string { // a page of the table expects its later names to be like the first
			if i%256 < 22 {
				return "a/b/" + longName(i, "x")
			}
			return fmt.Sprint("a/b/", i)
		}, limit / 2},
	} {
		t.Run(shape, func(t *testing.T) {
			if testing.Short() && !strings.HasSuffix(shape, "partitions") {
				t.Skip("slow: use make test-all")
			}
			f := newFixture(t, 1<<30)
			f.must(Encode(Settings{TopicLimit: limit}))
			created := f.fillTopics(c.name)
			if created < c.atLeast {
				t.Errorf("only %d topics fit, want %d", created, c.atLeast)
			}

			// A restored replica must decide like the others. The memory includes the messages and the tip.
			started := startWithin(t, f, 4, 7)
			for _, replica := range []*fixture{f, started} {
				got := replica.publishNames(1, c.name(created), c.name(0))
				if len(got) != 2 || got[0].Kind != TooManyTopics || got[1].Kind != Stored {
					t.Fatalf("a new and an existing topic get %v", got)
				}
				checkForgettingMakesRoom(t, replica, c.name, created)
			}
			if !bytes.Equal(f.snapshot(), started.snapshot()) {
				t.Error("the replicas have diverged")
			}
		})
	}
}

// checkForgettingMakesRoom checks that deleted topics count as long as the table has their names, and no longer.
func checkForgettingMakesRoom(t *testing.T, f *fixture, name func(int) string, created int) {
	f.must(Encode(Delete{Filter: "**", AsOf: f.fsm.End()}))
	if got := f.publishNames(1, name(created)); got[0].Kind != TooManyTopics {
		t.Errorf("after the deletion, a new topic gets %v", got)
	}

	var all Forget
	for id := range f.topics.Len() {
		all.Topics = append(all.Topics, id)
	}
	f.must(Encode(all))
	if again := f.fillTopics(name); again < created-2 || again > created { // the deletion has a topic, too
		t.Errorf("%d topics fit at first, and %d after they were forgotten", created, again)
	}
}

func TestLimitsFollowCapacity(t *testing.T) {
	f := newFixture(t, 0)
	settings := Settings{SegmentBytes: 1 << 20, PayloadLimit: 1, TopicLimit: 100_000}
	f.must(Encode(Genesis{Cluster: testCluster, Settings: settings, Capacity: settings.TopicLimit}))

	for _, step := range []struct{ topicLimit, eighths int64 }{{0, 1}, {3e6, 3}, {10, 3}, {MaxTopicLimit, 8}} {
		f.must(Encode(Settings{TopicLimit: step.topicLimit}))
		restored := newFixture(t, 0)
		must.OK(t, restored.restore(f.snapshot()))

		for _, replica := range []*FSM{f.fsm, restored.fsm} {
			must.Equal(t, int64(replica.state.producers.maxProducers), MaxProducers*step.eighths/8)
			must.Equal(t, int64(replica.state.producers.maxBytes), MaxOutcomeBytes*step.eighths/8)
			must.Equal(t, replica.Registers().limit, RegistersLimit*step.eighths/8)
		}
	}
}

// TestRestoreWakesReaders includes the readers of registers that don't exist yet, with and without other registers.
func TestRestoreWakesReaders(t *testing.T) {
	leader, follower := newFixture(t, 1<<20), newFixture(t, 0)
	for i, key := range []string{"a/b", "a/c", "a/b", "a/d", "a", "z"} {
		_, changed := follower.fsm.Registers().Get(key)
		leader.must(EncodePublish(at(1), [][]byte{batchWithWrites(0, nil, message.Write{Key: key, Value: []byte{1}})}))
		must.OK(t, follower.restore(leader.snapshot()))

		select {
		case <-changed:
		default:
			t.Errorf("write %d hasn't woken the reader of %s", i, key)
		}
	}
}

// fillUntil applies commands until one is refused with the given error.
func (f *fixture) fillUntil(full error, command func(i int) any) {
	f.tb.Helper()
	for i := range 200_000 {
		err := f.apply(Encode(command(i))).Err
		if errors.Is(err, full) && i > 0 {
			return
		} else if err != nil {
			f.tb.Fatal(err)
		}
	}
	f.tb.Fatal("the table has no limit")
}

func fillTokens(filters int, filter func(i int) string) func(*fixture) {
	return func(f *fixture) {
		var rights access.Rights
		for i := range filters {
			rights.Publish = append(rights.Publish, filter(i))
		}
		f.fillUntil(access.ErrInvalid, func(i int) any {
			name := fmt.Sprintf("%063d", i)
			return access.Change{Create: &access.Token{Name: name, Hash: access.HashSecret(name), Rights: rights}}
		})
	}
}

func fillQuotas(f *fixture) {
	f.fillUntil(access.ErrInvalid, func(i int) any {
		scope := access.Scope{Subtree: longName(i, `"`) + "/**"}
		return access.Change{Limit: &access.Limit{Scope: scope, Quota: access.Quota{StoredBytes: 1, Topics: 1}}}
	})
}

func fillDeletions(filter func(i int) string) func(*fixture) {
	return func(f *fixture) {
		f.fillUntil(ErrDeletionsFull, func(i int) any { return Delete{Filter: filter(i), Announce: true} })
	}
}

func fillErasures(f *fixture) {
	f.fillUntil(ErrErasuresFull, func(i int) any {
		c := Delete{Filter: fmt.Sprint(i), Erase: true, AsOf: f.fsm.End()}
		for k := range 100 {
			c.Copies = append(c.Copies, longName(100*i+k, "<"))
		}
		f.must(Encode(Release{Seqs: []uint64{c.AsOf}})) // or the limit on deletions would come first
		return c
	})
}

// fillRetention leaves about half as many trim points as the leader allows, because all would take long. Each has the
// tombstone of a forgotten topic.
func fillRetention(f *fixture) {
	for round := range retention.MaxLeftovers / 2 / retention.MaxRules {
		var change SetRules
		for _, old := range f.fsm.Subtrees().Rules {
			change.Rules = append(change.Rules, retention.Rule{Filter: old.Filter})
		}

		now := int64(round+1) * 1e12
		trim := Trim{Uptime: now + 1e11}
		for i := range retention.MaxRules {
			rule := retention.Rule{Filter: longName(round*retention.MaxRules+i, `"`), Age: 1}
			f.publishNames(now, rule.Filter)
			change.Rules = append(change.Rules, rule)
			trim.Points = append(trim.Points, RulePoint{Rule: rule, Seq: f.fsm.End() + 1})
		}
		f.must(Encode(change))
		f.must(Encode(trim))
		f.forgetAll(trim.Uptime)
		f.build()
	}
}

// fillProducers and fillRegisters fill a sixteenth of their tables, which take long to fill completely.
func fillProducers(f *fixture) {
	for i := range uint64(MaxProducers / 16) {
		var id message.ProducerID
		binary.LittleEndian.PutUint64(id[:], i+1)

		var b message.Builder
		b.Add(1, message.Entry{Topic: "a", Expected: new(uint64(1))})
		f.must(EncodePublish(at(1), [][]byte{b.Encode(nil, id)}))
	}
}

func fillRegisters(key func(i int) string, valueBytes int) func(*fixture) {
	return func(f *fixture) {
		f.fsm.state.registers.limit = RegistersLimit / 16
		for i := 0; ; i++ {
			batch := batchWithWrites(0, nil, message.Write{Key: key(i), Value: make([]byte, valueBytes)})
			if f.must(EncodePublish(at(1), [][]byte{batch})).Outcomes[0][0].Kind == RegistersFull {
				return
			}
		}
	}
}

// TestLargestTables checks the sizes in docs/reference/limits.md. JSON makes quotes twice as long, and can make "<"
// six times as long.
func TestLargestTables(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}

	short := func(i int) string { return fmt.Sprint(i) }
	brackets := func(i int) string { return longName(i, "<") }
	quotes := func(i int) string { return longName(i, `"`) }
	stars := func(i int) string { return fmt.Sprint(i, strings.Repeat("/*/a", topic.MaxLevels/2-1)) }
	branches := func(i int) string { return strings.Join(strings.Split(fmt.Sprintf("%b", i+1), ""), "/") }

	for _, c := range []struct {
		name                 string
		fill                 func(*fixture)
		snapshotMiB, heapMiB int
	}{
		{"tokens with long filters", fillTokens(2, brackets), 12, 64},
		{"tokens with many filters", fillTokens(100, short), 12, 64},
		{"tokens with many levels", fillTokens(32, stars), 12, 64},
		{"tokens with many branches", fillTokens(100, branches), 12, 64},
		{"quotas", fillQuotas, 8, 10},
		{"short deletions", fillDeletions(short), 20, 32},
		{"long deletions", fillDeletions(quotes), 20, 32},
		{"erasures", fillErasures, 36, 40},
		{"retention", fillRetention, 20, 16},
		{"producers", fillProducers, 3, 16},
		{"small registers", fillRegisters(short, 1), 16, 24},
		{"registers with many branches", fillRegisters(branches, 1), 16, 24},
		{"large registers", fillRegisters(short, 32<<10+1), 16, 24},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newFixture(t, 1<<30)
			c.fill(f)
			started := startWithin(t, f, c.snapshotMiB, c.heapMiB)

			// These sums decide about refusals, and a snapshot doesn't have them.
			sums := func(f *FSM) [3]int {
				return [...]int{f.queuedBytes, f.TrimPoints().Deletions().AwaitedBytes(), int(f.Registers().bytes)}
			}
			if got, want := sums(started.fsm), sums(f.fsm); got != want {
				t.Errorf("the restored replica counts %v bytes, want %v", got, want)
			}
		})
	}
}
