package delivery

import (
	"context"
	"errors"
	"fmt"

	"chorale/api"
	"chorale/node/replica"
)

// This file answers a request with many loads. One goroutine makes them all, so a load that is large or must wait would
// delay the others. Such a load gets only a first page, or is handed back, and the client makes a call for the rest.
// That call has its own deadline, memory and flow control.

const (
	// The loads of a request share pageBytes, but each may have sharedPageBytes until they are used up. With smaller
	// pages, the call for the rest would add more than a fifth to the cost of a load.
	sharedPageBytes = 256 << 10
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

	l := loader{node: n, client: c, loads: int64(len(q.Loads)), patience: neverWaits}
	l.limit = max(pageBytes/max(l.loads, 1), sharedPageBytes)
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
		if recordBytes >= pageBytes {
			r.NeedsOwnCall = true
			continue
		}

		switch page, err := l.load(ctx, load); {
		case err == errNeedsOwnCall:
			r.NeedsOwnCall = true
		case err != nil:
			r.Error = explain(load, err)
		default:
			r.Records, r.Version, r.More = page.Records, page.Version, page.More
			r.Stale, r.Partial = page.Stale, page.Partial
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
