package delivery

import (
	"cmp"

	"chorale/api"
	"chorale/internal/idmap"
)

// Records carry only topic IDs, so a subscription sends each name once, and the client remembers it. With millions of
// topics, that would take too much memory. This file decides when both sides drop the names and start again.

const (
	// A client keeps the names of usualTopics. The slots of a group share that number, but each may have slotTopics.
	usualTopics, slotTopics = 4096, 256
	// maxNamedBytes limits the node's memory for a client that offers to keep more.
	maxNamedBytes = 1 << 20
)

// namedTopics is the set of topics whose names the client has. The client must keep each name until the node resets the
// set, so the set's limits bound the memory of both; see api.SubscribeResponse.TopicsReset.
//
// The set is full at its soft limit, unless the dropped topics return, as sensors do that report again and again. It
// may then grow to the hard limit, which the client chooses, so that the same names aren't sent all the time.
type namedTopics struct {
	idmap.Set
	limits   idmap.Limits
	after    uint64 // the subscription delivers all messages after this seq
	returned int    // how many of the topics had a message before the last reset, too
}

func newNamedTopics(q *api.SubscribeRequest, after uint64) namedTopics {
	soft := max(usualTopics/max(q.Slot.GetCount(), 1), slotTopics)
	hard := cmp.Or(q.MaxTopics, soft)
	return namedTopics{limits: idmap.Limits{Soft: int(min(soft, hard)), Hard: int(hard)}, after: after}
}

// add inserts the topic of a message with the given prev, and reports whether the client needs its name.
func (n *namedTopics) add(id uint32, prev uint64) bool {
	isNew := n.Add(id)
	if isNew && prev > n.after {
		n.returned++
	}
	return isNew
}

// full reports whether it is time for a reset. Only a subscription that is catching up may exceed the soft limit. A
// live one has the time to get names again, and may stay open for months.
func (n *namedTopics) full(catchingUp bool) bool {
	if !catchingUp {
		return n.Len() >= n.limits.Soft
	}
	return n.limits.Full(n.Len(), n.returned) || n.Bytes() > maxNamedBytes
}

// reset empties the set, and tells the client so in a frame.
func (n *namedTopics) reset(frame *api.Frame) {
	n.Set = idmap.Set{}
	n.returned = 0
	frame.TopicsReset = uint32(n.limits.Soft)
}
