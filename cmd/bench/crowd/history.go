package crowd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"sync"
	"sync/atomic"

	"chorale/client"
	"chorale/cmd/bench/load"
)

// This file publishes the old messages that the crowd recovers. That can take much longer than the drill, so later
// drills reuse them.

// The limits of a payload's size. The smallest one has room for the message's number.
const MinSize, MaxSize = 16, 64 << 10

// textBytes is much larger than a block of a data file, so that compression finds few repeated payloads.
const textBytes = 1 << 20

var text = sync.OnceValue(func() []byte { return load.Filler(textBytes + MaxSize) })

// appendPayload appends the payload of message number n. It follows from n, so clients can check it without a copy.
func appendPayload(buf []byte, n, size int) []byte {
	const stride = 648_055 // odd, so all offsets are used before one repeats

	end := len(buf) + size
	buf = append(strconv.AppendInt(buf, int64(n), 10), ' ')
	return append(buf, text()[n*stride%textBytes:][:end-len(buf)]...)
}

// History is a generated history, whose messages go to its topics in turn.
type History struct {
	Prefix                 string
	Messages, Topics, Size int
	// Nested arranges the topics in three levels of ten subtrees each, so that Subtrees can divide them.
	Nested bool

	// ID is a level of the topics that tells histories apart. Find and Publish set it.
	ID string
}

// marker returns the topic that has the ID of the newest complete history with these dimensions.
func (h *History) marker() string {
	marker := fmt.Sprintf("%s/complete/%d-%d-%d", h.Prefix, h.Messages, h.Topics, h.Size)
	if h.Nested {
		marker += "-nested"
	}
	return marker
}

func (h *History) topic(i int) string {
	subtrees := 1
	if h.Nested {
		subtrees = 1000
	}
	return fmt.Sprintf("%s/%06d", h.subtreeRoot(i, subtrees), i)
}

// subtreeRoot returns the root of the subtree that has topic i, at the level with so many subtrees. The levels are the
// digits of i from the right: topic 4321 is in 1, in 1/2 and in 1/2/3. So the messages also go to the subtrees in turn.
func (h *History) subtreeRoot(i, subtrees int) string {
	root := h.Prefix + "/history/" + h.ID
	for unit := 1; unit < subtrees; unit *= 10 {
		root += "/" + strconv.Itoa(i/unit%10)
	}
	return root
}

func (h *History) allTopics() []string {
	topics := make([]string, h.Topics)
	for i := range topics {
		topics[i] = h.topic(i)
	}
	return topics
}

// Find reports whether an earlier drill has left this history in the cluster.
func (h *History) Find(ctx context.Context, c *client.Client) (bool, error) {
	marker, err := c.Get(ctx, h.marker(), client.GetOptions{})
	if errors.Is(err, client.ErrNoMessage) || errors.Is(err, client.ErrExpired) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	h.ID = string(marker.Payload)

	// Retention deletes the oldest messages first, so the marker can outlive the start of its history.
	sub, err := c.Subscribe(ctx, client.SubscribeOptions{Filters: []string{h.topic(0)}, Until: client.AtTip()})
	var first client.Delivery
	if err == nil {
		defer sub.Close()
		first, err = sub.Next(ctx)
	}
	if errors.Is(err, io.EOF) || errors.Is(err, client.ErrExpired) {
		return false, nil
	}
	// Topic 0 has the history's first message. If its oldest message has no predecessor, nothing has expired.
	return err == nil && first.Prev == 0, err
}

// FirstTopicSeqs returns the seqs of the messages in the first topic. They can't be computed, because other clients may
// have published at the same time.
func (h *History) FirstTopicSeqs(ctx context.Context, c *client.Client) (seqs []uint64, err error) {
	sub, err := c.Subscribe(ctx, client.SubscribeOptions{Filters: []string{h.topic(0)}, Until: client.AtTip()})
	if err != nil {
		return nil, err
	}
	defer sub.Close()

	for d, err := range sub.Messages(ctx) {
		if err != nil {
			return nil, err
		}
		seqs = append(seqs, d.Seq)
	}
	if want := share(h.Messages, h.Topics, 0); len(seqs) != want {
		return nil, fmt.Errorf("%s has %d messages, want %d", h.topic(0), len(seqs), want)
	}
	return seqs, nil
}

// Publish writes the history to new topics. It calls progress with the number of messages since the last call.
func (h *History) Publish(ctx context.Context, c *client.Client, progress func(messages int)) error {
	h.ID = randomID()
	if _, err := publishInTurn(ctx, c, h.allTopics(), h.Messages, h.Size, progress); err != nil {
		return err
	}

	// The marker comes last, so that no drill reuses an incomplete history.
	publisher, err := c.Publisher(client.PublisherOptions{})
	if err != nil {
		return err
	}
	defer publisher.Close(ctx)
	_, err = publisher.Publish(ctx, client.Message{Topic: h.marker(), Payload: []byte(h.ID)}).Wait(ctx)
	return err
}

// publishInTurn publishes numbered messages to the topics in turn, and returns the last seq.
func publishInTurn(
	ctx context.Context, c *client.Client, topics []string, messages, size int, progress func(messages int),
) (uint64, error) {
	const progressEvery = 1024

	publisher, err := c.Publisher(client.PublisherOptions{})
	if err != nil {
		return 0, err
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	defer publisher.Close(ctx)

	var last atomic.Uint64
	answered := func(ack client.Ack, err error) {
		if err != nil {
			fail(err)
		}
		last.Store(ack.Seq)
	}

	var payload []byte
	for n := range messages {
		payload = appendPayload(payload[:0], n, size)
		err := publisher.PublishFunc(ctx, client.Message{Topic: topics[n%len(topics)], Payload: payload}, answered)
		if err != nil || ctx.Err() != nil {
			return 0, cmp.Or(context.Cause(ctx), err)
		}
		if (n+1)%progressEvery == 0 {
			progress(progressEvery)
		}
	}
	if err := publisher.Flush(ctx); err != nil || ctx.Err() != nil {
		return 0, cmp.Or(context.Cause(ctx), err)
	}
	return last.Load(), nil
}

// Parts gives one topic to each client. The clients are spread evenly, and share topics if there are too few.
func (h *History) Parts(clients int) []Part {
	parts := make([]Part, clients)
	for i := range parts {
		index := i * h.Topics / clients
		topic := h.topic(index)
		parts[i] = Part{
			Filter:   topic,
			Messages: share(h.Messages, h.Topics, index),
			Message: func(n int, buf []byte) (string, []byte) {
				return topic, appendPayload(buf, index+n*h.Topics, h.Size)
			},
		}
	}
	return parts
}

// Whole returns the part that has all messages of the history. Several clients can share it.
func (h *History) Whole() Part { return h.Subtrees(1)[0] }

// Subtrees divides the history into equal parts. Their count must be 1, or for a nested history also 10, 100 or 1,000.
// The number of topics must be a multiple of it.
func (h *History) Subtrees(count int) []Part {
	topics := h.allTopics()
	parts := make([]Part, count)
	for i := range parts {
		parts[i] = Part{
			Filter:   h.subtreeRoot(i, count) + "/**",
			Messages: share(h.Messages, count, i),
			Message: func(n int, buf []byte) (string, []byte) {
				number := i + n*count
				return topics[number%len(topics)], appendPayload(buf, number, h.Size)
			},
		}
	}
	return parts
}

// share returns how many messages the topic with this index gets, if the messages go to the topics in turn.
func share(messages, topics, index int) int { return (messages + topics - 1 - index) / topics }
