package history

import "strings"

// The checkers work on a stream that keeps its removed messages. The types in this file say when and why each was
// removed, so that a checker can tell whether a reader was allowed to miss it.

// DeletionTopic has one record for each deletion.
const DeletionTopic = "_deletions"

// Fate says what became of a message. Clients never see it. Each field is the last seq of the stream at the time of
// the event, or 0.
type Fate struct {
	Expired   uint64 `json:"-"` // a limit on age or size has first covered the message
	Replaced  uint64 `json:"-"` // its topic keeps only its last messages
	Deleted   uint64 `json:"-"` // this is also the seq of the deletion
	Erased    uint64 `json:"-"` // likewise; the message may have been removed before
	Forgotten uint64 `json:"-"` // its topic was forgotten or deleted
}

// Removed reports whether the message has left the stream.
func (f Fate) Removed() bool { return f.Expired != 0 || f.Replaced != 0 || f.Deleted != 0 }

// Lost reports whether retention took the message before any deletion did. Nothing else may cause a gap.
func (f Fate) Lost() bool { return f.Expired != 0 && (f.Deleted == 0 || f.Expired < f.Deleted) }

// By leaves out what happened after the stream had passed a seq. With 0, it leaves out nothing.
// Pass a reader's horizon: a later removal can't explain why it has missed the message.
func (f Fate) By(horizon uint64) Fate {
	for _, at := range []*uint64{&f.Expired, &f.Replaced, &f.Deleted, &f.Erased, &f.Forgotten} {
		if horizon != 0 && *at > horizon {
			*at = 0
		}
	}
	return f
}

// Deletion is a deletion as the committed log has it.
type Deletion struct {
	// Filters has the filter of the request, and those of its copies, such as dead letters. Announced has the ones that
	// readers must hear of.
	Filters, Announced []string
	Erase              bool
	// Masked is the seq of the first erasure that may have taken a name out of this deletion's events, or 0.
	Masked uint64
}

// Event is a deletion as a reader got it.
type Event struct {
	Seq    uint64 `json:"seq"`
	Filter string `json:"filter"`
	Erased bool   `json:"erased,omitempty"`
	Exact  bool   `json:"exact,omitempty"`
	// Follows is how many messages the session had delivered before.
	Follows int `json:"follows"`
}

// Reserved reports whether the message is in one of Chorale's own topics.
func (m Message) Reserved() bool { return strings.HasPrefix(m.Topic, "_") }
