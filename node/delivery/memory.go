package delivery

import (
	"chorale/api"
	"chorale/internal/topic"
	"chorale/node/admission/budget"
	"chorale/tip"

	"google.golang.org/protobuf/proto"
)

// This file estimates the memory of a read's filters and responses. A client controls their size, so they are charged
// to its call in the budget of the connections.

const (
	// A set of filters holds about this much memory for each filter and level.
	filterBytes, levelBytes = 512, 64
	// topicNameBytes is the memory for an entry of api.Frame.Topics. Its text belongs to the topic table.
	topicNameBytes = 80
	// decodedFactor is the memory for a byte of a payload that the node decodes: a copy, and up to six bytes of JSON.
	decodedFactor = 7
	// encodedFactor is the memory for a byte of a record that the node passes on: a copy, and its compressed form.
	encodedFactor = 2
)

// FiltersBytes estimates the memory of a set of filters.
func FiltersBytes(filters []string) int64 {
	return int64(len(filters)*filterBytes + topic.CountLevels(filters...)*levelBytes + tip.InnerNodesBytes(filters))
}

// heldFilters is the memory of a set of filters, which a call counts until release.
type heldFilters struct {
	call  *budget.Call
	bytes int64
}

// holdFilters checks that the client may read what the filters match, and counts the memory that their set will take.
// After an error, there is nothing to release.
func holdFilters(c Client, filters []string) (heldFilters, error) {
	if err := c.CheckFilters(filters); err != nil {
		return heldFilters{}, err
	}

	held := heldFilters{c.Budget(), FiltersBytes(filters)}
	if err := held.call.ChargeMemory(held.bytes); err != nil {
		held.release()
		return heldFilters{}, err
	}
	return held, nil
}

func (h heldFilters) release() { h.call.Release(h.bytes) }

// sizeOfWatermarks returns the memory of a group's watermarks, including their parsed filters.
func sizeOfWatermarks(p *api.Watermarks) (bytes int64) {
	for _, w := range p.GetWatermarks() {
		bytes += FiltersBytes(w.Filters)
	}
	return bytes + int64(proto.Size(p))
}

// ResponseBytes returns the memory of a response, which is charged while the response is being sent. It leaves out the
// records of a frame. These have a buffer of their own, which the code that takes the frame counts.
func ResponseBytes(response any) int64 {
	f, ok := response.(*api.Frame)
	if !ok {
		return budget.Size(response)
	}
	n := int64(len(f.Topics)*topicNameBytes + len(f.Skipped))
	if f.Opened != nil || len(f.TrimPoints)+len(f.Deleted)+len(f.Deletions) > 0 {
		n += budget.Size([]any{f.Opened, f.TrimPoints, f.Deleted, f.Deletions})
	}
	return n
}
