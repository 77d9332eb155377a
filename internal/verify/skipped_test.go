package verify

import (
	"math"
	"slices"
	"testing"

	"chorale/internal/message"

	"pgregory.net/rapid"
)

// TestSkipped: a search is accepted however its messages are split into records and links. If a message is in neither,
// the next one of its topic reveals that.
func TestSkipped(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		picks := rapid.SliceOfN(rapid.IntRange(0, 2), 2, 30).Draw(t, "topics")
		all, names := stream(len(picks), 3, func(i int) int { return picks[i] })
		lost := rapid.IntRange(-len(all), len(all)-1).Draw(t, "lost")
		v := New(filters(t, "**"), 0, math.MaxUint64)
		v.searches = rapid.IntRange(0, 9).Draw(t, "searches") > 0
		wrong := lost >= 0 && slices.Contains(picks[lost+1:], picks[lost])
		var bad *Finding
		for chunk := range slices.Chunk(all, rapid.IntRange(1, len(all)).Draw(t, "frame")) {
			var records []message.Record
			var links []byte
			var last uint64
			for _, r := range chunk {
				switch {
				case int(r.Seq()) == lost+1:
				case rapid.Bool().Draw(t, "matches"):
					records = append(records, r)
				default:
					links, last = message.AppendLink(links, last, r.Link()), r.Seq()
					wrong = wrong || !v.searches
				}
			}
			f := frame(chunk[len(chunk)-1].Seq(), uint64(len(all)), names, records...)
			f.Skipped = links
			var count int
			if _, count, bad = v.Accept(f); bad != nil {
				break
			} else if count != len(records) {
				t.Fatalf("%d of %d messages are delivered", count, len(records))
			}
		}
		if (bad != nil) != wrong {
			t.Fatalf("got the finding %+v, want one: %t", bad, wrong)
		}
	})
}

func FuzzSkipped(f *testing.F) {
	f.Add([]byte{1, 0, 1, 2, 0, 1})
	f.Add([]byte{2, 0, 1})
	all, names := stream(3, 1, func(int) int { return 0 })
	f.Fuzz(func(t *testing.T, links []byte) {
		v := New(filters(t, "**"), 0, math.MaxUint64)
		v.searches = true
		in := frame(3, 3, names, all[1])
		in.Skipped = links
		first, _, _ := message.SplitLink(links, 0)
		if _, _, bad := v.Accept(in); bad == nil && first != all[0].Link() {
			t.Fatalf("seq 2 was accepted after %+v", first)
		}
	})
}
