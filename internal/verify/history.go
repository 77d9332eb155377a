package verify

import (
	"fmt"
	"net/url"
	"slices"

	"chorale/api"
	"chorale/internal/retention"
)

// History describes a subscription that asks for whatever the cluster keeps, such as one from the first message. Each
// subtree with a trim point then starts at its oldest message. What was removed before that message is no gap.
//
// The start of a subtree moves with its trim point until the subscription gets there, but never beyond End. So the
// subscriber gets each subtree without holes, and all messages that were published after it subscribed.
//
// Only an open subscription moves its starts. Its positions pin them, because the subscriber may stay away for any
// time. If a/** starts at 100 when a position is saved, and has expired up to 900 at the resume, that is a gap.
//
// The zero value describes a subscription that asks for every message after its position.
type History struct {
	End    uint64                // the end of the stream when the subscription began
	starts []retention.TrimPoint // the first seq that is wanted of each subtree

	// Pinned, if not nil, has the seqs beyond which the starts don't move; see Position.PinHistory.
	Pinned *retention.TrimPoints
}

// WantsHistory reports whether a request begins a subscription with a History.
func WantsHistory(q *api.SubscribeRequest) bool { return q.Start == nil || q.GetFromLast() > 0 }

// PinHistory returns a position that asks for all messages that the given trim points have left. If one of them expires
// before it is delivered, that is a gap. Otherwise a consumer group that fails at its first message would never pass
// the start of the subtree, and so lose that message without a report.
func (p Position) PinHistory(points []retention.TrimPoint) Position {
	if len(p.History.starts) > 0 && p.History.Pinned == nil {
		p.History.Pinned = p.History.Unread().With(points...)
	}
	return p
}

// MaxStart returns the seq up to which the start of a topic or a subtree can move.
func (h History) MaxStart(filter string) uint64 {
	if h.Pinned == nil {
		return h.End + 1
	}
	return min(max(h.Pinned.Of(filter), 1), h.End+1)
}

// Unread returns the starts of the subtrees, or nil if there are none. If the start of a topic is after the position,
// the topic's removed messages before MaxStart are no gap.
func (h History) Unread() *retention.TrimPoints { return retention.NewTrimPoints(h.starts) }

// at returns what a position at seq must keep: the subtrees whose start it hasn't passed.
func (h History) at(seq uint64) History {
	if seq >= h.End {
		return History{}
	}

	out := History{End: h.End}
	for _, s := range h.starts {
		if s.Seq > seq {
			out.starts = append(out.starts, retention.TrimPoint{Filter: s.Filter, Seq: seq + 1})
			out.Pinned = h.Pinned
		}
	}
	return out
}

// listsUnread reports whether the text of a position must name each unread subtree. Otherwise it calls the whole stream
// unread, which takes half the room, and means the same: a start that is pinned before the position can't move. But
// that would excuse the seqs before the position, where an open span may still have a gap.
func (p Position) listsUnread() bool {
	return p.History.Pinned == nil || len(p.Spans) > 0 || len(p.History.starts) == 0
}

// maxPinnedBytes is the room for the pinned subtrees in a position that isn't packed. Each can also be unread.
const maxPinnedBytes = maxPlainBytes / 4

// SplitStarts offers the pinned starts of a position to a caller that can keep them elsewhere, if they could outgrow
// the plain text. The function "take" returns those that it has no room for, which stay. The other subtrees then start
// with the whole stream, so the caller must waive their gaps before their starts.
func (p Position) SplitStarts(take func(starts []retention.TrimPoint) (left []retention.TrimPoint)) Position {
	starts, size := p.History.Pinned.List(), 0
	for _, s := range starts {
		size += len("&pinned=") + len(url.QueryEscape(fmt.Sprint(s.Seq, " ", s.Filter)))
	}

	if size > maxPinnedBytes {
		p.History = p.History.only(take(starts))
	}
	return p
}

// subtrees returns the length of the longer list of subtrees.
func (h History) subtrees() int { return max(len(h.starts), len(h.Pinned.List())) }

// shorten keeps at most this many subtrees, and the whole stream.
func (h History) shorten(keep int) History {
	list := h.Pinned.List()
	if h.Pinned == nil {
		list = h.starts
	}
	return h.only(list[:min(keep, len(list))])
}

// only leaves out all subtrees except the given ones and the whole stream. Such a subtree starts with the one around
// it, so its expired messages become a gap. Moving the other starts up to it would hide real gaps: with a/** at 100 and
// b/** at 900, a common start of 900 would excuse the loss of the seqs 100 to 899 in a/**.
func (h History) only(subtrees []retention.TrimPoint) History {
	kept := map[string]bool{retention.WholeStream: true}
	for _, s := range subtrees {
		kept[s.Filter] = true
	}
	return h.without(func(p retention.TrimPoint) bool { return !kept[p.Filter] })
}

// without returns a history that lacks the chosen subtrees.
func (h History) without(chosen func(retention.TrimPoint) bool) History {
	h.starts = slices.DeleteFunc(slices.Clone(h.starts), chosen)
	if h.Pinned != nil {
		whole := retention.TrimPoint{Filter: retention.WholeStream, Seq: 1} // without any, no start would be pinned
		h.Pinned = h.Pinned.DropPoints(chosen).With(whole)
	}
	return h
}

// raiseStarts moves the starts that the subscription hasn't passed to the new trim points.
func (v *Verifier) raiseStarts(points []retention.TrimPoint) {
	if v.scanned >= v.historyEnd || len(points) == 0 {
		return
	}

	// A pinned subtree can start later than the subtree around it, whose trim point may have replaced its own.
	history, trimmed := History{End: v.historyEnd, Pinned: v.gaps.pinned}, retention.NewTrimPoints(points)
	points = slices.Clip(points)
	for _, p := range history.Pinned.List() {
		points = append(points, retention.TrimPoint{Filter: p.Filter, Seq: trimmed.Of(p.Filter)})
	}

	var raised []retention.TrimPoint
	for _, p := range points {
		if v.gaps.starts.Of(p.Filter) > v.scanned {
			raised = append(raised, retention.TrimPoint{Filter: p.Filter, Seq: min(p.Seq, history.MaxStart(p.Filter))})
		}
	}
	v.gaps.starts = v.gaps.starts.With(raised...)
	v.gaps.highestStarts = v.gaps.highestStarts.With(raised...)
}

// pins returns History.Pinned for the positions. It is nil until a node has sent its trim points, because all that has
// ever expired would count as a gap. A node sends them when it opens a new subscription, or with its first progress.
func (v *Verifier) pins() *retention.TrimPoints {
	if v.gaps.pinned != nil || (!v.gaps.openedWithStarts && v.scanned == v.start) {
		return v.gaps.pinned
	}
	return v.gaps.highestStarts
}

// lowerStarts moves the starts back to the position, because another node may still have the messages after it.
func (v *Verifier) lowerStarts() {
	starts := slices.Clone(v.gaps.starts.List())
	for i := range starts {
		starts[i].Seq = min(starts[i].Seq, v.scanned+1)
	}
	v.gaps.starts = retention.NewTrimPoints(starts)
}
