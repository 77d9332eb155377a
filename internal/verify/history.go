package verify

import (
	"slices"

	"chorale/internal/retention"
)

// History describes a subscription that asks for whatever the cluster keeps, such as one from the first message. Each
// subtree with a trim point then starts at its oldest message. What was removed before that message is no gap.
//
// The start of a subtree moves with its trim point until the subscription gets there, but never beyond End. So the
// subscriber gets each subtree without holes, and all messages that were published after it subscribed.
//
// The zero value describes a subscription that asks for every message after its position.
type History struct {
	End    uint64                // the end of the stream when the subscription began
	starts []retention.TrimPoint // the first seq that is wanted of each subtree

	// Pinned, if not nil, has the seqs beyond which the starts don't move; see Position.PinHistory.
	Pinned *retention.TrimPoints
}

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

// widen replaces the subtrees with the whole stream.
// Position.Short uses it if the text of a position would be too long.
func (h History) widen() History {
	if last := retention.NewTrimPoints(h.starts).Highest(); last > 0 {
		h.starts = []retention.TrimPoint{{Filter: retention.WholeStream, Seq: last}}
	}
	if h.Pinned != nil {
		h.Pinned = h.Pinned.With(retention.TrimPoint{Filter: retention.WholeStream, Seq: h.Pinned.Highest()})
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
}

// lowerStarts moves the starts back to the position, because another node may still have the messages after it.
func (v *Verifier) lowerStarts() {
	starts := slices.Clone(v.gaps.starts.List())
	for i := range starts {
		starts[i].Seq = min(starts[i].Seq, v.scanned+1)
	}
	v.gaps.starts = retention.NewTrimPoints(starts)
}
