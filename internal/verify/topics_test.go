package verify

import (
	"math"
	"slices"
	"testing"

	"chorale/api"
	"chorale/internal/message"

	"pgregory.net/rapid"
)

// limitedNode names topics as a node does.
type limitedNode struct {
	limit int
	names []*api.TopicName
	named map[uint32]bool // nil after a failover
}

func (n *limitedNode) frame(scanned, tip uint64, records ...message.Record) *api.Frame {
	f := frame(scanned, tip, nil, records...)
	if n.named == nil || len(n.named) >= n.limit {
		n.named, f.TopicsReset = map[uint32]bool{}, uint32(n.limit)
	}
	for _, r := range records {
		if !n.named[r.Topic()] {
			n.named[r.Topic()] = true
			f.Topics = append(f.Topics, n.names[r.Topic()])
		}
	}
	return f
}

// A verifier that drops its topics finds the same gaps and missing messages as one that keeps them, while trim points
// rise and nodes change. The streams are so short that it keeps all holes.
func TestDroppingTopicsHidesNothing(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		picks := rapid.SliceOfN(rapid.IntRange(0, 5), 10, 2*minHoles).Draw(t, "topics")
		all, names := stream(len(picks), 6, func(i int) int { return picks[i] })
		tip := uint64(len(all))
		lost := rapid.Uint64Range(0, tip).Draw(t, "lost")
		node := limitedNode{limit: rapid.IntRange(1, 5).Draw(t, "limit"), names: names}
		bounded, full := New(filters(t, "**"), 0, math.MaxUint64), New(filters(t, "**"), 0, math.MaxUint64)

		trimPoint := uint64(1)
		for part := range slices.Chunk(all, rapid.IntRange(1, 3).Draw(t, "frame")) {
			trimPoint = min(trimPoint+rapid.Uint64Max(5).Draw(t, "expiry"), tip)
			arrive := slices.DeleteFunc(slices.Clone(part), func(r message.Record) bool {
				if r.Topic() == 0 {
					return r.Seq() < trimPoint
				}
				return r.Seq() == lost
			})
			if rapid.IntRange(0, 3).Draw(t, "failover") == 3 {
				node.named = nil
			}

			f := node.frame(part[len(part)-1].Seq(), tip, arrive...)
			f.TrimPoints, f.DeletedAsOf = []*api.TrimPoint{{Filter: "t/0", Seq: trimPoint}}, tip
			_, _, got := bounded.Accept(f)
			f.TopicsReset = 0
			_, _, want := full.Accept(f)
			if (got == nil) != (want == nil) {
				t.Fatalf("got the finding %v, want %v", got, want)
			}
			if want != nil {
				return
			}

			same := func(a, b Gap) bool {
				firstLost := slices.IndexFunc(all, func(r message.Record) bool { return r.Topic() == 0 && r.Seq() > b.After })
				return a.At == b.At && a.Last == b.Last && a.After < all[firstLost].Seq()
			}
			if got, want := bounded.Gaps(), full.Gaps(); !slices.EqualFunc(got, want, same) {
				t.Fatalf("got the gaps %v, want %v", got, want)
			}
			if n := bounded.earlier.Len(); n >= node.limit {
				t.Fatalf("%d topics are left after a reset", n)
			}
		}
	})
}

// A node can list an emptied topic in one frame, reset its topics, and reach the topic's last seq later.
func TestEmptiedTopicOutlivesReset(t *testing.T) {
	_, names := stream(0, 1, nil)
	v := New(filters(t, "**"), 0, math.MaxUint64)
	for _, f := range []*api.Frame{
		{
			ScannedSeq: 1, TipSeq: 9, Topics: names,
			Deleted: []*api.DeletedTopic{{LastSeq: 5}}, TrimPoints: []*api.TrimPoint{{Filter: "**", Seq: 6}},
		},
		{ScannedSeq: 9, TipSeq: 9, TopicsReset: 1},
	} {
		f.DeletedAsOf = 9
		if _, _, bad := v.Accept(f); bad != nil {
			t.Fatal(bad)
		}
	}
	if got, want := v.Gaps(), []Gap{{5, Expired{Topic: "t/0", Last: 5}}}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// A faulty node must not be able to make its reader allocate gigabytes with one number.
func TestLimitOfResetAllocatesLittle(t *testing.T) {
	_, names := stream(0, 1, nil)
	v := New(filters(t, "**"), 0, math.MaxUint64)
	for _, limit := range []uint32{1, 1, 1 << 18} {
		if _, _, bad := v.Accept(&api.Frame{ScannedSeq: 1, TipSeq: 1, Topics: names, TopicsReset: limit}); bad != nil {
			t.Fatal(bad)
		}
	}
	if v.Bytes() > 1<<20 {
		t.Errorf("one topic takes %d bytes", v.Bytes())
	}
}

func TestHolesKeepTheLongestAndTheNewest(t *testing.T) {
	h := holes{limit: minHoles}
	for seq := uint64(10); seq <= 10_000; seq += 10 {
		if seq < 500 || seq > 600 {
			h.pass(seq)
		}
	}

	if !h.has(550) || !h.has(9961) || len(h.list) > minHoles {
		t.Errorf("the holes are %v", h.list)
	}
	if h.has(490) || h.has(610) || h.has(9990) {
		t.Errorf("a verified seq is in %v", h.list)
	}
}
