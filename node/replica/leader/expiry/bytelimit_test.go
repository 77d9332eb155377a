package expiry

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"chorale/compactor"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/raftfsm"
	"chorale/segments"
)

// flush writes the messages that are in memory to a segment.
func (l *leader) flush() {
	must.OK(l.t, l.History.Cut())
	for len(l.History.Proposals()) == 0 || l.History.Unwritten() > 0 {
		if built := must.Get(l.History.BuildOne()); !built {
			break
		}
	}
	if segmentsHere := l.History.Proposals(); len(segmentsHere) > 0 {
		l.must(segments.Edit{Add: segmentsHere})
	}
}

// mergeFrom merges the ranges from an index on into one run.
func (l *leader) mergeFrom(from int) {
	ranges := compactor.Ranges(l.History.Manifest())
	if from >= len(ranges) {
		return
	}

	l.run(ranges, compactor.Task{From: from, To: len(ranges), Stores: 2})
}

// run carries out a task of compaction.
func (l *leader) run(ranges []compactor.Range, task compactor.Task) {
	r := compactor.Retention{Rules: l.State.Subtrees().PlainRules(), TrimPoints: l.State.TrimPoints()}
	l.must(must.Get(compactor.NewJob(l.t.Context(), l.History, ranges, task, r)))
	job, _ := l.State.Job()
	work := compactor.Work{Pace: func(context.Context, int64) error { return nil }}
	stores := must.Get(compactor.Build(l.t.Context(), l.History, job.Index, job.Job, job.TrimPoint(), work))
	l.must(l.History.Manifest().Replace(job.Index, job.Inputs, stores))
}

// keptFrom reads a subtree, and returns the bytes of its records from a seq on.
func (l *leader) keptFrom(filter string, seq uint64) (bytes int64) {
	f := must.Get(topic.ParseFilters(filter))
	_, _, err := scan(l.t.Context(), l.Source, f, 0, l.History.End(), math.MaxInt64, func(r message.Record) {
		if r.Seq() >= seq {
			bytes += int64(message.Stride(len(r)))
		}
	})
	must.OK(l.t, err)
	return bytes
}

// TestTally publishes unevenly, merges, and removes messages in all other ways. The trim point must never keep less
// than the limit, even while a count is unfinished, and after a whole count hardly more.
func TestTally(t *testing.T) {
	const largestRecord = 2100
	names := []string{"a/x", "a/y", "a/z/1", "b"}

	for seed := range uint64(30) {
		synctest.Test(t, func(t *testing.T) {
			l, rng := newLeader(t), rand.New(rand.NewPCG(seed, 0))
			rule := retention.Rule{Filter: "a/**", Bytes: 1 + rng.Int64N(300_000)}
			nested := retention.Rule{Filter: "a/z/**", Bytes: 1}
			last := retention.Rule{Filter: "a/y", KeepLast: 1}
			l.must(raftfsm.SetRules{Rules: []retention.Rule{rule, nested, last}})
			tally := newTally(New(l.Options), rule)

			for range 40 {
				busy, size := rng.IntN(len(names)), rng.IntN(2000)
				for range rng.IntN(60) {
					l.publish(names[max(busy, rng.IntN(len(names)))], size)
				}

				someSeq := 1 + rng.Uint64N(l.History.End()+1)
				switch rng.IntN(12) {
				case 0, 1, 2, 3:
					l.flush()
				case 4, 5:
					l.mergeFrom(rng.IntN(3))
				case 6:
					l.apply(raftfsm.Encode(raftfsm.Trim{Points: []raftfsm.RulePoint{{Rule: nested, Seq: someSeq}}}))
				case 7:
					l.apply(raftfsm.Encode(raftfsm.Delete{Filter: "a/x"}))
				case 8:
					if id, ok := l.Topics.View().Lookup("a/y"); ok {
						points := []retention.TopicPoint{{ID: id, Seq: someSeq}}
						l.apply(raftfsm.Encode(raftfsm.TrimTopics{Rule: last, Points: points}))
					}
				}

				// The first count has the least budget that there is, and so takes many checks.
				for budget := int64(1); ; budget *= 2 {
					time.Sleep(checkEvery)
					must.OK(t, tally.advance(t.Context(), l.History.End(), budget))
					point := tally.trimPoint()
					if kept := l.keptFrom(rule.Filter, point); point > 0 && kept < rule.Bytes {
						t.Fatalf("seed %d: the trim point %d keeps %d of %d bytes", seed, point, kept, rule.Bytes)
					}
					l.apply(raftfsm.Encode(raftfsm.Trim{Points: []raftfsm.RulePoint{{Rule: rule, Seq: point}}}))
					if tally.isFinished() {
						break
					}
				}

				most := rule.Bytes + rule.Bytes/piecesPerLimit + largestRecord
				if kept := l.keptFrom(rule.Filter, 0); kept > most || len(tally.pieces) > 3*piecesPerLimit {
					t.Fatalf("seed %d: %d of %d bytes are kept, in %d pieces", seed, kept, rule.Bytes, len(tally.pieces))
				}
			}
		})
	}
}

// fillRun publishes 1,000 messages of about 1 KiB, and merges them into one run.
func (l *leader) fillRun() {
	for range 20 {
		for range 50 {
			l.publish("a/x", 1000)
		}
		l.flush()
	}
	l.mergeFrom(0)
}

