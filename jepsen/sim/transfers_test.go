package sim

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// TestLeaderFailsDuringTransfer runs the transferDrill with each fault, at each step of each kind of transfer. A short
// run has one step for each fault.
func TestLeaderFailsDuringTransfer(t *testing.T) {
	for _, kind := range transferKinds {
		for i, fault := range senderFaults {
			for step := range int64(lastTransferStep + 1) {
				if testing.Short() && step != int64(len(senderFaults)-1-i) {
					continue
				}
				t.Run(fmt.Sprintf("%s at step %d of %s", fault, step, kind), func(t *testing.T) {
					checkTransferDrill(t, &transferDrill{kind: kind, fault: fault, step: step})
				})
			}
		}
	}
}

// checkTransferDrill repeats a drill that has missed its step, which depends on the order of goroutines. The findings
// of each attempt count.
func checkTransferDrill(t *testing.T, d *transferDrill) {
	reached := false
	for seed := uint64(1); seed <= 3 && !reached; seed++ {
		attempt := transferDrill{kind: d.kind, fault: d.fault, step: d.step}
		leftByRaft(func() {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(Options{Seed: seed})
				reached = attempt.run(c)
				for _, f := range c.findings {
					t.Error(f)
				}
				time.Sleep(2 * hangAfterExit)
			})
		})
	}
	if !reached {
		t.Error("the transfer doesn't reach that step")
	}
}
