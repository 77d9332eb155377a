package delivery

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"chorale/api"
	"chorale/node/replica"
)

// This file answers a request with many loads. One goroutine makes them all, so a load that is large or must wait would
// delay the others. The node hands such a load back, and the client makes a call for it. That call has its own
// deadline, memory and flow control, and costs little compared with the wait.

const (
	// smallLoadBytes limits the records of a load that shares a response. Once a response has sharedBytes of records, it
	// takes no further loads.
	smallLoadBytes = 64 << 10
	sharedBytes    = 256 << 10
	// uncountedBytes of records are part of the fixed charge for the stream.
	uncountedBytes = 8 << 10
)

var errNeedsOwnCall = errors.New("the load needs its own call")

// LoadMany makes the loads of a request. It describes the failure of a load with explain. The caller must check the
// client's credentials again before it sends the response.
func (n *Node) LoadMany(
	ctx context.Context, c Client, q *api.LoadManyRequest, explain func(*api.TopicLoad, error) *api.LoadError,
) (*api.LoadManyResponse, error) {
	if len(q.Loads) > api.MaxLoads {
		return nil, fmt.Errorf("%w: the request has %d loads: send at most %d at a time",
			replica.ErrInvalid, len(q.Loads), api.MaxLoads)
	}

	l := loader{node: n, client: c, loads: int64(len(q.Loads)), impatient: true}
	results := make([]api.LoadResult, len(q.Loads))
	out := &api.LoadManyResponse{Results: make([]*api.LoadResult, len(q.Loads))}
	defer l.close()

	call := c.Budget()
	var recordBytes, charged int64
	defer func() { call.Release(charged) }()
	defer call.Keep(nil) // an idle stream must not count as a subscription

	for i, load := range q.Loads {
		r := &results[i]
		out.Results[i] = r
		if recordBytes >= sharedBytes {
			r.NeedsOwnCall = true
			continue
		}

		switch page, err := l.load(ctx, load); {
		case err == errNeedsOwnCall:
			r.NeedsOwnCall = true
		case err != nil:
			r.Error = explain(load, err)
		default:
			r.Records, r.Version, r.Stale, r.Partial = page.Records, page.Version, page.Stale, page.Partial
			recordBytes += int64(len(page.Records))
		}

		if recordBytes > charged+uncountedBytes { // the next load may wait for a permit
			if err := call.Resize(&charged, recordBytes); err != nil {
				return nil, err
			}
		}
	}
	return out, nil
}

// readAtOnce gives a page all messages of a topic in (after, last], if they are small and in memory.
func (l *loader) readAtOnce(name string, after, last uint64, page *Page) (examined int64, err error) {
	buffer := api.Buffers.Get(smallLoadBytes)
	defer api.Buffers.Put(buffer)

	records, examined, ok := l.node.Replica.Stream().TryReadTopic((*buffer)[:0], name, after, last, smallLoadBytes)
	if !ok {
		return 0, errNeedsOwnCall
	}
	page.Records, page.Version = bytes.Clone(records), last
	return examined, nil
}
