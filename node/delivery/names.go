package delivery

import (
	"cmp"

	"chorale/api"
	"chorale/internal/idmap"
)

// Records carry only topic IDs, so a subscription sends each name once, and the client remembers it. With millions of
// topics, that would take too much memory. This file decides when both sides drop the names and start again.

const (
	// defaultNameLimit is how many topic names a client normally keeps for one subscription.
	defaultNameLimit = 4096
	// A consumer group has one subscription per slot. These divide defaultNameLimit among them, but each gets at least
	// minSlotNameLimit. For example, each of 8 slots keeps 512 names, and each of 64 slots keeps 256.
	minSlotNameLimit = 256
	// maxNamedBytes limits the node's memory for the set of names, however many the client offers to keep.
	maxNamedBytes = 1 << 20
)

// namedTopics is the set of topics whose names the client has. The client must keep each name until the node resets the
// set, so the set's limits bound the memory of both; see api.SubscribeResponse.TopicsReset.
//
// The set is full at its soft limit, unless the dropped topics return, as sensors do that report again and again. It
// may then grow to the hard limit, which the client chooses, so that the same names aren't sent all the time.
type namedTopics struct {
	idmap.Set // of topic IDs

	limits   idmap.Limits // on the number of topics in the set
	after    uint64       // the subscription delivers all messages after this seq
	returned int          // how many topics of the set had been in it before a reset, too
	text     int          // the total length of the names
}

// newNamedTopics returns an empty set. The request's MaxTopics is the hard limit. Without it, the set never grows
// beyond the soft limit.
func newNamedTopics(q *api.SubscribeRequest, after uint64) namedTopics {
	soft := max(defaultNameLimit/max(q.Slot.GetCount(), 1), minSlotNameLimit)
	hard := cmp.Or(q.MaxTopics, soft)
	return namedTopics{limits: idmap.Limits{Soft: int(min(soft, hard)), Hard: int(hard)}, after: after}
}

// add inserts the topic of a message that is about to be sent, and reports whether the client needs the topic's name.
// prevSeq is the seq of the previous message in the same topic, or 0.
func (n *namedTopics) add(topicID uint32, prevSeq uint64) bool {
	isNew := n.Add(topicID)

	// If this subscription has delivered the previous message, the client had the name, and dropped it at a reset.
	namedBefore := prevSeq > n.after
	if isNew && namedBefore {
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

// exceedsVerifiedNames reports whether a read over HTTP must reset its names before it reaches packedBatchTopics. The
// node has its verifier, so all such recoveries together get only a part of the node's memory for more names.
func (d *sender) exceedsVerifiedNames() bool {
	if !d.metered.verifiedHere || d.named.Len() < batchTopics {
		return false
	}
	const topicBytes, mostTextBytes = 128, 4 << 20 // on the node, and in the client
	own := d.call.ShareBytes() / 2 / max(d.node.withBatches.Load(), 1)
	return int64(d.named.Len())*topicBytes > own || d.named.text > mostTextBytes
}

// reset empties the set, and tells the client so in a frame.
func (n *namedTopics) reset(frame *api.Frame) {
	n.Set = idmap.Set{}
	n.returned, n.text = 0, 0
	frame.TopicsReset = uint32(n.limits.Soft)
}
