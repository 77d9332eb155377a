package load

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"chorale/client"
	"chorale/internal/wait"

	"golang.org/x/sync/errgroup"
)

// PublishOptions describe a publishing load.
type PublishOptions struct {
	Publishers int
	// Messages is the total for all publishers. If it is 0, the field For sets how long they publish.
	Messages int
	For      time.Duration
	// Rate is the combined rate of all publishers, in messages per second. 0 means as fast as possible.
	Rate int
	// Sync makes each publisher wait for an acknowledgement before it sends the next message.
	Sync bool
	// Size is the size of a payload. If it is at least 20 bytes, the payload starts with the time
	// of the publish, which Subscribe needs to measure latencies.
	Size int
	// Topics is the number of topics. Topic names the subtree that contains them.
	Topics int
	Topic  string
	// Progress is called regularly with the number of messages that were sent since the last call.
	Progress func(messages int)
}

// subtrees is the number of subtrees that the topics are spread over.
const subtrees = 100

// fillerBytes is the size of the text that payloads are cut from. It is much larger than a block of a data file, so
// compression finds few repeated payloads.
const fillerBytes = 1 << 20

// progressEvery is the number of messages between two calls of Progress.
const progressEvery = 1024

// closeTimeout limits the wait for the last acknowledgements.
const closeTimeout = 10 * time.Second

// Publish publishes messages and waits for all acknowledgements. If ctx ends, it reports what was published until
// then. With a fixed rate, latency is measured from each message's scheduled send time.
func Publish(ctx context.Context, c *client.Client, o PublishOptions) (*Report, error) {
	topics := make([]string, o.Topics)
	for i := range topics {
		topics[i] = fmt.Sprintf("%s/%02d/%06d", o.Topic, i%subtrees, i)
	}
	text := Filler(fillerBytes + o.Size)

	tallies := make([]*tally, o.Publishers)
	g, ctx := errgroup.WithContext(ctx)
	begun := time.Now()
	for i := range tallies {
		tallies[i] = newTally()
		p := publisher{
			PublishOptions: o,
			tally:          tallies[i],
			topics:         topics,
			next:           i,
			text:           text,
			payload:        make([]byte, o.Size),
			begun:          begun,
			share:          (o.Messages + o.Publishers - 1 - i) / o.Publishers,
		}
		if o.Rate > 0 {
			p.interval = time.Duration(float64(time.Second) * float64(o.Publishers) / float64(o.Rate))
		}
		g.Go(func() error { return p.run(ctx, c) })
	}

	err := g.Wait()
	return newReport(tallies, time.Since(begun), "from publish to acknowledgement"), err
}

type publisher struct {
	PublishOptions
	*tally
	topics   []string
	next     int    // index of the next topic
	text     []byte // payloads are copied from random offsets in text
	payload  []byte
	begun    time.Time
	share    int           // this publisher's share of PublishOptions.Messages
	interval time.Duration // time between two messages; 0 means no pause
}

func (p *publisher) run(ctx context.Context, c *client.Client) (err error) {
	out, err := c.Publisher(client.PublisherOptions{})
	if err != nil {
		return err
	}

	var refused error // accessed only by callbacks until out is closed
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
		defer cancel()
		err = errors.Join(err, out.Close(ctx), refused)
	}()

	for n := 0; p.more(n) && ctx.Err() == nil; n++ {
		// At a fixed rate, latency counts from the schedule. So a stall also counts for the messages that it delays.
		due := time.Now()
		if p.interval > 0 {
			due = p.begun.Add(time.Duration(n) * p.interval)
			if sleepUntil(ctx, due) != nil {
				return nil
			}
		}

		copy(p.payload, p.text[rand.IntN(fillerBytes):])
		stamp(p.payload, due)
		m := client.Message{Topic: p.topics[p.next%len(p.topics)], Payload: p.payload}
		p.next += p.Publishers

		answered := func(_ client.Ack, err error) {
			if err == nil {
				p.messages++
				p.bytes += int64(p.Size)
				p.latency.Add(time.Since(due))
			} else if refused == nil {
				refused = err
			}
		}

		if p.Sync {
			if ack, err := out.Publish(ctx, m).Wait(ctx); ctx.Err() == nil {
				answered(ack, err)
			}
		} else if err := out.PublishFunc(ctx, m, answered); err != nil && ctx.Err() == nil {
			return err
		}

		if n%progressEvery == progressEvery-1 {
			p.Progress(progressEvery)
		}
	}
	return nil
}

// more reports whether the publisher should continue after n messages.
func (p *publisher) more(n int) bool {
	if p.Messages > 0 {
		return n < p.share
	}
	return time.Since(p.begun) < p.For
}

// sleepUntil sleeps until the given time. It returns an error if ctx ends first.
func sleepUntil(ctx context.Context, at time.Time) error {
	if d := time.Until(at); d > 0 && wait.Sleep(ctx, d) {
		return nil
	}
	return ctx.Err()
}
