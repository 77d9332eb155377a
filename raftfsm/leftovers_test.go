package raftfsm

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/internal/topic"
)

// leftoverModel knows each message, and why it was removed. It never drops anything.
type leftoverModel struct {
	messages []*messageFate
	// hasRemoved has the filters whose rule has ever passed a message of its topics.
	hasRemoved map[string]bool
}

type messageFate struct {
	topic                      string
	seq                        uint64
	expired, replaced, deleted bool
}

// TestLeftovers sets, enforces and removes nested rules at random, while topics are deleted and forgotten. Whichever
// trim points are dropped, readers must get exactly the kept messages, and a trim point must explain each gap. A filter
// whose rule has never removed a message must leave nothing. A second replica restarts from snapshots.
func TestLeftovers(t *testing.T) {
	names := []string{"a", "a/b", "a/b/c", "a/d", "e/f", "g"}
	filters := []string{"a", "a/**", "a/b", "a/b/**", "a/d/**", "e/**", "unused/**"}

	for seed := range uint64(100) {
		rng := rand.New(rand.NewPCG(seed, 0))
		f, restarting := newFixture(t, 300), newFixture(t, 300)
		m := &leftoverModel{hasRemoved: map[string]bool{}}
		apply := func(entry []byte) bool {
			restarting.apply(entry)
			return f.apply(entry).Err == nil
		}

		for step := range int64(60) {
			now, end := (step+1)*tick, f.fsm.End()
			name, someSeq := names[rng.IntN(len(names))], 1+rng.Uint64N(end+1)
			rule := retention.Rule{Filter: filters[rng.IntN(len(filters))], Age: 1, KeepLast: 1}

			switch rng.IntN(13) {
			case 0, 1, 2:
				var b message.Builder
				b.Add(0, message.Entry{Topic: name})
				apply(EncodePublish(at(now), [][]byte{b.Encode(nil, message.ProducerID{})}))
				m.messages = append(m.messages, &messageFate{topic: name, seq: end + 1})
			case 3, 4:
				apply(Encode(SetRules{Rules: []retention.Rule{rule}}))
				if apply(Encode(Trim{Uptime: now, Points: []RulePoint{{Rule: rule, Seq: someSeq}}})) {
					m.expire(rule.Filter, someSeq)
				}
			case 5:
				apply(Encode(SetRules{Rules: []retention.Rule{rule}}))
				id, exists := f.topics.Lookup(name)
				if exists && apply(Encode(TrimTopics{Rule: rule, Points: []retention.TopicPoint{{ID: id, Seq: someSeq}}})) {
					m.replace(rule.Filter, name, someSeq)
				}
			case 6, 7, 8:
				other := retention.Rule{Filter: filters[rng.IntN(len(filters))]}
				apply(Encode(SetRules{Rules: slices.Compact([]retention.Rule{{Filter: rule.Filter}, other})}))
			case 9:
				if apply(Encode(Delete{Filter: name, AsOf: end})) && f.fsm.End() > end {
					m.delete(name)
				}
			case 10:
				var all Forget
				for id := range f.topics.Len() {
					all.Topics = append(all.Topics, id)
				}
				apply(Encode(all))
			case 11:
				apply(Encode(SetRetention{Retention: Retention{Age: 1}}))
				if oldest := 1 + someSeq/3; apply(Encode(Expire{Uptime: now, Oldest: oldest})) {
					m.expire(retention.WholeStream, oldest)
				}
			case 12:
				restarting.restartFromSnapshot()
			}

			f.build()
			restarting.build()
			if err := m.check(f); err != nil {
				t.Fatalf("seed %d, step %d: %v; the trim points are %v", seed, step, err, f.fsm.AllTrimPoints().List())
			}
		}

		if !bytes.Equal(f.snapshot(), restarting.snapshot()) {
			t.Fatalf("seed %d: the replicas have different snapshots", seed)
		}
	}
}

func (m *leftoverModel) expire(filter string, before uint64) {
	for _, x := range m.messages {
		if x.seq < before && topic.Covers(filter, x.topic) {
			x.expired = true
			m.hasRemoved[filter] = true
		}
	}
}

