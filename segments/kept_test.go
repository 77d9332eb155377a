package segments

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/must"
)

// TestKeptShare compares the estimate with the size that a rewrite then has. The topics are quiet, so most blocks have
// both kept and removed messages, and the estimate rests on its samples.
func TestKeptShare(t *testing.T) {
	const records = 2000
	newest := map[string]uint64{} // the same for each case
	for name, trimPoint := range map[string]func(topic string) uint64{
		"nothing expires":    func(string) uint64 { return 0 },
		"the older messages": func(string) uint64 { return records * 5 / 8 },
		"all but the newest": func(topic string) uint64 { return newest[topic] },
		"half of the topics": func(topic string) uint64 {
			if strings.HasSuffix(topic, "/0") {
				return records + 1
			}
			return 0
		},
	} {
		rng, seq := rand.New(rand.NewPCG(1, 1)), uint64(0)
		s := incompressibleSegments(t, disk.NewMem(1).Mount(), 2, records/2, func() string {
			topic := fmt.Sprintf("bank/%d/%d", rng.IntN(200), rng.IntN(2))
			seq++
			newest[topic] = seq
			return topic
		})
		input := s.compact(t, 0, 2, nil).Add[0]
		byName := func(_ uint32, topic string) uint64 { return trimPoint(topic) }

		estimate := must.Get(s.log.KeptShare(input, byName))
		output := must.Get(s.log.Merge(MergeOptions{Inputs: []FileMeta{input}, TrimPoint: byName, Pace: anyPace}))
		if kept := float64(output[0].Bytes) / float64(input.Bytes); math.Abs(estimate-kept) > 0.05 {
			t.Errorf("%s: the estimate is %.2f, but the rewrite has kept %.2f", name, estimate, kept)
		}
	}
}
