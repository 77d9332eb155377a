package traffic

import (
	"context"
	"fmt"
	"slices"
	"time"

	"chorale/client"
)

// CrowdShapes lists the kinds of crowds. In the first, each reader has one topic of the usual traffic. The others are
// in busyShapes.
var CrowdShapes = []string{"restart", "catch-up", "fan-out", "shared"}

// busyShape describes a crowd with its own publisher, whose topics are all in one topic partition.
type busyShape struct {
	rate             int // messages per second
	topics, subtrees int // the topics are divided equally among the subtrees
	read             int // the readers are spread over this many of the subtrees
}

// busyShapes has the shapes of `chorale bench crowd`, with fewer messages: the history keeps every delivery in memory.
var busyShapes = map[string]busyShape{
	"catch-up": {rate: 500, topics: 1000, subtrees: 100, read: 100},
	"fan-out":  {rate: 20, topics: 3, subtrees: 1, read: 1},
	"shared":   {rate: 100, topics: 2000, subtrees: 5, read: 1},
}

const (
	// missedSeconds is how far behind the readers of a busy crowd start.
	missedSeconds = 2
	// The publisher of a busy crowd stops after busyFor, or after longBusyFor in a long run. That limits the history,
	// however long the fault lasts.
	busyFor, longBusyFor = 20 * time.Second, 2 * time.Second
)

// busySubtree returns the name of a subtree, below the root.
func busySubtree(shape string, i int) string { return fmt.Sprintf("crowd/%s/s%d", shape, i) }

// startPublisher creates the topics of a busy shape, and publishes what the readers have missed. It returns the seq
// after which they start. ctx limits these steps. The publisher then goes on until running ends.
func (c *Crowd) startPublisher(ctx, running context.Context, name string) (after uint64, err error) {
	t, shape := c.traffic, busyShapes[name]
	p, err := t.rec.NewPublisher(t.newID(), 0, t.known()...)
	if err != nil {
		return 0, err
	}
	for i := range shape.topics {
		p.topics = append(p.topics, fmt.Sprintf("%s/%s/t%d", t.rec.root, busySubtree(name, i%shape.subtrees), i))
	}

	p.burst(ctx, shape.topics)
	after = t.rec.Acknowledged()
	p.burst(ctx, missedSeconds*shape.rate)
	if ctx.Err() != nil {
		return 0, p.Close(ctx)
	}

	limit := busyFor
	if t.length > longRun {
		limit = longBusyFor
	}
	c.publisher = p
	t.run(&c.running, func() error {
		sending, stop := context.WithCancel(running) // Publisher.send would take an exceeded deadline for a finding
		defer stop()
		defer time.AfterFunc(limit, stop).Stop()
		return p.run(sending, sending, float64(shape.rate))
	})
	return after, nil
}

// burst publishes n messages at once, and waits for the answers until ctx ends.
func (p *Publisher) burst(ctx context.Context, n int) {
	const batchSize = 50

	messages := make([]client.Message, n)
	for i := range messages {
		messages[i] = p.Draw()
	}

	for batch := range slices.Chunk(messages, batchSize) {
		if ctx.Err() == nil {
			p.Publish(ctx, batch...)
		}
	}
	p.producer.flush(ctx)
	if ctx.Err() == nil {
		p.Wait()
	}
}
