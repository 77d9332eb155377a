package delivery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"runtime"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/admission"
	"chorale/node/admission/budget"
	"chorale/node/admission/quota"
	"chorale/node/recovery"
	"chorale/node/recovery/subscription"
	"chorale/node/replica"
	"chorale/segments"
)

// This file has the short reads, which return messages of one topic in a single response. They use the same cursor as a
// subscription, but need no stream, no keep-alives and no position.
//
// Load serves applications that rebuild an object (an entity) from the messages of its topic. The version of a topic is
// the seq of its last message.

const (
	// A response ends once it has pageBytes, or has taken pageTime. Its client hears nothing until then.
	pageBytes = 1 << 20
	pageTime  = 2 * api.KeepAlive
	// deliveryBytes and headerBytes are the memory of an api.Delivery and an api.Header, without their contents.
	deliveryBytes, headerBytes = 256, 128

	// Most reads of a topic take less time than waiting for a permit would. So they needn't wait while the node has at
	// most fewTopicReads per processor. A crowd must wait: 1,000 readers without permits make a publish take five times
	// as long.
	fewTopicReads = 16
)

// Load returns the messages of a topic and its version.
func (n *Node) Load(ctx context.Context, c Client, q *api.LoadRequest) (*api.LoadResponse, error) {
	out, err := n.readTopic(ctx, c, topicRequest{
		name:       q.Topic,
		after:      q.AfterVersion,
		text:       q.Text,
		allowStale: q.AllowStale,
	})
	if err != nil {
		return nil, err
	}

	if err := n.checkContinues(q, out); err != nil {
		return nil, err
	}
	return out, nil
}

// checkContinues returns an error unless a response begins right after the version that the caller has. An entity that
// is built from only a part of its messages would be silently wrong. If the request accepts a missing beginning, the
// response says that it is partial.
func (n *Node) checkContinues(q *api.LoadRequest, out *api.LoadResponse) error {
	before := out.Version // the version that the response continues
	if len(out.Messages) > 0 {
		before = out.Messages[0].Prev
	}
	if before == 0 && q.AfterVersion == 0 {
		return nil
	}

	// A name can be used again after its topic has expired or was deleted. Seqs before "since" belong to that former
	// topic. It is 0 if the topic doesn't exist now.
	since := n.Replica.State().ExistsSince(q.Topic)
	if len(out.Messages) > 0 && out.Messages[0].Seq == since {
		before = 0 // Prev can name an expired message of a former topic
	}

	switch {
	case before == q.AfterVersion:
		return nil
	case before < q.AfterVersion && out.Stale && since <= q.AfterVersion:
		return fmt.Errorf("%w: this node has no contact with the leader, and lacks version %d",
			replica.ErrUnavailable, q.AfterVersion)
	case before < q.AfterVersion, q.AfterVersion > 0 && (since == 0 || q.AfterVersion < since):
		return &VersionError{Topic: q.Topic, Version: q.AfterVersion}
	}

	// Under keep_last, the remaining messages are the whole entity. But they don't continue an older version of it.
	isWhole := q.AfterVersion == 0 && n.Replica.Stream().Replaced(q.Topic, before)
	if isWhole || q.AllowGaps {
		out.Partial = true
		return nil
	}
	return &GapError{Gap: verify.Expired{Topic: q.Topic, After: q.AfterVersion, Last: before}}
}

// topicRequest is what Load and Get ask for.
type topicRequest struct {
	name     string
	after    uint64
	onlyLast bool // replaces after

	text, allowStale bool
}