// TestTallyReadsOnce follows a limit through a run. After the first count, only the new messages may be read.
func TestTallyReadsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLeader(t)
		l.fillRun()
		rule := retention.Rule{Filter: "a/**", Bytes: 800_000}
		l.must(raftfsm.SetRules{Rules: []retention.Rule{rule}})
		tally := newTally(New(l.Options), rule)

		var examined []int64
		for range 30 {
			must.OK(t, tally.begin(t.Context(), l.History.End()))
			examined = append(examined, must.Get(tally.refine(t.Context(), math.MaxInt64)))
			l.must(raftfsm.Trim{Points: []raftfsm.RulePoint{{Rule: rule, Seq: tally.trimPoint()}}})
			for range 20 {
				l.publish("a/x", 1000)
			}
		}
		if examined[0] < rule.Bytes || slices.Max(examined[1:]) > 21*1100 {
			t.Errorf("the checks examined %v bytes", examined)
		}
	})
}

// TestUnfinishedCountIsEstimated is what a preview does if a run is larger than its budget.
func TestUnfinishedCountIsEstimated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLeader(t)
		l.fillRun()
		tally := newTally(New(l.Options), retention.Rule{Filter: "a/**", Bytes: l.keptFrom("a/**", 701)})
		must.OK(t, tally.begin(t.Context(), l.History.End()))

		if likely, highest := tally.likelyTrimPoint(); likely < 695 || likely > 705 || highest != 1000 {
			t.Errorf("the trim point is about %d, and at most %d; want 701 and 1000", likely, highest)
		}
	})
}

// TestLookUpAfterMerge asks for a range that has just been merged with the next one. Counting that one too would make a
// limit delete too much.
func TestLookUpAfterMerge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLeader(t)
		for range 2 {
			l.publish("a", 10)
			l.flush()
		}
		m, tally := l.History.Manifest(), newTally(New(l.Options), retention.Rule{Filter: "a", Bytes: 1})

		before := must.Get(tally.lookUp(m, 1, 1))
		l.mergeFrom(0)
		if after := must.Get(tally.lookUp(m, 1, 1)); after.bytes.Low > before.bytes.Low {
			t.Errorf("the range had %v bytes, and has %v after the merge", before.bytes, after.bytes)
		}
	})
}

// TestByteLimitSparesLiveSubscribers exceeds a limit with messages that are in no file. They expire, so that a quota
// above the limit can't block a quiet subtree, but only after live subscribers have had time to get them.
func TestByteLimitSparesLiveSubscribers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLeader(t)
		l.must(raftfsm.SetRules{Rules: []retention.Rule{{Filter: "a", Bytes: 1}}})
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go New(l.Options).RunTenants(ctx)

		time.Sleep(checkEvery / 2)
		for range 3 {
			l.publish("a", 10)
		}
		time.Sleep(keepReplaced)
		must.Equal(t, l.State.TrimPoints().Of("a"), 0)
		time.Sleep(checkEvery)
		must.Equal(t, l.State.TrimPoints().Of("a"), 3)
	})
}

// TestByteLimitCountsWhatOthersKeep has dormant topics that fit into a limit, and newer messages that don't, but which
// another limit removes. The dormant topics must stay, whether the rules or the messages come first.
func TestByteLimitCountsWhatOthersKeep(t *testing.T) {
	const limit = 30_000
	size := retention.Rule{Filter: "a/**", Bytes: limit}
	for name, rules := range map[string][]retention.Rule{
		"keep-last in the same rule": {{Filter: "a/**", Bytes: limit, KeepLast: 1}},
		"a narrower keep-last":       {size, {Filter: "a/busy", KeepLast: 1}},
		"a narrower size":            {size, {Filter: "a/busy", Bytes: 1000}},
		"a narrower age":             {size, {Filter: "a/busy", Age: int64(time.Second)}},
	} {
		for _, rulesFirst := range []bool{false, true} {
			if rulesFirst && name == "a narrower age" {
				continue // the messages exceed the size before they are old
			}

			synctest.Test(t, func(t *testing.T) {
				l := newLeader(t)
				ctx, stop := context.WithCancel(t.Context())
				defer stop()
				go New(l.Options).RunTenants(ctx)
				time.Sleep(checkEvery / 4)
				go New(l.Options).Run(ctx)

				if rulesFirst {
					l.must(raftfsm.SetRules{Rules: rules})
				}
				for i := range 10 {
					l.publish(fmt.Sprint("a/dormant/", i), 1000)
				}
				for range 100 {
					l.publish("a/busy", 1000)
				}
				l.flush()
				time.Sleep(10*checkEvery + checkEvery/4)

				if d := must.Get(New(l.Options).Preview(ctx, rules[0])); len(rules) == 1 && d.Messages.High > 99 {
					t.Errorf("%s: the preview counts %v messages", name, d.Messages)
				}
				l.must(raftfsm.SetRules{Rules: rules})
				time.Sleep(10 * checkEvery)
				if kept := l.keptFrom("a/dormant/**", 0); kept < 10_000 {
					t.Errorf("%s, rules first: %t: the dormant topics have %d bytes", name, rulesFirst, kept)
				}

				// The limit must still work.
				for i := range 100 {
					l.publish(fmt.Sprint("a/new/", i), 1000)
				}
				time.Sleep(10 * checkEvery)
				if kept := l.keptFrom("a/**", 0); kept < limit || kept > limit+2000 {
					t.Errorf("%s, rules first: %t: the subtree has %d bytes", name, rulesFirst, kept)
				}
			})
		}
	}
}
