package traffic

import (
	"context"
	"fmt"
	"sync"

	"chorale/internal/wait"
)

// Crowd is a set of readers that have started at the same moment. The history has their messages and errors, like those
// of any other reader.
type Crowd struct {
	traffic   *Traffic
	publisher *Publisher // nil unless the shape is busy
	readers   []*Reader
	running   sync.WaitGroup
	cancel    context.CancelFunc
}

// StartCrowd starts readers, each with its own connection to a random node. Each one recovers the recent messages of a
// topic or subtree, and then follows it. shape is one of CrowdShapes. ctx limits only the start: call Stop to end them.
func (t *Traffic) StartCrowd(ctx context.Context, shape string, size int) (_ *Crowd, err error) {
	running, cancel := context.WithCancel(context.Background())
	c := &Crowd{traffic: t, cancel: cancel}

	// The history keeps every delivery in memory, so the readers of a long run recover less.
	var behind uint64 = maxRecovered
	if t.length > longRun {
		behind = longRecovered
	}
	after := t.rec.positionBehind(behind)
	filter := func(i int) string { return fmt.Sprintf("p%d/t%d", 1+i%Publishers, i/Publishers%topicsPerPublisher) }

	if busy, ok := busyShapes[shape]; ok {
		filter = func(i int) string { return busySubtree(shape, i%busy.read) + "/**" }
		if after, err = c.startPublisher(ctx, running, shape); err != nil {
			cancel()
			return nil, err
		}
	}

	gate := make(chan struct{})
	for i := range size {
		// Each reader also gets the probes: the messages that AwaitLive publishes to see which readers are live.
		reader := &Reader{ID: t.newID(), Filters: t.filters(filter(i), probeTopic), from: start{After: &after}}
		c.readers = append(c.readers, reader)
		t.run(&c.running, func() error {
			<-gate
			return t.follow(running, reader)
		})
	}
	close(gate)
	return c, nil
}

// AwaitLive waits until n readers have received a message that was acknowledged after this call. A reader that has
// failed counts too, because its error is a finding already.
func (c *Crowd) AwaitLive(ctx context.Context, n int) error {
	old := c.traffic.rec.Acknowledged()
	if err := c.traffic.Probe(ctx); err != nil {
		return err
	}

	var live int
	enough := func() bool {
		live = 0
		for _, reader := range c.readers {
			if reader.reached.Load() > old {
				live++
			}
		}
		return live >= n
	}
	if !wait.Until(ctx, stallCheck, enough) {
		return fmt.Errorf("only %d of the crowd's %d clients are live: %w", live, len(c.readers), ctx.Err())
	}
	return nil
}

// Stop disconnects all readers, and adds what they have received to the history. It returns an error if ctx ends before
// the crowd's publisher has all its answers.
func (c *Crowd) Stop(ctx context.Context) error {
	c.cancel()
	c.running.Wait()
	if c.publisher == nil {
		return nil
	}
	return c.publisher.Close(ctx)
}
