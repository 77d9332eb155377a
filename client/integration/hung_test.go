package integration

import (
	"context"
	"strconv"
	"sync"
	"testing"

	"chorale/client"
	"chorale/internal/topic"
	"chorale/internal/wait"
)

// TestHungHandlerHoldsOnlyItsSlot has a handler that ignores its context. The member's other slots must go on, also
// after a second member has joined.
func TestHungHandlerHoldsOnlyItsSlot(t *testing.T) {
	const slots, orders = 8, 200
	s := newShop(t)
	hanging, wake := make(chan struct{}), make(chan struct{})
	hang := sync.OnceFunc(func() { close(hanging) })
	handle := func(ctx context.Context, in client.Input) ([]client.Message, error) {
		if string(in.Payload) == "0" {
			hang()
			wait.For(s.ctx, wake)
		}
		return copyOrder(ctx, in)
	}

	slotOf := func(order int) int { return topic.SlotOf("orders/"+strconv.Itoa(order%10), slots, 2) }
	wantOthers := func(published int) {
		others := 0
		for order := range published {
			if slotOf(order) != slotOf(0) {
				others++
			}
		}
		if got := len(s.read("out", others)); got != others || others == 0 {
			t.Fatalf("got %d outputs, want the %d of the other slots", got, others)
		}
	}

	s.order(0, 1)
	s.start(s.c, billing(slots), handle)
	wait.For(s.ctx, hanging)
	s.order(1, orders/2)
	wantOthers(orders / 2)

	s.start(s.c, billing(slots), handle)
	s.awaitOwners(2)
	s.order(orders/2, orders)
	wantOthers(orders)

	close(wake)
	s.wantCopies(orders)
}
