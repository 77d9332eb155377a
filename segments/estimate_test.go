package segments

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/must"
)

// TestEstimateForSmallTopics starts inside a file whose topics have only a few messages each. Most topics then
// contribute less than one message to an even spread, and the estimate must not round those away.
func TestEstimateForSmallTopics(t *testing.T) {
	const messages = 3000
	for _, topics := range []int{3000, 1000, 100} {
		s := newStream(t, disk.NewMem(1).Mount())
		rng := rand.New(rand.NewPCG(1, 1))
		s.log.SetTarget(1)
		s.entry(messages, func() (string, int) { return fmt.Sprintf("t%d/%d", rng.IntN(2), rng.IntN(topics/2)), 10 })
		must.OK(t, s.log.Cut())
		s.build(t)

		f := filters(t, "t1/**")
		for _, after := range []uint64{600, 1500, 2700} {
			var estimate int
			for _, p := range s.explain(t, f, after, messages) {
				estimate += int(p.Messages.Estimate)
			}
			if truth := len(s.want(f, after)); estimate < truth*85/100 || estimate > truth*115/100 {
				t.Errorf("%d topics, after seq %d: %d messages, estimated as %d", topics, after, truth, estimate)
			}
		}
	}
}
