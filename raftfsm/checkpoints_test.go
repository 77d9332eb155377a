package raftfsm

import (
	"strings"
	"testing"

	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/internal/topic"
)

func checkpointEntry(name, payload string, expected uint64) message.Entry {
	headers := []message.Header{{Key: message.CheckpointHeader, Value: []byte(name)}}
	draft := message.Draft{Headers: headers, Payload: []byte(payload)}
	return message.Entry{Topic: name, Draft: draft, Expected: &expected}
}

// commit applies one atomic batch.
func (f *fixture) commit(entries ...message.Entry) Outcome {
	var b message.Builder
	b.Add(0, entries...)
	return f.must(EncodePublish(at(1), [][]byte{b.Encode(nil, message.ProducerID{})})).Outcomes[0][0]
}

// newKeepingFixture returns a cluster that keeps checkpoints, and a function that lets all messages of m/** expire.
func newKeepingFixture(t *testing.T) (f *fixture, expire func()) {
	f = newFixture(t, 1<<20)
	f.must(Encode(RaiseFeatures{Level: Level2}))
	rule := retention.Rule{Filter: "m/**", Age: 1}
	f.must(Encode(SetRules{Rules: []retention.Rule{rule}}))
	return f, func() {
		f.must(Encode(Trim{Uptime: tick, Points: []RulePoint{{Rule: rule, Seq: f.fsm.End() + 1}}}))
	}
}

func TestCheckpointOutlivesItsMessage(t *testing.T) {
	name := "m/" + strings.Repeat("x", topic.MaxBytes-2)
	payload := strings.Repeat("p", 2*message.MaxRegisterBytes)
	f, expire := newKeepingFixture(t)
	f.commit(message.Entry{Topic: "copy"}, checkpointEntry(name, payload, 0))
	expire()
	f.must(Encode(Forget{Topics: []uint32{1}}))
	f.restartFromSnapshot()

	must.Equal(t, f.fsm.LastSeqOf(name), 0)
	must.Equal(t, f.fsm.Checkpoint(name), Checkpoint{Seq: 2, Payload: []byte(payload)})
	must.Equal(t, f.commit(checkpointEntry(name, "from the start", 0)).Kind, ConditionFailed)
	must.Equal(t, f.commit(checkpointEntry(name, "next", 2)).Kind, Stored)
	must.Equal(t, f.fsm.Checkpoint(name), Checkpoint{Seq: 3, Payload: []byte("next")})
}

func TestOnlyStoredCheckpointsAreKept(t *testing.T) {
	unconditional, passedOn := checkpointEntry("m/a", "x", 0), checkpointEntry("m/other", "x", 0)
	unconditional.Expected = nil
	passedOn.Topic = "m/a"

	for name, entries := range map[string][]message.Entry{
		"without a condition":   {unconditional},
		"without the header":    {{Topic: "m/a", Expected: new(uint64(0))}},
		"header of other topic": {passedOn},
		"refused atomic batch":  {checkpointEntry("m/a", "x", 0), {Topic: "b", Expected: new(uint64(7))}},
	} {
		f, _ := newKeepingFixture(t)
		f.commit(entries...)
		if got := f.fsm.Checkpoint("m/a"); got.Seq != 0 {
			t.Errorf("%s: got %v", name, got)
		}
	}
}

// TestCheckpointOfLevel1 replays as it did then. The checkpoint that follows it is kept.
func TestCheckpointOfLevel1(t *testing.T) {
	f := newFixture(t, 1<<20)
	f.commit(checkpointEntry("m/a", "old", 0))
	must.Equal(t, f.fsm.Registers().Version(), 0)

	f.must(Encode(RaiseFeatures{Level: Level2}))
	f.commit(checkpointEntry("m/a", "new", 1))
	must.Equal(t, f.fsm.Checkpoint("m/a"), Checkpoint{Seq: 2, Payload: []byte("new")})
}

func TestCheckpointsHaveTheirOwnLimit(t *testing.T) {
	f, _ := newKeepingFixture(t)
	f.fsm.state.registers.limit = 8 * 2 * registerOverhead
	must.Equal(t, f.commit(checkpointEntry("m/a", "1", 0)).Kind, Stored)
	must.Equal(t, f.commit(message.Entry{Topic: "copy"}, checkpointEntry("m/b", "1", 0)).Kind, StorageFull)
	must.Equal(t, f.commit(checkpointEntry("m/a", "22", 1)), Outcome{Kind: Stored, Seq: 2, AtomicBatches: 1})

	before := f.fsm.Registers().checkpointBytes
	f.restartFromSnapshot()
	must.Equal(t, f.fsm.Registers().checkpointBytes, before)
	must.Equal(t, f.fsm.Registers().Used(), 0)

	f.must(Encode(Delete{Filter: "m/a", AsOf: 2}))
	must.Equal(t, f.fsm.Registers().checkpointBytes, 0)
}

func TestDeleteDropsCheckpoints(t *testing.T) {
	for _, expired := range []bool{false, true} {
		for _, c := range []Delete{{Filter: "m/a"}, {Filter: "*/a"}, {Filter: "m/a/**", Erase: true}} {
			f, expire := newKeepingFixture(t)
			f.commit(checkpointEntry("m/a", "x", 0), checkpointEntry("m/ab", "x", 0))
			if expired {
				expire()
				f.must(Encode(Forget{Topics: []uint32{0, 1}}))
			}

			c.AsOf = 2
			must.Equal(t, f.must(Encode(c)).Removed.Topics, 1)
			must.Equal(t, len(registerValues(f.fsm.Registers())), 1)
			must.Equal(t, f.commit(checkpointEntry("m/a", "anew", 0)).Kind, Stored)

			f.must(Encode(c)) // a retry
			must.Equal(t, f.fsm.Checkpoint("m/a").Seq, 4)
		}
	}
}
