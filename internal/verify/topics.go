package verify

import (
	"math"

	"chorale/api"
	"chorale/internal/idmap"
)

// A message carries only the ID of its topic, and the node sends each name once. This file has the verifier's table of
// those names and of each topic's last seq. The node resets the table from time to time, to bound its size.

// Topics has the names for the topic IDs of a frame. It stays valid while the verifier accepts later frames, and
// another goroutine may use it.
type Topics struct{ byID idmap.Map[topicState] }

type topicState struct {
	name string
	last uint64 // seq of the topic's last message that was verified or reported as deleted; 0 if unknown; or unwanted
}

// unwanted marks a topic that no filter matches. A field of its own would make the table a quarter larger.
const unwanted = math.MaxUint64

func (t *topicState) wanted() bool { return t.last != unwanted }

// Name returns the name of the topic of a verified message.
func (t *Topics) Name(id uint32) string { return t.get(id).name }

// BytesBeyond returns the memory that t doesn't share with an earlier table, without the text of the names.
func (t *Topics) BytesBeyond(earlier *Topics) int64 {
	if t.byID.Shares(&earlier.byID) {
		return 0
	}
	return t.byID.Bytes()
}

func (t *Topics) get(id uint32) *topicState { return t.byID.Get(id) }

// Bytes returns the memory that the verifier keeps for topics, without the text of their names.
func (v *Verifier) Bytes() int64 { return v.topics.byID.Bytes() + v.earlier.Bytes() + v.holes.bytes() }

// maxReserved limits the room for topics that have yet to arrive, because a faulty node can send any limit.
const maxReserved = 4096

// announce adds the names of topic IDs. All nodes use the same IDs. If an ID has a new name, its old topic was
// forgotten.
func (v *Verifier) announce(names []*api.TopicName) *Finding {
	table := &v.topics.byID
	if len(names) > 0 && v.dropped > 0 {
		table.Reserve(min(v.topicLimit, maxReserved)) // it has been that large before
	}

	shared := true
	for _, a := range names {
		if a.Name == "" {
			return found(0, "topic id %d has an empty name", a.Id)
		}
		if a.Id == math.MaxUint32 {
			return found(0, "topic id %d is out of range", a.Id)
		}

		t := table.Put(a.Id)
		if t.name == a.Name {
			continue
		}
		if renamed := t.name != ""; renamed && shared { // earlier batches still need the old name
			table.Unshare()
			t = table.Get(a.Id)
			shared = false
		}
		*t = v.stateOf(a)
	}

	// The table may soon be dropped. So begin to record holes: the ranges of seqs that had no message for this reader.
	if v.topicLimit > 0 && table.Len() >= v.topicLimit/4 {
		v.holes.limit = max(v.topicLimit/4, minHoles)
	}
	return nil
}

// stateOf returns the state with which a topic enters the table.
func (v *Verifier) stateOf(a *api.TopicName) topicState {
	if t := v.earlier.Get(a.Id); t != nil && t.name == a.Name {
		return *t
	}
	if !v.filters.Match(a.Name) {
		return topicState{name: a.Name, last: unwanted}
	}
	return topicState{name: a.Name}
}

// resetTopics starts a new table, because the node will name each topic again; see api.SubscribeResponse.TopicsReset.
// If the verifier knows fewer topics than the limit, it keeps their last seqs, and so checks them across a failover.
// Otherwise it drops them, which bounds its memory.
//
// Say it drops them at seq 1000, and the next message of a topic has seq 1200:
//
//   - If prev is 1100, a message is missing. Links that begin after the drop are checked as always.
//   - If prev is 900, and that message had expired when the subscription passed it, the verifier reports the gap. An
//     open Span proves it, as it does after a resume. So a drop hides no expired message, and invents none.
//   - If prev is 900, and a faulty node has left that message out, then 900 lies in a hole between two verified seqs.
//     The verifier finds the fault if it still has that hole. This is the only check for missing messages that a drop
//     weakens; see holes.
//
// Order, repeats, checksums and filters are checked without the last seqs.
func (v *Verifier) resetTopics(limit int) {
	old := v.topics.byID
	v.topics = Topics{}
	v.topicLimit = limit

	for _, d := range v.gaps.emptied { // the node won't name these again
		if t := old.Get(d.TopicId); t != nil {
			*v.topics.byID.Put(d.TopicId) = *t
		}
	}

	if old.Len() < limit {
		for id, t := range old.All() {
			*v.earlier.Put(id) = t
		}
	}
	if max(old.Len(), v.earlier.Len()) >= limit {
		v.earlier = idmap.Map[topicState]{}
		v.dropped = v.scanned
	}
}

// missed reports whether a message is known not to have been delivered, although the table has no last seq for its
// topic. The seq must be after the start of the subscription.
func (v *Verifier) missed(t *topicState, seq uint64) bool {
	return seq > v.dropped || (v.holes.has(seq) && !v.mayBeDeleted(t, seq))
}
