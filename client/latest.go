package client

import (
	"cmp"
	"context"

	"chorale/api"
	"chorale/internal/topic"
)

// Latest begins with the current state: the last message of each matching topic, in the order of the stream. All later
// messages follow without a gap.
//
// The state is a snapshot as of one seq. It reflects everything that was acknowledged before the
// call to Subscribe. After a failover or a Resume, the subscription continues with the same snapshot. If a topic's last
// message has expired, the topic is left out, and OnExpired isn't called.
//
// To know when you have the whole state, set OnLive, or set Until to AtTip. If retention deletes messages during the
// read, you may get some messages that are newer than the snapshot first. For an earlier state, see Until.
func Latest() Start {
	return Start{request: &api.SubscribeRequest{Start: &api.SubscribeRequest_FromLatest{FromLatest: true}}}
}

// GetOptions say which message Get returns.
type GetOptions struct {
	// At, if set, asks for the topic's last message at or before this moment. The error is ErrNoMessage if the topic had
	// none or was deleted, and a *GapError if that message has expired or was replaced. For many topics, subscribe with
	// Latest and SubscribeOptions.Until.
	At Moment
	// AllowStale also accepts an answer from a node that can't reach the leader. The topic may then have a newer message,
	// even after ErrNoMessage. OnStale, if set, is called before Get returns a message from such a node.
	AllowStale bool
	OnStale    func()
}

// Get returns the last message of a topic. It sees everything that was acknowledged before the call. The errors are
// ErrNoMessage, ErrInvalid, ErrOutOfRange, ErrDenied, ErrUnavailable, ErrClosed, or the context's error.
func (c *Client) Get(ctx context.Context, name string, o GetOptions) (Delivery, error) {
	if err := topic.Validate(name); err != nil {
		return Delivery{}, invalid{err}
	}

	m, stale, err := c.get(ctx, name, o)
	if stale && o.OnStale != nil {
		o.OnStale()
	}
	return m, err
}

func (c *Client) get(ctx context.Context, name string, o GetOptions) (_ Delivery, stale bool, err error) {
	if o.At.at == nil {
		p, err := c.loadPage(ctx, &api.TopicLoad{Topic: name, OnlyLast: true, AllowStale: o.AllowStale}, true)
		if err != nil {
			return Delivery{}, false, err
		}
		return p.Messages[0], p.Stale, nil
	}

	m, err := api.NewMessagesClient(c.Conn()).Get(ctx, &api.GetRequest{Topic: name, At: o.At.at, AllowStale: o.AllowStale})
	if err != nil {
		return Delivery{}, false, err
	}
	return deliveryOf(m), m.Stale, nil
}

// deliveryOf converts a message of the Messages service.
// That service has two fields for each payload, key and value: one for text and one for other bytes. It sets only one.
func deliveryOf(m *api.Delivery) Delivery {
	d := Delivery{Seq: m.Seq, Prev: m.Prev, Time: m.Time.AsTime().Local(), Topic: m.Topic, Payload: m.Payload}
	d.Payload = append(d.Payload, m.Text...)
	for _, h := range m.Headers {
		d.Headers = append(d.Headers, Header{Key: cmp.Or(h.Key, string(h.BinaryKey)), Value: append(h.Value, h.Text...)})
	}
	return d
}
