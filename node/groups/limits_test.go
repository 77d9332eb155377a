package groups

import (
	"context"
	"fmt"
	"testing"
)

func TestDeadLetterTopicsAreLimited(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		for i := range maxClusterRoots {
			c.must(c.tryRoot(fmt.Sprint("dead/", i), "orders/**"))
		}

		c.wantError("one too many", c.tryRoot("dead/new", "orders/**"), ErrFull)
		c.must(c.tryRoot("dead/0", "payments/**"))

		c.must(c.leader.ForgetRoots(c.t.Context(), c.leader.State(), "dead/0/**"))
		c.must(c.tryRoot("dead/new", "orders/**"))
	})
}

type allDeleted struct{ Deletions }

func (allDeleted) Deleted(string, uint64) bool { return true }

// Full registers refuse a write that grows, and an erasure would then wait until they have room.
func TestForgettingAFailureShrinksTheSlot(t *testing.T) {
	for _, gap := range []bool{false, true} {
		slot := Slot{Position: position(0), Failure: Failure{Seq: 1, Topic: "a", Gap: gap}}
		before := len(slot.write(name).Value)

		slot.forgetDeleted(allDeleted{})
		if after := len(slot.write(name).Value); after >= before {
			t.Errorf("gap %v: the slot has %d bytes, want less than %d", gap, after, before)
		}
	}
}

func TestBehindEndsWithItsContext(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		ctx, cancel := context.WithCancel(c.t.Context())
		cancel()

		_, err := Consumers{}.Behind(ctx, c.state.Registers(), c.state.TrimPoints().Deletions())
		c.wantError("behind", err, context.Canceled)
	})
}
