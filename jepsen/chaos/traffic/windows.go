package traffic

import (
	"context"
	"math/rand/v2"
	"time"

	"chorale/client"
)

// windowDeadline limits a read of a window, so that the next one can try another node.
const windowDeadline = 3 * time.Second

// readWindows reads from the end of its last read until now, again and again, until ctx ends. It records the seqs at
// which each read has begun and ended. Other readers check the messages between two seqs, so any topic will do.
func (t *Traffic) readWindows(ctx context.Context, rng *rand.Rand) error {
	c, err := t.rec.goLibrary.dialer.dial(apiAddresses(t.known()), giveUpAfter)
	if err != nil {
		return err
	}
	defer c.Close()

	for last := time.Now(); think(ctx, rng); {
		now := time.Now()
		if t.readWindow(ctx, c, last.Add(time.Microsecond), now) == nil { // a read that fails promises nothing
			last = now
		}
	}
	return nil
}

func (t *Traffic) readWindow(ctx context.Context, c *client.Client, from, until time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, windowDeadline)
	defer cancel()
	sub, err := c.Subscribe(ctx, client.SubscribeOptions{
		Filters: []string{t.rec.root + "/empty"}, From: client.FromTime(from), Until: client.AtTime(until),
	})
	if err != nil {
		return err
	}
	defer sub.Close()

	after := sub.Position().Seq()
	for _, err := range sub.Messages(ctx) {
		if err != nil {
			return err
		}
	}
	t.rec.Window(from, until, after, sub.Position().Seq())
	return nil
}

// WrongClock must be called before a node gets a clock that is far off; see history.Recorder.WrongClock.
func (t *Traffic) WrongClock() { t.rec.WrongClock() }
