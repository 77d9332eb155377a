package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"

	"chorale/client"
	"chorale/cmd/internal/messagefile"
	"chorale/internal/topic"

	"github.com/spf13/cobra"
)

// An import leaves marks for later runs. A mark is a number that it uses of another producer, a marker, without storing
// a message. There are two markers:
//
//   - One depends on the whole file. It has a mark if the cluster has refused a message. That message has used up its
//     number, so the next run would skip it and report success.
//   - One depends only on the first message. It has an odd number of marks while only a part of the file is stored.
//     An edited file has another hash, so its import would store that part again. If many lines before the first
//     message are skipped, the last message takes its place.

// addedMessages is how many messages an edit can add before the first one of the old file, and still be recognized.
const addedMessages = 10

// marker is a producer for marks.
type marker struct {
	id    client.ProducerID
	topic string // one that the caller may publish to
}

// markerOfRefusals returns the producer of the marker that depends on the whole file.
func markerOfRefusals(file client.ProducerID) client.ProducerID {
	sum := sha256.Sum256(file[:])
	return client.ProducerID(sum[:])
}

// markerOfStart returns the marker of the files that begin with an entry.
func (p *importCmd) markerOfStart(e messagefile.Entry) marker {
	sum := sha256.Sum256(fmt.Appendf(nil, "first %q %q %q %q %q", p.name, e.Topic, e.Time, e.Headers, e.Payload))
	return marker{client.ProducerID(sum[:]), topic.Compose(e.Topic)}
}

// probe returns a message with a condition that can't hold. The refusal tells the last seq of the topic.
func probe(name string) client.Message {
	return client.Message{Topic: name, ExpectedLastSeq: new(uint64(1 << 62))}
}

// mark adds a mark.
func (r *importRun) mark(cmd *cobra.Command, c *client.Client, m marker) error {
	ctx := cmd.Context()
	o := client.PublisherOptions{Producer: m.id, GiveUpAfter: r.timeout, OnWait: r.onWait(cmd)}
	pub, err := newPublisher(cmd, c, o)
	if err != nil {
		return err
	}
	defer pub.Close(ctx)

	_, err = pub.Publish(ctx, probe(m.topic)).Wait(ctx)
	if errors.As(err, new(*client.ConditionError)) {
		return nil
	}
	return fmt.Errorf("couldn't record for later runs whether the import is complete: %w", err)
}

// markIncomplete records whether only a part of the file is stored.
func (r *importRun) markIncomplete(cmd *cobra.Command, c *client.Client, plan importPlan, incomplete bool) error {
	if len(plan.starts) == 0 {
		return nil
	}

	marked, err := anyIncomplete(cmd.Context(), c, plan.starts[:1])
	if err != nil || marked == incomplete {
		return err
	}
	return r.mark(cmd, c, plan.starts[0])
}

// anyIncomplete reports whether one of the markers belongs to a file of which only a part is stored.
func anyIncomplete(ctx context.Context, c *client.Client, starts []marker) (bool, error) {
	for _, m := range starts {
		if marks, err := lastNumber(ctx, c, m.id); err != nil || marks%2 == 1 {
			return err == nil, err
		}
	}
	return false, nil
}

var errEdited = errors.New("the file begins or ends like another one, of which only a part is imported, so that " +
	"part would be stored twice. If that import was interrupted, repeat it with the unchanged file. Otherwise import a " +
	"file with only the missing lines, or choose a new --name to store all lines again")
