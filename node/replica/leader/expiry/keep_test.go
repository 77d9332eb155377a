package expiry

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/recovery"
	"chorale/raftfsm"
	"chorale/segments"
	"chorale/segments/format"
)

// TestEstimatorTakesTurns has more ranges than one call counts, and points that change before each call. Each range has
// lost all but the last message of its only topic, so it must be found worth rewriting.
func TestEstimatorTakesTurns(t *testing.T) {
	const ranges, size = 2*maxLists + 1, 10
	w := &world{tables: map[segments.Hash][]format.TopicVolume{}, looked: map[segments.Hash]int{}}
	var risen []retention.TopicPoint
	for id := range uint32(ranges) {
		first, h := uint64(id*size+1), segments.Hash{byte(id), byte(id >> 8)}
		last := first + size - 1
		w.m.Files = append(w.m.Files, segments.FileMeta{First: first, Last: last, Hash: h, Messages: size})
		w.tables[h] = []format.TopicVolume{{ID: id, Name: "a", Messages: size, Bytes: 40 * size, First: first, Last: last}}
		w.m.Files[id] = w.describe(w.m.Files[id])
		risen = append(risen, retention.TopicPoint{ID: id, Seq: last})
	}
	c := Estimator{indexes: w}
	var p *retention.TrimPoints
	for _, points := range [][]retention.TopicPoint{risen[ranges-1:], risen} { // the first round fills the cache
		for range 4 {
			p, c.turnDue = p.WithPerTopic(p.PerTopic().With("a", points)), time.Time{}
			c.update(w.m.Ranges(), p)
		}
	}
	for _, r := range w.m.Ranges() {
		if !due(c.ranges[r.First]) {
			t.Fatalf("the range from seq %d isn't due: %+v", r.First, c.ranges[r.First])
		}
	}
}

// TestCounterDropsForgotten has a topic that stays, one whose ID is used again, and one whose ID stays free.
func TestCounterDropsForgotten(t *testing.T) {
	table := topic.NewTable()
	c := newCounter(recovery.Source{}, retention.Rule{Filter: "**", KeepLast: 1})
	for i, name := range []string{"stays", "reused", "free"} {
		seq := uint64(i + 1)
		id, _ := table.InternAt([]byte(name), seq)
		c.add(message.NewRecord(message.Draft{}, id, seq, 0, 0))
	}
	table.Forget([]uint32{1, 2}, 3)
	table.InternAt([]byte("new"), 4)
	c.dropForgotten(table.View())
	if len(c.newest) != 1 || len(c.newest[0]) != 1 {
		t.Errorf("the counter has %v, want only the message of topic 0", c.newest)
	}
}

// TestCounterUsesWhatItLoads has a budget that is smaller than a window. Each call would decode the window again.
func TestCounterUsesWhatItLoads(t *testing.T) {
	l := newLeader(t)
	for range 40 { // more than the tip holds
		l.publish("a/x", 64<<10)
	}
	if _, err := l.History.BuildOne(); err != nil {
		t.Fatal(err)
	}
	file := l.History.Proposals()[0]
	if err := errors.Join(l.History.Install(segments.Edit{Add: []segments.FileMeta{file}})); err != nil {
		t.Fatal(err)
	}
	c := newCounter(l.Source, retention.Rule{Filter: "a/**", KeepLast: 1})
	const windowEnd = 8 // a window has 512 KiB
	if _, err := c.count(t.Context(), l.History.End(), countBytes); err != nil || c.position != windowEnd {
		t.Errorf("the counter is at seq %d (%v), want %d", c.position, err, windowEnd)
	}
}

// TestByteLimitWaitsForFailedKeepLast lets the proposals of KeepLast fail for a while. The history of a busy topic is
// then still there. If the limit in bytes counted that history, it would delete the dormant topics.
func TestByteLimitWaitsForFailedKeepLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLeader(t)
		for i := range 10 {
			l.publish(fmt.Sprint("a/dormant/", i), 1000)
		}
		for range 100 {
			l.publish("a/busy", 1000)
		}
		dormantBytes := l.keptFrom("a/dormant/**", 0)
		l.must(raftfsm.SetRules{Rules: []retention.Rule{{Filter: "a/**", Bytes: 30_000, KeepLast: 1}}})

		var recovered atomic.Bool
		options := l.Options
		options.Propose = func(ctx context.Context, command any) error {
			if _, isKeepLast := command.(raftfsm.TrimTopics); isKeepLast && !recovered.Load() {
				return errors.New("the proposal wasn't committed")
			}
			return l.Propose(ctx, command)
		}
		go New(options).RunTenants(t.Context())

		time.Sleep(10*checkEvery + checkEvery/2)
		recovered.Store(true)
		time.Sleep(10 * checkEvery)

		if kept := l.keptFrom("a/dormant/**", 0); kept != dormantBytes {
			t.Errorf("the dormant topics have %d of their %d bytes", kept, dormantBytes)
		}
		if kept := l.keptFrom("a/busy", 0); kept != dormantBytes/10 {
			t.Errorf("the busy topic has %d bytes, want one message", kept)
		}
	})
}
