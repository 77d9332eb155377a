package main

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"time"

	"chorale/client"
	"chorale/internal/topic"
	"chorale/internal/tsv"
	"chorale/jepsen/procs"
)

// This step of the demo shows that the leader's crash has neither lost nor repeated a message. The input is the sample
// file that the demo has published. Payloads are generated from its lines, so the check generates them again.

// recoverFrom reads a subtree from one node and compares it with the input.
func recoverFrom(ctx context.Context, n *procs.Node, stream []tsv.Line, filter string) error {
	filters, err := topic.ParseFilters(filter)
	if err != nil {
		return err
	}
	want := slices.DeleteFunc(slices.Clone(stream), func(l tsv.Line) bool { return !filters.Match(l.Topic) })

	c, err := dial(n)
	if err != nil {
		return err
	}
	defer c.Close()

	begun := time.Now()
	sub, err := c.Subscribe(ctx, client.SubscribeOptions{Filters: []string{filter}, Until: client.AtTip()})
	if err != nil {
		return err
	}
	defer sub.Close()

	check := comparison{want: want}
	for d, err := range sub.Messages(ctx) {
		if err != nil {
			return err
		}
		if err := check.message(d); err != nil {
			return err
		}
	}
	if err := check.end(); err != nil {
		return err
	}

	step(begun, "%-17s  from %s  %7s messages, no difference", filter, n.Name, count(len(want)))
	reads, err := describeReads(ctx, c, filter)
	if err != nil {
		return err
	}
	fmt.Printf("          %s\n", reads)
	return nil
}

// comparison checks deliveries against the lines of the sample. One publisher has sent the sample to an empty cluster,
// so a message's seq must be the number of its line.
type comparison struct {
	want    []tsv.Line
	next    int
	payload []byte
}

func (c *comparison) message(d client.Delivery) error {
	if c.next == len(c.want) {
		return fmt.Errorf("seq %d (%s) comes after the last expected message", d.Seq, d.Topic)
	}

	line := c.want[c.next]
	c.next++
	c.payload = line.Payload(c.payload[:0], payloadCap)
	if d.Seq != line.Number || d.Topic != line.Topic || !bytes.Equal(d.Payload, c.payload) {
		return fmt.Errorf("got seq %d (%s, %d bytes), want seq %d (%s, %d bytes) or other bytes",
			d.Seq, d.Topic, len(d.Payload), line.Number, line.Topic, len(c.payload))
	}
	return nil
}

func (c *comparison) end() error {
	if c.next < len(c.want) {
		return fmt.Errorf("delivery ended before line %d (%s)", c.want[c.next].Number, c.want[c.next].Topic)
	}
	return nil
}