// readTopic makes a short read. The result has no messages if none of the wanted ones is kept.
func (n *Node) readTopic(ctx context.Context, c Client, q topicRequest) (*api.LoadResponse, error) {
	if err := topic.Validate(q.name); err != nil {
		return nil, fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	metered, err := n.BeginRead(ctx, c, []string{q.name})
	if err != nil {
		return nil, err
	}
	defer metered.Release()

	if err := metered.Pay(ctx, 0); err != nil {
		return nil, err
	}
	if err := n.Readable(q.allowStale); err != nil {
		return nil, err
	}

	// Count the read before Sync, where most of a crowd waits.
	n.topicReads.Add(1)
	defer n.topicReads.Add(-1)
	stale, err := n.Replica.Stream().Sync(ctx, q.allowStale)
	if err != nil {
		return nil, err
	}

	out := &api.LoadResponse{Stale: stale}
	storeDeadline := time.Now().Add(quota.LongWait)
	for {
		version := n.Replica.State().LastSeqOf(q.name)
		if version <= q.after {
			out.Version = version
			return out, c.CheckValid()
		}

		out.Messages, err = metered.readPage(ctx, q, version, storeDeadline)
		if errors.Is(err, subscription.ErrTrimmed) {
			continue // read what is left
		}
		if err != nil {
			return nil, err
		}

		out.Version = out.Messages[len(out.Messages)-1].Seq
		out.More = out.Version < version
		return out, c.CheckValid() // the node may have applied a revocation meanwhile
	}
}

// readPage returns one or more consecutive messages of a topic, up to the seq last at most.
func (a *MeteredRead) readPage(
	ctx context.Context, q topicRequest, last uint64, storeDeadline time.Time,
) (page []*api.Delivery, err error) {
	// The read begins before all recoveries, like a subscription that opens. Most end within their first permit.
	task := a.newTask(admission.Start)
	if crowded := a.node.topicReads.Load() > int64(fewTopicReads*runtime.GOMAXPROCS(0)); !crowded {
		task.SkipEmptyQueue()
	}
	if err := budget.Await(ctx, task.Acquire); err != nil {
		return nil, err
	}
	owner := segments.Owner{Tenant: uint64(a.Tenant()), Yield: func() error { return task.Yield(ctx) }}

	// Reserve only now. While this read waited, an earlier one may have found that the responses are large.
	call := budget.From(ctx)
	if err := reserve(ctx, call); err != nil {
		return nil, err
	}

	if q.onlyLast {
		q.after = last - 1
	}
	reader, err := a.node.Replica.Stream().ReadTopic(q.name, q.after, last, owner, storeDeadline)
	if err != nil {
		return nil, err
	}
	buffer := api.Buffers.Get(crowdBatchBytes)
	var recordBytes, size, charged int64
	defer func() {
		a.Charge(reader.BytesExamined())
		reader.Close()
		api.Buffers.Put(buffer)
		call.Release(charged)
	}()

	for began := time.Now(); ; {
		records, err := nextRecords(ctx, reader, (*buffer)[:0])
		if errors.Is(err, recovery.ErrSlowStore) && len(page) > 0 {
			return page, nil
		} else if err != nil {
			return nil, err
		}

		before := len(page)
		for r := range message.Records(records) {
			d := decodeRecord(r, "", q.text)
			page = append(page, d)
			size += int64(len(r) + deliveryBytes + len(d.Headers)*headerBytes)
		}

		// An adapter copies the decoded messages, and can escape each byte.
		recordBytes += int64(len(records))
		call.Expect(2*size + recordBytes*decodedFactor)

		if len(page) > before {
			a.node.Metrics.Delivered(a.usage, len(page)-before, records, math.MaxInt64) // no message counts as live
			a.node.Traces.Deliver(records, func(uint32) string { return q.name })
		}

		overdue := len(page) > 0 && time.Since(began) > pageTime
		if reader.Done() || size >= pageBytes || overdue {
			return page, nil
		}

		if err := call.Resize(&charged, size+reader.Bytes()); err != nil {
			return nil, err
		}
		if err := cmp.Or(a.node.Life.Err(), task.Yield(ctx)); err != nil {
			return nil, err
		}
	}
}

// nextRecords is like reader.Next, but gives up the call's reservation while the reader waits. Otherwise loads that
// wait for the object store could use up the tenant's share, and stop its other responses.
func nextRecords(ctx context.Context, reader *subscription.TopicReader, dst []byte) ([]byte, error) {
	if reader.Waiting() {
		call := budget.From(ctx)
		call.Unreserve()
		if err := reader.Wait(ctx); err != nil {
			return nil, err
		}
		if err := reserve(ctx, call); err != nil {
			return nil, err
		}
	}
	return reader.Next(ctx, dst, crowdBatchBytes)
}

// reserve waits until a call may produce a response.
func reserve(ctx context.Context, call *budget.Call) error {
	if call.TryReserve() {
		return nil
	}
	return call.Reserve(ctx)
}
