package check

import (
	"maps"
	"math"
	"slices"
	"time"

	"chorale/jepsen/check/model"
	"chorale/jepsen/history"
)

// In a run with real processes, the final stream lacks what retention has deleted. This file rebuilds those messages
// from what the clients saw, and checks that a policy allowed each deletion. Package judge calls it.
// Here, "deleted" means expired or replaced, not deleted on request.

// Expiry says what retention has deleted from a final stream.
type Expiry struct {
	Stream  []history.Message // the final stream, with the deleted messages put back
	Deleted int
	// Incomplete means that a deleted message can't be put back, because no client has learned its seq.
	Incomplete bool

	h       *history.History
	deleted map[uint64]bool // by seq
}

// Undelete puts deleted messages back into a final stream that was read up to endSeq. The other checkers can
// then work as if nothing had expired. A message counts as deleted if a client knows its seq, no other message has that
// seq, and a policy matches its topic. Use Kept to check that the policy allowed the deletion.
func Undelete(h *history.History, stream []history.Message, endSeq uint64) *Expiry {
	x := &Expiry{Stream: stream, h: h, deleted: map[uint64]bool{}}
	var filters []string
	for _, p := range h.Policies {
		filters = append(filters, p.Filter)
	}
	if len(filters) == 0 {
		return x
	}
	filters = slices.Compact(slices.Sorted(slices.Values(filters)))

	all := map[uint64]history.Message{}
	for _, m := range stream {
		all[m.Seq] = m
	}
	add := func(m history.Message) bool {
		if _, taken := all[m.Seq]; taken || m.Seq > endSeq || !model.Match(filters, m.Topic) {
			return false
		}
		all[m.Seq] = m
		x.deleted[m.Seq] = true
		return true
	}

	// The first source of a message wins, so readers with exact times come first.
	rounded := map[uint64]bool{} // by seq: no reader knows the message's exact time
	for _, roundedTimes := range []bool{false, true} {
		for _, r := range h.Reads {
			for _, m := range r.Messages {
				if r.RoundedTimes == roundedTimes && add(m) {
					rounded[m.Seq] = roundedTimes
				}
			}
		}
	}

	// An acknowledgement gives the seq of a message that no reader has received.
	unread, settled, tried := map[uint64]bool{}, map[int]bool{}, map[int]bool{}
	for _, a := range h.Attempts {
		stored := a.Result == history.Stored || a.Result == history.Duplicate
		settled[a.AtomicBatch] = settled[a.AtomicBatch] || stored || a.Result == history.Refused ||
			a.Result == history.Changed || a.Result == history.TooOld
		tried[a.AtomicBatch] = tried[a.AtomicBatch] || a.Result != history.Failed
		for i, d := range h.AtomicBatches[a.AtomicBatch].Messages {
			if seq := a.Seq + uint64(i); stored && add(history.Message{Seq: seq, Topic: d.Topic, Body: d.Body}) {
				unread[seq] = true
			}
		}
	}

	x.link(all, unread, rounded)

	// A seq that is still missing may belong to a publish that never got a final answer.
	if uint64(len(all)) < endSeq {
		p, _ := Place(h, x.Stream)
		for id, ab := range h.AtomicBatches {
			for i, d := range ab.Messages {
				seqUnknown := tried[id] && !settled[id] && p.seqs[id][i] == 0
				x.Incomplete = x.Incomplete || (seqUnknown && model.Match(filters, d.Topic))
			}
		}
	}
	return x
}

// link builds the stream with its fates. A message that no reader has received gets the time of its predecessor.
// So does a message with a rounded time, if its predecessor is from the same microsecond.
//
// Each field of a fate is the seq at which the stream ended when that happened, or 0 for never. The real moment is
// unknown, so link uses the earliest: the message's own seq.
func (x *Expiry) link(all map[uint64]history.Message, unread, rounded map[uint64]bool) {
	x.Stream, x.Deleted = nil, len(x.deleted)
	last := map[string]uint64{}
	now := int64(0)
	for _, seq := range slices.Sorted(maps.Keys(all)) {
		m := all[seq]
		if unread[seq] {
			m.Prev, m.Time = last[m.Topic], now
		}
		if rounded[seq] && m.Time == history.RoundTime(now) {
			m.Time = now
		}
		if x.deleted[seq] {
			m.Expired = seq // clients can't see when or why
		}

		x.Stream = append(x.Stream, m)
		last[m.Topic] = seq
		now = m.Time
	}

	// The cluster may forget a topic whose messages have all expired by age. Clients can't see when that happens, except
	// that the topic's next message has no predecessor.
	// Without that sign, MaxUint64 says "possibly forgotten": a reader's warning about forgotten topics can then cover
	// the message, but the topic's next message must still link to it.
	restarts := map[string]bool{}
	for i, m := range slices.Backward(x.Stream) {
		byAge := func(p history.Policy) bool { return p.Age > 0 && matches(p, m) }
		if x.deleted[m.Seq] && slices.ContainsFunc(x.h.Policies, byAge) {
			x.Stream[i].Forgotten = math.MaxUint64
			if restarts[m.Topic] {
				x.Stream[i].Forgotten = m.Seq
			}
		}
		restarts[m.Topic] = m.Prev == 0
	}
}

func matches(p history.Policy, m history.Message) bool {
	return model.Match([]string{p.Filter}, m.Topic)
}

// Kept finds deletions that no policy allowed, and readers that were told of a deletion that didn't happen. The
// history doesn't show when a message was deleted. So Kept accepts a deletion that came too early, if a policy
// would have allowed it later.
// A policy may have been in force at any time before Policy.Until, which counts from the start of the run.
func Kept(x *Expiry) []Finding {
	f := findings{name: "expired-early"}
	sent := map[string]time.Duration{} // by body; no message is stored before it is first sent
	for _, a := range slices.Backward(x.h.Attempts) {
		for _, d := range x.h.AtomicBatches[a.AtomicBatch].Messages {
			sent[string(d.Body)] = a.Sent
		}
	}

	topics := map[string][]history.Message{}
	for _, m := range x.Stream {
		topics[m.Topic] = append(topics[m.Topic], m)
	}

	for _, topic := range slices.Sorted(maps.Keys(topics)) {
		list := topics[topic]
		for i, m := range list {
			allows := func(p history.Policy) bool {
				old := p.Age > 0 && sent[string(m.Body)] <= p.Until-p.Age
				replaced := p.KeepLast > 0 && i+p.KeepLast < len(list) && sent[string(list[i+p.KeepLast].Body)] <= p.Until
				return (old || replaced) && matches(p, m)
			}
			switch {
			case !x.deleted[m.Seq]:
			case i > 0 && !x.deleted[list[i-1].Seq]:
				f.add("%v is deleted, but the older message %d of its topic isn't", m, list[i-1].Seq)
			case !slices.ContainsFunc(x.h.Policies, allows):
				f.add("%v is deleted, but no policy allowed that", m)
			}
		}
	}

	for _, r := range x.h.Reads {
		for _, e := range r.Expired {
			if !e.Forgotten && !x.deleted[e.Last] {
				f.add("reader %d on %s was told that message %d of %s is deleted, but it isn't", r.Reader, r.Node, e.Last, e.Topic)
			}
		}
	}
	return f.list
}
