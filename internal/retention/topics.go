package retention

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"slices"

	"chorale/internal/strictjson"
)

// TopicPoint is the trim point of one topic under a rule with KeepLast. Seq-1 is the topic's last deleted message.
type TopicPoint struct {
	ID  uint32 `json:"id,omitzero"`
	Seq uint64 `json:"seq,omitzero"`
}

// TopicPoints is an immutable set of trim points by topic ID. nil is the empty set.
//
// There can be millions of these points, which is too many to send to clients. Clients get upper bounds instead: one
// TrimPoint per rule, at least as high as every point that the rule has set. See docs/decisions/keep-last.md.
type TopicPoints struct {
	version uint64
	bounds  *TrimPoints
	pages   []*page // a page without points is nil; versions share the pages that haven't changed
}

const pageLen = 256

type page [pageLen]uint64

// Version counts the calls of With that led to this set.
func (t *TopicPoints) Version() uint64 {
	if t == nil {
		return 0
	}
	return t.version
}

// Bounds returns upper bounds for the points: the point of a topic is at most Bounds().Of(name).
func (t *TopicPoints) Bounds() *TrimPoints {
	if t == nil {
		return nil
	}
	return t.bounds
}

// Of returns the point of a topic, or 0.
func (t *TopicPoints) Of(id uint32) uint64 {
	if t == nil || int(id/pageLen) >= len(t.pages) || t.pages[id/pageLen] == nil {
		return 0
	}
	return t.pages[id/pageLen][id%pageLen]
}

// With returns the next version of the set, which also has the given points. The filter must match the topics of these
// points. An existing point is never lowered.
func (t *TopicPoints) With(filter string, risen []TopicPoint) *TopicPoints {
	next := &TopicPoints{version: t.Version() + 1}
	own := map[*page]bool{}
	bound := TrimPoint{Filter: filter}
	if t != nil {
		next.pages = slices.Clone(t.pages)
	}
	for _, p := range risen {
		i := int(p.ID / pageLen)
		next.pages = append(next.pages, make([]*page, max(i+1-len(next.pages), 0))...)
		if old := next.pages[i]; !own[old] {
			next.pages[i] = new(page)
			if own[next.pages[i]] = true; old != nil {
				*next.pages[i] = *old
			}
		}
		next.pages[i][p.ID%pageLen] = max(next.Of(p.ID), p.Seq)
		bound.Seq = max(bound.Seq, p.Seq)
	}
	next.bounds = t.Bounds().With(bound)
	return next
}

// Without returns a copy of the set without the points of the given topics, which are being forgotten. The IDs must be
// ascending. All messages of these topics are already deleted by other trim points. So readers see no difference, and
// the version stays the same.
func (t *TopicPoints) Without(ids []uint32) *TopicPoints {
	ids = slices.DeleteFunc(slices.Clone(ids), func(id uint32) bool { return t.Of(id) == 0 })
	if len(ids) == 0 {
		return t
	}
	next := &TopicPoints{version: t.version, bounds: t.bounds, pages: slices.Clone(t.pages)}
	for len(ids) > 0 {
		i := ids[0] / pageLen
		p := *t.pages[i]
		for ; len(ids) > 0 && ids[0]/pageLen == i; ids = ids[1:] {
			p[ids[0]%pageLen] = 0
		}
		if next.pages[i] = nil; p != (page{}) {
			next.pages[i] = &p
		}
	}
	for n := len(next.pages); n > 0 && next.pages[n-1] == nil; n-- {
		next.pages = next.pages[:n-1]
	}
	return next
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
	return json.Marshal(s)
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
		var p page
		for i := range p {
			seq, n := binary.Uvarint(s.Seqs)
			if n <= 0 || seq > t.bounds.Highest() {
				return fmt.Errorf("%w: the trim point of topic %d is malformed or above all bounds", ErrBad, len(t.pages)*pageLen+i)
			}
			p[i], s.Seqs = seq, s.Seqs[n:]
		}
		if t.pages = append(t.pages, nil); p != (page{}) {
			t.pages[len(t.pages)-1] = &p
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

// OfTopic is like Of, but includes the topic's point in PerTopic.
func (t *TrimPoints) OfTopic(id uint32, name string) uint64 {
	return max(t.Of(name), t.PerTopic().Of(id))
}
