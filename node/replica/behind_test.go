package replica

import (
	"testing"
	"time"

	"chorale/node/status"
)

// TestLagMeter lets the majority store one message per check. The node's lag changes every 20 checks.
func TestLagMeter(t *testing.T) {
	var m lagMeter
	seq := uint64(100)
	for _, phase := range []struct {
		lag    uint64
		behind bool
	}{
		{lagChecks, false}, {lagChecks + 1, true}, {lagChecks - 1, true}, {recoveredChecks, false}, {lagChecks - 1, false},
	} {
		for range 20 {
			seq++
			if got := m.check(seq-phase.lag, seq); got != phase.behind {
				t.Fatalf("with a lag of %d at seq %d, behind is %v", phase.lag, seq, got)
			}
		}
	}

	for range 20 {
		if !m.check(1, 0) {
			t.Fatal("the node counts as ready because the leader is unknown")
		}
	}
}

// TestOnlyAMinorityIsBehind stops one or both followers from applying messages for a while.
func TestOnlyAMinorityIsBehind(t *testing.T) {
	for count, want := range map[int]status.Reason{1: status.Behind, 2: status.None} {
		inBubble(t, 3, nil, func(c *cluster) {
			pass(5 * time.Second)
			leader := c.leader()

			const pause = 2 * lagChecks * checkEvery
			var slow []*testNode
			for _, n := range c.nodes {
				if n != leader && len(slow) < count {
					slow = append(slow, n)
					go n.replica.raft.Pause(func() { pass(pause) })
				}
			}
			expect := func(reason status.Reason) {
				for _, n := range slow {
					if got := n.replica.Readiness(); got.Reason != reason {
						c.t.Errorf("with %d slow nodes: got %+v, want reason %d", count, got, reason)
					}
				}
			}

			pass(time.Second)
			leader.mustPublish("a", "1")
			pass(pause / 4)
			expect(status.None)
			pass(pause / 2)
			expect(want)
			pass(pause / 2)
			expect(status.None)
		})
	}
}
