package delivery

import (
	"context"

	"chorale/api"
	"chorale/node/replica"

	"google.golang.org/protobuf/proto"
)

// This file lists topics. Checking and sorting millions of names takes much time and memory. So a listing counts as a
// read: it pays the read quota, and charges its memory to the call.

const topicsPerPage = 1000

// ListedBytes is the memory for one name in a listing.
const ListedBytes = 64

// ListTopics sends the topics that match some filters. Without filters, it sends all that the client may read.
func (n *Node) ListTopics(
	ctx context.Context, c Client, filters []string, send func(*api.ListTopicsResponse) error,
) error {
	if len(filters) == 0 {
		filters = c.Token().Readable()
		if len(filters) == 0 {
			return nil
		}
	}

	metered, err := n.BeginRead(ctx, c, filters)
	if err != nil {
		return err
	}
	defer metered.Release()

	topics, err := metered.SortedTopics(ctx)
	if err != nil {
		return err
	}
	listed := int64(len(topics)) * ListedBytes
	defer metered.call.Release(listed)
	if err := metered.call.ChargeMemory(listed); err != nil {
		return err
	}

	for len(topics) > 0 {
		page := &api.ListTopicsResponse{}
		for _, t := range topics[:min(topicsPerPage, len(topics))] {
			page.Topics = append(page.Topics, &api.TopicStats{
				Name: t.Name, PublishedMessages: t.Messages, PublishedBytes: t.Bytes, LastSeq: t.LastSeq, TrimSeq: t.TrimPoint,
			})
		}
		topics = topics[len(page.Topics):]

		metered.Charge(int64(proto.Size(page)))
		if err := send(page); err != nil {
			return err
		}
	}
	return nil
}

// SortedTopics returns the topics of a read. It charges the quota one byte for each topic that it may have to check.
func (a *MeteredRead) SortedTopics(ctx context.Context) ([]replica.Topic, error) {
	cost := a.node.Replica.Catalog().ListingCost(a.filters...)
	if err := a.Wait(ctx, cost, nil); err != nil {
		return nil, err
	}
	a.Charge(cost)

	// A short listing doesn't queue. A long one needs permits, and yields between its steps.
	yield := ctx.Err
	if cost > replica.FewTopics {
		var err error
		yield, err = a.compute(ctx)
		if err != nil {
			return nil, err
		}
	}

	list, err := a.node.Replica.Catalog().TopicList(a.filters...)
	if err != nil {
		return nil, err
	}
	return list.Sorted(yield)
}
