package client

import (
	"fmt"
	"time"

	"chorale/api"
	"chorale/internal/topic"
	"chorale/internal/verify"
)

// Deletion is an event in the stream: the topics that match Filter have lost all their earlier messages. See
// SubscribeOptions.OnDeleted.
type Deletion struct {
	Seq  uint64
	Time time.Time
	// Filter is the part of the deleted filter that one of the subscription's filters matches. If the deletion overlaps
	// several of them, several events have the same Seq.
	Filter string
	// Erased means that the deletion is an erasure. Remove your own copies, too.
	Erased bool
	// Exact is false if the cluster no longer knows the filter, because it was erased, or because thousands of deletions
	// have followed. The event then only says that some topics of Filter may be gone. Don't delete anything because of it.
	Exact bool

	position *Position

	// In a group, these limit the event to the topics of one slot. The watermarks leave out the topics that had already
	// passed the event before the group's layout changed.
	slot       topic.Slot
	watermarks *verify.Watermarks
}

func newDeletion(d *api.Deletion) Deletion {
	return Deletion{
		Seq: d.Seq, Time: d.Time.AsTime().Local(), Filter: d.Filter, Erased: d.Erased, Exact: d.Exact,
	}
}

// Matches reports whether Filter matches a topic. Check Exact first.
//
// In a group, each slot gets its own event, which matches only the topics that are at this point in that slot.
func (d Deletion) Matches(name string) bool {
	if !d.slot.Has(name) || (d.watermarks != nil && d.watermarks.Has(name, d.Seq)) {
		return false
	}
	return topic.Covers(d.Filter, name)
}

// Position returns where a subscription can resume once the event is handled. That is still before Seq if another event
// with the same Seq follows. Lease.Commit then refuses outputs, so keep them for the commit of that later event.
// For an event without a subscription, it returns the zero Position.
func (d Deletion) Position() Position {
	if d.position == nil {
		return Position{}
	}
	return *d.position
}

// String describes the event in a sentence.
func (d Deletion) String() string {
	what := "deleted"
	if d.Erased {
		what = "erased"
	}
	if !d.Exact {
		return fmt.Sprintf("some topics of %s may have been %s up to seq %d", d.Filter, what, d.Seq)
	}
	return fmt.Sprintf("%s was %s at seq %d", d.Filter, what, d.Seq)
}

// Gap says that messages were removed before they could be delivered.
type Gap struct {
	// Filter matches the topics that may have lost messages with a seq in (After, Last].
	Filter      string
	After, Last uint64
	Cause       Cause
	// Certain means that Filter is the name of one topic, which has lost at least one such message. Otherwise, the gap can
	// be a false alarm: the cluster has forgotten the names of the topics, or only later messages could show them.
	Certain bool
}

func newGap(e verify.Expired) Gap {
	return Gap{Filter: e.Topic, After: e.After, Last: e.Last, Cause: Cause(e.Cause.String()), Certain: !e.Forgotten}
}

// String describes the gap in a sentence.
func (g Gap) String() string {
	cause := verify.CauseOf(string(g.Cause))
	return verify.Expired{Topic: g.Filter, After: g.After, Last: g.Last, Cause: cause, Forgotten: !g.Certain}.String()
}

// Cause says why messages are missing.
type Cause string

// The values of Gap.Cause.
const (
	// CauseExpired: a policy limits the age or the size of the messages.
	CauseExpired Cause = "expired"
	// CauseReplaced: the topic keeps only its last messages, and newer ones have replaced these.
	CauseReplaced Cause = "replaced"
	// CauseDeleted: the topics were deleted, and the reader can't do without them; see SubscribeOptions.StopAtDeleted.
	CauseDeleted Cause = "deleted"
)

// GapError is the ErrExpired of a read that has reached missing messages. Its position stays before them.
type GapError struct {
	Gap
	inLoad bool // Client.Load has its own option for gaps
}

// Error describes the gap, and names the option that passes it.
func (e *GapError) Error() string {
	if e.inLoad {
		return e.Gap.String() + "; to load the rest, set AllowGaps"
	}
	if e.Cause == CauseExpired {
		return e.Gap.String() + "; to continue without them, set OnExpired"
	}
	return e.Gap.String()
}

// Unwrap makes errors.Is find ErrExpired.
func (e *GapError) Unwrap() error { return ErrExpired }
