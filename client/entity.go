package client

import (
	"context"
	"errors"
	"slices"

	"chorale/api"
	"chorale/internal/topic"
)

// Entity is the history of one topic, such as the events of an order.
type Entity struct {
	// Messages are in order, oldest first.
	Messages []Delivery
	// Version is the seq of the topic's last message, or 0 if the topic doesn't exist.
	Version uint64
	// Stale is true if the topic may have newer messages; see LoadOptions.AllowStale.
	Stale bool
}

// LoadOptions say which messages Load returns. The zero value asks for all.
type LoadOptions struct {
	// After, if not 0, is a version that the caller has already, for example in a snapshot. Load returns only the later
	// messages. The error is ErrNoMessage if the topic was deleted since, or never had this version.
	After uint64
	// AllowGaps returns the rest if the oldest messages have expired, instead of a *GapError.
	AllowGaps bool
	// AllowStale also accepts an answer from a node that can't reach the leader.
	AllowStale bool
}

// Load returns the messages of a topic, and its version. It sees everything that was acknowledged before the call.
// A topic that doesn't exist is no error: it has no messages.
//
// Load takes one round trip per MiB, and keeps all messages in memory. For a long topic, use Subscribe. The errors are
// a *GapError, ErrNoMessage, ErrInvalid, ErrDenied, ErrUnavailable, ErrClosed, or the context's error.
func (c *Client) Load(ctx context.Context, name string, o LoadOptions) (Entity, error) {
	if err := topic.Validate(name); err != nil {
		return Entity{}, invalid{err}
	}

	e := Entity{Version: o.After}
	for {
		q := &api.LoadRequest{Topic: name, AfterVersion: e.Version, AllowGaps: o.AllowGaps, AllowStale: o.AllowStale}
		page, err := api.NewMessagesClient(c.Conn()).Load(ctx, q)
		if deletedMeanwhile := errors.Is(err, ErrNoMessage) && e.Version != o.After; deletedMeanwhile {
			e = Entity{Version: o.After}
			continue
		}
		if err != nil {
			return Entity{}, err
		}

		before := page.Version
		if len(page.Messages) > 0 {
			before = page.Messages[0].Prev
		}
		if before != e.Version {
			e.Messages = nil // retention has overtaken the earlier pages
		}
		e.Messages = slices.Grow(e.Messages, len(page.Messages))
		for _, m := range page.Messages {
			m.Topic = name
			e.Messages = append(e.Messages, deliveryOf(m))
		}

		e.Version = page.Version
		e.Stale = page.Stale
		if !page.More {
			return e, nil
		}
	}
}
