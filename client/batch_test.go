package client

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/message"

	"pgregory.net/rapid"
)

// note returns a callback that records each outcome in lines.
func note(lines *[]string) func(Ack, error) {
	return func(a Ack, err error) {
		if err != nil {
			*lines = append(*lines, err.Error())
			return
		}
		*lines = append(*lines, fmt.Sprintf("%+v", a))
	}
}

// of builds a batch. atomicBatches gives the number of messages in each atomic batch.
func of(lines *[]string, atomicBatches ...int) *batch {
	b, builder := &batch{first: 5}, new(message.Builder)
	for _, n := range atomicBatches {
		builder.Add(b.next(), make([]message.Entry, n)...)
		b.atomicBatches = append(b.atomicBatches, atomicBatch{done: note(lines), messages: n})
	}
	b.encode(builder, ProducerID{1}, 0)
	return b
}

func run(kind api.Outcome_Kind, seq uint64, atomicBatches, index uint32) *api.Outcome {
	return &api.Outcome{Kind: kind, Seq: seq, AtomicBatches: atomicBatches, Index: index}
}

func TestAnswers(t *testing.T) {
	for name, test := range map[string]struct {
		answer  *api.PublishResponse
		want    string // what the atomic batches learn, or what the answer is instead
		nothing bool
	}{
		"all stored": {&api.PublishResponse{Outcomes: []*api.Outcome{run(api.Outcome_STORED, 10, 3, 0)}},
			"{Seq:10 Duplicate:false}, {Seq:11 Duplicate:false}, {Seq:13 Duplicate:false}", false},
		"mixed": {&api.PublishResponse{Outcomes: []*api.Outcome{
			run(api.Outcome_DUPLICATE, 4, 2, 0), run(api.Outcome_CONDITION_FAILED, 9, 1, 1)}},
			"{Seq:4 Duplicate:true}, {Seq:5 Duplicate:true}, condition failed: message 1 of the atomic batch: " +
				"its topic's last seq is 9", false},
		"forgotten": {&api.PublishResponse{Outcomes: []*api.Outcome{run(api.Outcome_OUTCOME_FORGOTTEN, 0, 3, 0)}},
			strings.Repeat(", "+ErrForgotten.Error(), 3)[2:], false},
		"gap": {&api.PublishResponse{
			Outcomes: []*api.Outcome{run(api.Outcome_NUMBER_GAP, 3, 3, 0)},
		}, "the producer's next number is 3", true},
		"unknown": {&api.PublishResponse{
			Outcomes: []*api.Outcome{run(api.Outcome_PRODUCER_UNKNOWN, 0, 3, 0)},
		}, "the cluster doesn't know the producer", true},
		"too few": {&api.PublishResponse{
			Outcomes: []*api.Outcome{run(api.Outcome_STORED, 10, 2, 0)},
		}, "outcomes for 2 atomic batches, want 3", false},
		"too many": {&api.PublishResponse{
			Outcomes: []*api.Outcome{run(api.Outcome_STORED, 10, 2, 0), run(api.Outcome_STORED, 10, 1<<31, 0)},
		}, "atomic batches, want 3", false},
		"empty":   {&api.PublishResponse{}, "outcomes for 0 atomic batches", false},
		"no kind": {&api.PublishResponse{Outcomes: []*api.Outcome{run(0, 10, 3, 0)}}, "unknown outcome UNSPECIFIED", false},
		"invalid": {&api.PublishResponse{
			Error: &api.PublishError{Kind: api.PublishError_INVALID, Message: "bad"},
		}, "bad", true},
		"busy": {&api.PublishResponse{
			Error: &api.PublishError{Kind: api.PublishError_UNAVAILABLE, Message: "busy"},
		}, "busy", true},
		"lost": {&api.PublishResponse{
			Error: &api.PublishError{Kind: api.PublishError_UNKNOWN, Message: "lost"},
		}, "lost", false},
		"new kind": {&api.PublishResponse{Error: &api.PublishError{Kind: 77, Message: "?"}}, "?", false},
	} {
		var lines []string
		b := of(&lines, 1, 2, 1)
		err := b.decided(test.answer)
		if err == nil {
			b.resolve(test.answer)
		} else {
			lines = append(lines, err.Error())
		}
		if got := strings.Join(lines, ", "); !strings.Contains(got, test.want) || got == "" {
			t.Errorf("%s: %s", name, got)
		}
		if err != nil && err.nothing != test.nothing {
			t.Errorf("%s: stores nothing: %v", name, !test.nothing)
		}
	}
}

func TestFail(t *testing.T) {
	var lines []string
	of(&lines, 2, 1).fail(errors.New("why"))
	if fmt.Sprint(lines) != "[why why]" {
		t.Fatal(lines)
	}
}

// TestSplit checks that splitting and renumbering a batch preserves its atomic batches, messages and conditions.
func TestSplit(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		build := func(first uint64, producer ProducerID, atomicBatches [][]message.Entry) *batch {
			b, builder := &batch{first: first}, new(message.Builder)
			for _, entries := range atomicBatches {
				builder.Add(b.next(), entries...)
				b.atomicBatches = append(b.atomicBatches, atomicBatch{messages: len(entries)})
			}
			b.encode(builder, producer, 0)
			return b
		}
		var atomicBatches [][]message.Entry
		for range rapid.IntRange(1, 8).Draw(t, "atomic batches") {
			var entries []message.Entry
			for range rapid.IntRange(1, 4).Draw(t, "messages") {
				entries = append(entries, drawEntry(t))
			}
			atomicBatches = append(atomicBatches, entries)
		}
		whole := build(rapid.Uint64Range(1, 1<<40).Draw(t, "first"), ProducerID{1}, atomicBatches)
		first := rapid.Uint64Range(1, 1<<40).Draw(t, "new first")
		parts := rapid.IntRange(1, 9).Draw(t, "parts")
		got, from := whole.split(parts, first, ProducerID{2}, 0), 0
		for _, part := range got {
			want := build(first+uint64(from), ProducerID{2}, atomicBatches[from:from+len(part.atomicBatches)])
			if from += len(part.atomicBatches); part.first != want.first {
				t.Fatalf("%+v", part)
			}
			if string(part.frame.BatchBytes()) != string(want.frame.BatchBytes()) {
				t.Fatalf("%x\nwant %x", part.frame.BatchBytes(), want.frame.BatchBytes())
			}
			if _, err := message.ParseBatch(part.frame.BatchBytes()); err != nil {
				t.Fatal(err)
			}
		}
		if from != len(atomicBatches) || len(got) != min(parts, len(atomicBatches)) {
			t.Fatalf("got %d parts with %d atomic batches", len(got), from)
		}
	})
}

func drawEntry(t *rapid.T) message.Entry {
	e := message.Entry{Topic: rapid.SampledFrom([]string{"a", "a/b", "c"}).Draw(t, "topic")}
	e.Draft.Payload = rapid.SliceOfN(rapid.Byte(), 0, 50).Draw(t, "payload")
	for range rapid.IntRange(0, 2).Draw(t, "headers") {
		e.Draft.Headers = append(e.Draft.Headers, message.Header{
			Key: "k", Value: rapid.SliceOfN(rapid.Byte(), 0, 9).Draw(t, "value"),
		})
	}
	if rapid.Bool().Draw(t, "condition") {
		seq := rapid.Uint64Max(9).Draw(t, "expected")
		e.Expected = &seq
	}
	if rapid.Bool().Draw(t, "filters") {
		e.Unchanged = &message.Unchanged{Filters: []string{"x", e.Topic}, Since: rapid.Uint64Max(9).Draw(t, "since")}
	}
	return e
}
