package client

import (
	"context"
	"fmt"
	"slices"

	"chorale/api"
	"chorale/internal/message"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// This file makes the single reads behind Load and Get. A read shares a request with others if it can (loadqueue.go).
// Otherwise it makes its own call at the same node. Either way, it fails over by itself, like any other call.

// page is the answer to one load. It has more if the topic's later messages need another one.
type page struct {
	Entity
	more bool
}

// loadPage makes one load. If mayShare is false, the load is known to be large.
func (c *Client) loadPage(ctx context.Context, q *api.TopicLoad, mayShare bool) (p page, err error) {
	if _, ownMetadata := metadata.FromOutgoingContext(ctx); ownMetadata {
		mayShare = false
	}

	err = c.try(ctx, func(ctx context.Context, n *node) (err error) {
		if mayShare {
			if p, err = n.loadShared(ctx, q); err != errNeedsOwnCall {
				return err
			}
			mayShare = false // a retry would pay for another attempt, and could put the quota into debt again
		}
		p, err = n.loadInOwnCall(ctx, q)
		return err
	})
	return p, unanswered(err)
}

// loadShared makes a load through the node's loadQueue. The error can be errNeedsOwnCall.
func (n *node) loadShared(ctx context.Context, q *api.TopicLoad) (page, error) {
	// Ask the source for each load, as for a call. Its token can depend on the time and on the context.
	s := n.conn.nodes
	token := s.token
	if s.source != nil {
		var err error
		if token, err = s.source.checked(ctx); err != nil {
			return page{}, err
		}
	}

	result, err := n.loads.load(ctx, token, q)
	switch {
	case err != nil:
		return page{}, err
	case result.NeedsOwnCall:
		return page{}, errNeedsOwnCall
	case result.Error != nil:
		return page{}, result.Error.Err()
	}

	return decodePage(q, result)
}

// decodePage returns the page of a load that has succeeded.
func decodePage(q *api.TopicLoad, r *api.LoadResult) (page, error) {
	messages, err := decodeRecords(q.Topic, r.Records)
	if err == nil && q.OnlyLast && len(messages) != 1 {
		err = fmt.Errorf("got %d messages in place of the last one", len(messages))
	}
	if err != nil {
		return page{}, status.Error(codes.DataLoss, fmt.Sprintf("its response is damaged: %v", err))
	}
	return page{Entity{messages, r.Version, r.Stale, r.Partial}, r.More}, nil
}

// decodeRecords returns messages that share their memory with the records.
func decodeRecords(name string, records []byte) (messages []Delivery, err error) {
	count := 0
	for rest := records; len(rest) > 0; count++ {
		var r message.Record
		if r, rest, err = message.Split(rest); err != nil {
			return nil, err
		}
		if err := r.Check(); err != nil {
			return nil, err
		}
	}

	messages = slices.Grow(messages, count)
	for r := range message.Records(records) {
		messages = append(messages, delivery(r, name, nil))
	}
	return messages, nil
}

// loadInOwnCall makes a load with the method Load or Get.
func (n *node) loadInOwnCall(ctx context.Context, q *api.TopicLoad) (page, error) {
	stub := api.NewMessagesClient(n.conn)
	if q.OnlyLast {
		m, err := stub.Get(ctx, &api.GetRequest{Topic: q.Topic, AllowStale: q.AllowStale})
		if err != nil {
			return page{}, err
		}
		return page{Entity: Entity{Messages: []Delivery{deliveryOf(m)}, Version: m.Seq, Stale: m.Stale}}, nil
	}

	r, err := stub.Load(ctx, &api.LoadRequest{
		Topic: q.Topic, AfterVersion: q.AfterVersion, AllowGaps: q.AllowGaps, AllowStale: q.AllowStale, AsRecords: true,
	})
	if err != nil {
		return page{}, err
	}

	p, err := decodePage(q, &api.LoadResult{
		Records: r.Records, Version: r.Version, More: r.More, Stale: r.Stale, Partial: r.Partial,
	})
	for _, m := range r.Messages { // from a node that doesn't know AsRecords
		m.Topic = q.Topic
		p.Messages = append(p.Messages, deliveryOf(m))
	}
	return p, err
}
