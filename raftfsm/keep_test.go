package raftfsm

import (
	"errors"
	"testing"

	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/segments"
)

// TestTrimTopics checks what the state machine refuses, and that a snapshot has the points of the state
// and of the active job.
func TestTrimTopics(t *testing.T) {
	f := newFixture(t, 1_000)
	var b message.Builder
	for _, name := range []string{"a/x", "b", "a/x", "b", "a/x"} {
		b.Add(0, message.Entry{Topic: name, Draft: message.Draft{Payload: make([]byte, 500)}})
	}
	f.must(EncodePublish(at(1), [][]byte{b.Encode(nil, message.ProducerID{})}))
	f.build()
	keep := retention.Rule{Filter: "a/**", KeepLast: 2}
	byAge := retention.Rule{Filter: "b", Age: 1}
	f.must(Encode(SetRules{Rules: []retention.Rule{keep, byAge}}))
	trim := func(rule retention.Rule, id uint32, seq uint64) error {
		return f.apply(Encode(TrimTopics{Rule: rule, Points: []retention.TopicPoint{{ID: id, Seq: seq}}})).Err
	}
	for what, err := range map[string]error{
		"the last message": trim(keep, 0, 6), "another topic": trim(keep, 1, 3), "an unknown topic": trim(keep, 2, 2),
		"a rule by age":   trim(byAge, 1, 3),
		"a removed rule":  trim(retention.Rule{Filter: "a/x", KeepLast: 2}, 0, 2),
		"a loosened rule": trim(retention.Rule{Filter: "a/**", KeepLast: 1}, 0, 2),
	} {
		if !errors.Is(err, ErrNotExpired) {
			t.Errorf("%s: got %v", what, err)
		}
	}

	f.must(Encode(SetRules{Rules: []retention.Rule{{Filter: "b", Age: 2}}})) // another rule's change doesn't matter
	first := trim(keep, 0, 2)
	f.must(Encode(segments.Job{Inputs: []segments.Hash{f.history.Manifest().Files[0].Hash}}))
	second := trim(keep, 0, 4)
	snapshot := f.snapshot()
	f.open()
	if err := errors.Join(first, second, f.restore(snapshot)); err != nil {
		t.Fatal(err)
	}
	job, _ := f.fsm.Job()
	if old, now := job.TrimPoints.OfTopic(0, "a/x"), f.fsm.TrimPoints().OfTopic(0, "a/x"); old != 2 || now != 4 {
		t.Errorf("the job has trim point %d and the state %d, want 2 and 4", old, now)
	}
}
