package retention

import (
	"encoding/binary"
	"fmt"
	"slices"

	"chorale/internal/strictjson"
)

// TopicPoint is the trim point of one topic under a rule with KeepLast. Seq-1 is the topic's last replaced message.
type TopicPoint struct {
	ID  uint32 `json:"id,omitzero"`
	Seq uint64 `json:"seq,omitzero"`
}

// TopicPoints is an immutable set of trim points by topic ID. nil is the empty set.
//
// There can be millions of these points, which is too many to send to clients. Clients get upper bounds instead: one
// TrimPoint per rule, at least as high as every point that the rule has set. See internal/retention/DESIGN.md.
type TopicPoints struct {
	version uint64
	bounds  *TrimPoints
	pages   pages
}

// Version counts the calls of With that led to this set.
// A subscriber's position carries it, so that it resumes only on a node that knows the same replacements.
func (t *TopicPoints) Version() uint64 {
	if t == nil {
		return 0
	}
	return t.version
}

// Bounds returns upper bounds for the points: the point of a topic is at most Bounds().Of(name). The exception is
// a point whose messages have also expired or were deleted; see TrimPoints.DropBounds.
func (t *TopicPoints) Bounds() *TrimPoints {
	if t == nil {
		return nil
	}
	return t.bounds
}

// Of returns the point of a topic, or 0.
func (t *TopicPoints) Of(id uint32) uint64 {
	if t == nil {
		return 0
	}
	return t.pages.of(id)
}

// With returns the next version of the set, which also has the given points. The filter must match the topics of these
// points. An existing point is never lowered.
func (t *TopicPoints) With(filter string, risen []TopicPoint) *TopicPoints {
	next := &TopicPoints{version: t.Version() + 1}
	if t != nil {
		next.pages = t.pages
	}
	next.pages = next.pages.with(slices.Values(risen))

	bound := TrimPoint{Filter: filter}
	for _, p := range risen {
		bound.Seq = max(bound.Seq, p.Seq)
	}
	next.bounds = t.Bounds().With(bound)
	return next
}

// Without returns a copy of the set without the points of the given topics, which are being forgotten. The IDs must be
// ascending. All messages of these topics are already deleted by other trim points. So readers see no difference, and
// the version stays the same.
func (t *TopicPoints) Without(ids []uint32) *TopicPoints {
	if t == nil {
		return nil
	}
	rest, changed := t.pages.without(ids)
	if !changed {
		return t
	}
	return &TopicPoints{version: t.version, bounds: t.bounds, pages: rest}
}

// savedTopicPoints is the JSON form of TopicPoints.
type savedTopicPoints struct {
	Version uint64      `json:"version,omitzero"`
	Bounds  []TrimPoint `json:"bounds,omitempty"`
	Seqs    []byte      `json:"seqs,omitempty"` // a uvarint for each ID, from 0 on
}

// MarshalJSON implements json.Marshaler.
func (t *TopicPoints) MarshalJSON() ([]byte, error) {
	s := savedTopicPoints{Version: t.version, Bounds: t.bounds.List()}
	for id := range len(t.pages) * pageLen {
		s.Seqs = binary.AppendUvarint(s.Seqs, t.Of(uint32(id)))
	}
	return strictjson.Marshal(s)
}

// UnmarshalJSON is the inverse of MarshalJSON.
func (t *TopicPoints) UnmarshalJSON(b []byte) error {
	var s savedTopicPoints
	if err := strictjson.Unmarshal(b, &s); err != nil {
		return err
	}
	if err := Check(s.Bounds); err != nil {
		return err
	}

	*t = TopicPoints{version: s.Version, bounds: NewTrimPoints(s.Bounds)}
	for len(s.Seqs) > 0 {
		var p pageSeqs
		for i := range p {
			seq, n := binary.Uvarint(s.Seqs)
			if n <= 0 {
				return fmt.Errorf("%w: the trim point of topic %d is malformed", ErrBad, len(t.pages)*pageLen+i)
			}
			p[i] = seq
			s.Seqs = s.Seqs[n:]
		}

		t.pages = append(t.pages, nil)
		if p != (pageSeqs{}) {
			t.pages[len(t.pages)-1] = &page{own: &p}
		}
	}
	return nil
}

// PerTopic returns the trim points of individual topics. They are set by rules with KeepLast.
func (t *TrimPoints) PerTopic() *TopicPoints {
	if t == nil {
		return nil
	}
	return t.perTopic
}

// WithPerTopic returns a set whose PerTopic is p.
func (t *TrimPoints) WithPerTopic(p *TopicPoints) *TrimPoints {
	if p == t.PerTopic() {
		return t
	}

	var out TrimPoints
	if t != nil {
		out = *t
	}
	out.perTopic = p
	return &out
}

// DropBounds returns a set without the chosen bounds of PerTopic. Something else must have removed all messages that
// were replaced below them. So readers see no difference, and the version stays the same.
func (t *TrimPoints) DropBounds(chosen func(TrimPoint) bool) *TrimPoints {
	old := t.PerTopic()
	rest := old.Bounds().DropPoints(chosen)
	if rest == old.Bounds() {
		return t
	}
	return t.WithPerTopic(&TopicPoints{version: old.version, bounds: rest, pages: old.pages})
}

// OfTopic is like Of, but includes the topic's points in PerTopic and in Deletions.
func (t *TrimPoints) OfTopic(id uint32, name string) uint64 {
	return max(t.Of(name), t.PerTopic().Of(id), t.Deletions().Of(id))
}

// Without returns a set without the points of the given topics, which are being forgotten. The IDs must be ascending.
func (t *TrimPoints) Without(ids []uint32) *TrimPoints {
	return t.WithPerTopic(t.PerTopic().Without(ids)).WithDeletions(t.Deletions().without(ids))
}
