package mirror

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"chorale/client"
	stored "chorale/client/checkpoint"
	"chorale/internal/message"
	"chorale/internal/topic"
)

// forever is how long a mirror waits for a target that is down.
const forever = 10 * 365 * 24 * time.Hour

// checkpoint is all the state of a mirror. It is the payload of the last message in the mirror's topic. The target
// keeps a copy of that, which retention doesn't delete.
type checkpoint struct {
	// Position says how far the source is copied. It includes the source's ID and the filters.
	Position  client.Position `json:"position"`
	Prefix    string          `json:"prefix,omitzero"`
	LocalOnly bool            `json:"local_only,omitzero"`
	// Targets has each ID that the target has had, from message.OriginID. A restore gives it a new one, but its earlier
	// messages still must not return to it.
	Targets []string `json:"targets"`
}

// isCheckpoint reports whether a message is the checkpoint of any mirror, or its fence.
func isCheckpoint(d client.Delivery) bool {
	marked := slices.ContainsFunc(d.Headers, func(h client.Header) bool {
		return h.Key == message.CheckpointHeader && string(h.Value) == d.Topic
	})
	if !marked {
		return false
	}

	// Otherwise a publisher in a source could forge a checkpoint, with the name that its copy gets from a prefix.
	_, isCopy := d.Origin()
	return !isCopy
}

// decodeCheckpoint reads the result of checkpoints.last.
func decodeCheckpoint(name string, last stored.Last) (c checkpoint, err error) {
	payload := last.Message.Payload
	isFence := isCheckpoint(last.Message) && len(payload) == 0
	switch {
	case last.Seq() == 0:
		return c, fmt.Errorf("%w: the topic %s is empty: the mirror was never created, or the topic was deleted",
			ErrNoCheckpoint, name)
	case last.EndsWithKept(), isFence && last.Kept.Seq > 0:
		payload = last.Kept.Payload
	case isFence, !isCheckpoint(last.Message):
		return c, fmt.Errorf("%w: the topic %s ends with another message, at seq %d", ErrNoCheckpoint, name, last.Seq())
	}

	decoder := json.NewDecoder(bytes.NewReader(payload))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&c); err != nil {
		return c, fmt.Errorf("can't read the checkpoint in %s: %w: if a newer version has written it, use that", name, err)
	}
	return c, nil
}

// checkpoints reads and writes the topic of a mirror in its target.
type checkpoints struct {
	name      string
	target    *client.Client
	publisher *client.Publisher
	onWait    func(client.Wait)
}

func openCheckpoints(target *client.Client, name string, onWait func(client.Wait)) (*checkpoints, error) {
	if err := topic.Validate(name); err != nil {
		return nil, fmt.Errorf("%w: a mirror's name must be a topic, such as mirrors/shop: %w", client.ErrInvalid, err)
	}
	if topic.Reserved(name) {
		return nil, fmt.Errorf("%w: the name %s is reserved: use one such as mirrors/shop", client.ErrInvalid, name)
	}

	publisher, err := target.Publisher(client.PublisherOptions{GiveUpAfter: forever, OnWait: onWait})
	if err != nil {
		return nil, inTarget(err)
	}
	return &checkpoints{name: name, target: target, publisher: publisher, onWait: onWait}, nil
}

func (c *checkpoints) close(ctx context.Context) {
	_ = c.publisher.Close(ctx) // publish has returned each error
}

// last returns the end of the topic. It waits while the target is down.
func (c *checkpoints) last(ctx context.Context) (stored.Last, error) {
	return stored.Read(ctx, c.target, c.name, c.onWait)
}

func (c *checkpoints) message(payload []byte, lastSeq *uint64) client.Message {
	header := client.Header{Key: message.CheckpointHeader, Value: []byte(c.name)}
	return client.Message{Topic: c.name, Headers: []client.Header{header}, Payload: payload, ExpectedLastSeq: lastSeq}
}

// fence fails the condition of the running instance, however often that commits. It publishes an empty message without
// a condition, which therefore doesn't replace the target's copy of the checkpoint. Call it only if there is that copy.
func (c *checkpoints) fence(ctx context.Context) error {
	_, err := c.publisher.Publish(ctx, c.message(nil, nil)).Wait(ctx)
	return err
}

// publish stores copies and a checkpoint atomically, if the topic ends at lastSeq. It returns the checkpoint's seq.
//
// lastSeq is that of the previous checkpoint. So of two instances of a mirror, only one can continue from there, and
// nothing is copied twice.
func (c *checkpoints) publish(
	ctx context.Context, copies []client.Message, next checkpoint, lastSeq uint64,
) (seq uint64, err error) {
	var payload bytes.Buffer
	encoder := json.NewEncoder(&payload)
	encoder.SetEscapeHTML(false) // operators read the position
	if err := encoder.Encode(next); err != nil {
		return 0, err
	}

	// The checkpoint comes last, so it ends the topic even if a copy has the same one.
	atomicBatch := append(copies, c.message(bytes.TrimSpace(payload.Bytes()), &lastSeq))
	ack, err := c.publisher.PublishAtomic(ctx, atomicBatch...).Wait(ctx)
	if err != nil {
		return 0, err
	}
	return ack.Seq + uint64(len(copies)), nil
}
