package client

import (
	"testing"
	"time"
)

// TestOnlyRefusalsEndTheWaitForABusyNode covers a starved program, whose last sign of a node is old by the time that
// it looks at it.
func TestOnlyRefusalsEndTheWaitForABusyNode(t *testing.T) {
	c, err := Dial([]string{"node:7070"}, Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.nodes.busyAt = time.Now().Add(-time.Minute)

	for failure, want := range map[error]bool{
		errStalled: false, errBusy: false, errSilent: false, dialError("connection refused"): true,
	} {
		if got := c.connectTimedOut(c.nodes.all()[0].failure(failure), time.Hour); got != want {
			t.Errorf("%v: gives up: %v, want %v", failure, got, want)
		}
	}
}