func (m *leftoverModel) replace(filter, name string, before uint64) {
	m.hasRemoved[filter] = true
	for _, x := range m.messages {
		x.replaced = x.replaced || (x.topic == name && x.seq < before)
	}
}

func (m *leftoverModel) delete(name string) {
	for _, x := range m.messages {
		x.deleted = x.deleted || x.topic == name
	}
}

func (m *leftoverModel) check(f *fixture) error {
	points := f.fsm.AllTrimPoints()
	for _, x := range m.messages {
		id, exists := f.topics.Lookup(x.topic)
		isKept := exists && x.seq >= points.OfID(f.topics.View(), id)
		if isRemoved := x.expired || x.replaced || x.deleted; isKept == isRemoved {
			return fmt.Errorf("%+v is kept: %t", *x, isKept)
		}

		// A deletion is an event that takes the place of its topic's gaps.
		isExpired := x.seq < points.Of(x.topic)
		isBelowBound := x.seq < points.PerTopic().Bounds().Of(x.topic)
		if !x.deleted && (isExpired != x.expired || (x.replaced && !isExpired && !isBelowBound)) {
			return fmt.Errorf("%+v is below a trim point: %t, and below a bound: %t", *x, isExpired, isBelowBound)
		}
	}

	// After a deletion, the state knows only that a name's next message came later, so it may keep a leftover.
	for _, filter := range f.fsm.Subtrees().Leftovers(f.fsm.Oldest()) {
		hasDeletion := func(x *messageFate) bool { return x.deleted && topic.Covers(filter, x.topic) }
		if !m.hasRemoved[filter] && !slices.ContainsFunc(m.messages, hasDeletion) {
			return fmt.Errorf("the rule for %s has removed nothing, but has left a trim point", filter)
		}
	}
	return nil
}

// TestLeftoversGo has one rule that removes a message, and is then removed itself. Each case must free its entry.
func TestLeftoversGo(t *testing.T) {
	wider := retention.Rule{Filter: "jobs/**", Age: 1}
	ways := map[string]func(f *fixture){
		"a wider policy": func(f *fixture) {
			f.must(Encode(SetRules{Rules: []retention.Rule{wider}}))
			f.must(Encode(Trim{Uptime: 2 * tick, Points: []RulePoint{{Rule: wider, Seq: 3}}}))
		},
		"dropped files": func(f *fixture) {
			f.must(Encode(SetRetention{Retention: Retention{Age: 1}}))
			f.must(Encode(Expire{Uptime: 2 * tick, Oldest: 3}))
		},
		"an erasure": func(f *fixture) {
			f.delete(Delete{Filter: "jobs/7/**", AsOf: 3, Erase: true})
			f.must(Encode(BeginErasures{Time: 1}))
			f.build()
			f.compact()
			f.must(Encode(Forget{Topics: []uint32{0}}))
			f.must(Encode(EndRewrite{Batch: 1}))
		},
	}

	rule := retention.Rule{Filter: "jobs/7/**", Age: 1, KeepLast: 1}
	for _, removal := range []any{
		Trim{Uptime: tick, Points: []RulePoint{{Rule: rule, Seq: 2}}},
		TrimTopics{Rule: rule, Points: []retention.TopicPoint{{ID: 0, Seq: 2}}},
	} {
		for name, free := range ways {
			f := newFixture(t, 1) // each message gets its own file
			for _, name := range []string{"jobs/7/x", "jobs/7/x", "other"} {
				f.publishNames(1, name)
				f.build()
			}
			f.must(Encode(SetRules{Rules: []retention.Rule{rule}}))
			f.must(Encode(removal))
			f.must(Encode(SetRules{Rules: []retention.Rule{{Filter: rule.Filter}}}))
			must.Equal(t, f.fsm.Subtrees().Leftovers(f.fsm.Oldest()), []string{rule.Filter})

			free(f)
			f.must(Encode(SetRules{Rules: []retention.Rule{{Filter: "any", Age: 1}}}))
			f.restartFromSnapshot()
			saved := must.Get(f.fsm.TrimPoints().WithDeletions(nil).MarshalJSON())
			if bytes.Contains(saved, []byte("jobs/7")) {
				t.Errorf("%T, and then %s: the state still has %s", removal, name, saved)
			}
		}
	}
}
