package delivery

import (
	"fmt"
	"math"
	"slices"
	"testing"

	"chorale/api"
	"chorale/internal/topic"
	"chorale/internal/verify"
)

// TestBatchBytesLimits checks the numbers that client.SubscribeOptions documents.
func TestBatchBytesLimits(t *testing.T) {
	for asked, want := range map[uint32]int{0: 256 << 10, 4<<10 - 1: 4 << 10, 5000: 5000, 4<<20 + 1: 4 << 20} {
		if got := batchBytes(asked); got != want {
			t.Errorf("asked for %d: got %d, want %d", asked, got, want)
		}
	}
}

func TestCrowdedBatchBytes(t *testing.T) {
	for recovering, want := range map[int64]int{
		0: 256 << 10, 64: 256 << 10, 65: 128 << 10, 1000: 16 << 10, 1 << 40: 16 << 10,
	} {
		if got := crowdedBatchBytes(defaultBatchBytes, recovering); got != want ||
			crowdedBatchBytes(5000, recovering) != 5000 {
			t.Errorf("%d recoveries: got %d, want %d", recovering, got, want)
		}
	}
}

// TestIdleInterval checks that only a crowded node stretches the interval, and only as far as the client allows.
func TestIdleInterval(t *testing.T) {
	for _, c := range []struct {
		subscriptions int64
		maxMillis     uint64
		seconds       float64
	}{
		{10, 10_000, 1}, {3000, 10_000, 3}, {20_000, 3500, 3.5}, {20_000, 0, 1}, {20_000, 500, 1}, {20_000, 1<<64 - 1, 20},
	} {
		if got := idleInterval(c.subscriptions, c.maxMillis); got.Seconds() != c.seconds {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}

// If the gaps of a frame need several responses, only the last one moves the position.
func TestManyGaps(t *testing.T) {
	const n = gapsPerResponse + 1
	f := &api.Frame{ScannedSeq: n, TipSeq: n, DeletedAsOf: n, TrimPoints: []*api.TrimPoint{{Filter: "**", Seq: n + 1}}}
	for id := range uint32(n) {
		f.Topics = append(f.Topics, &api.TopicName{Id: id, Name: fmt.Sprint(id)})
		f.Deleted = append(f.Deleted, &api.DeletedTopic{TopicId: id, LastSeq: uint64(id + 1)})
	}
	all, _ := topic.ParseFilters("**")
	var got string
	r := reader{verifier: verify.New(all, 0, math.MaxUint64), send: func(r *Response) error {
		got += fmt.Sprintln(len(r.Trimmed), len(r.Expired), r.ScannedSeq)
		return nil
	}}
	if err := r.accept(t.Context(), f); err != nil || got != "1 500 0\n0 1 501\n" {
		t.Error(got, err)
	}
}

func TestResumeIgnoresSpansAfterThePosition(t *testing.T) {
	span := func(after, last uint64) verify.Span {
		return verify.Span{Filter: "a/**", After: after, Last: last, Until: 99}
	}
	forged := verify.Position{
		Cluster: "c", Seq: 10, Filters: []string{"a/**"}, Spans: []verify.Span{span(1, 5), span(5, 20), span(10, 20)},
	}

	var r reader
	err := r.resume(&api.SubscribeRequest{}, forged.String())
	if want := []verify.Span{span(1, 5), span(5, 10)}; err != nil || !slices.Equal(r.position.Spans, want) {
		t.Errorf("got %v and %v, want %v", r.position.Spans, err, want)
	}
}
