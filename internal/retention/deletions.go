package retention

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"math"
	"slices"

	"chorale/internal/strictjson"
	"chorale/internal/topic"
)

// Deletions records the topics that were deleted on request. It is immutable, and nil is the empty record. Its size
// doesn't grow with the number of deletions. See docs/decisions/deletion.md.
//
// A deleted topic has a trim point until the cluster forgets it. From then on, topic.View.First says that the messages
// with its ID are gone.
type Deletions struct {
	count   uint64
	before  uint64
	points  pages
	notices []*Notice // sorted by Number
}

// Deleted is a topic that a deletion removes. Its messages had seqs from First to Last.
type Deleted struct {
	ID          uint32
	Name        string
	First, Last uint64
}

// Count returns the number of deletions so far.
func (d *Deletions) Count() uint64 { return d.copy().count }

// Before returns a seq that is higher than those of all deleted messages, or 0 if there are none.
func (d *Deletions) Before() uint64 { return d.copy().before }

// Of returns the trim point of a topic that was deleted and isn't forgotten yet, or 0.
func (d *Deletions) Of(id uint32) uint64 {
	if d == nil {
		return 0
	}
	return d.points.of(id)
}

// Points ranges over the results of Of that aren't 0, by ascending ID.
func (d *Deletions) Points(yield func(TopicPoint) bool) { d.copy().points.all(yield) }

// Since returns the notices of the deletions after the first n. The caller must not change them.
func (d *Deletions) Since(n uint64) []*Notice {
	all := d.copy().notices
	i, _ := slices.BinarySearchFunc(all, n+1, func(x *Notice, number uint64) int { return cmp.Compare(x.Number, number) })
	return all[i:]
}

func (d *Deletions) copy() Deletions {
	if d == nil {
		return Deletions{}
	}
	return *d
}

// With returns a record that has one more deletion. It has removed the given topics, which match the filter, when the
// stream ended at the seq "end". There must be at least one topic.
func (d *Deletions) With(filter string, topics []Deleted, end uint64) *Deletions {
	next := d.copy()
	next.count++
	next.before = end + 1
	next.points = next.points.with(func(yield func(TopicPoint) bool) {
		for _, t := range topics {
			if !yield(TopicPoint{t.ID, end + 1}) {
				return
			}
		}
	})
	next.notices = Widen(slices.Concat(next.notices, noticesOf(next.count, end, filter, topics)))
	return &next
}

// Masked returns a record in which no notice shows the name of a topic that the filter matches.
func (d *Deletions) Masked(filter string) *Deletions {
	if d == nil {
		return nil
	}
	next := *d
	next.notices = slices.Clone(d.notices)
	for i, n := range d.notices {
		if !n.Masked() && topic.Overlap(filter, n.Filter) {
			next.notices[i] = new(*n)
			next.notices[i].Filter = mask(n.Filter)
		}
	}
	return &next
}

// WithPointsOf returns a record that also has the trim points of an older one. It is for readers whose table of topics
// is as old as that record.
func (d *Deletions) WithPointsOf(older *Deletions) *Deletions {
	if d == nil {
		return older
	}
	next := *d
	next.points = d.points.with(older.Points)
	return &next
}

func (d *Deletions) without(ids []uint32) *Deletions {
	next := d.copy()
	var changed bool
	if next.points, changed = next.points.without(ids); !changed {
		return d
	}
	return &next
}

// savedDeletions is the JSON form of Deletions.
type savedDeletions struct {
	Count  uint64 `json:"count,omitzero"`
	Before uint64 `json:"before,omitzero"`
	// Points has two uvarints for each topic: how many IDs were skipped since the previous topic, and the seq.
	Points  []byte    `json:"points,omitempty"`
	Notices []*Notice `json:"notices,omitempty"`
}

// MarshalJSON implements json.Marshaler.
func (d *Deletions) MarshalJSON() ([]byte, error) {
	s, next := savedDeletions{Count: d.count, Before: d.before, Notices: d.notices}, uint32(0)
	for p := range d.Points {
		s.Points = binary.AppendUvarint(binary.AppendUvarint(s.Points, uint64(p.ID-next)), p.Seq)
		next = p.ID + 1
	}
	return json.Marshal(s)
}

// UnmarshalJSON is the inverse of MarshalJSON.
func (d *Deletions) UnmarshalJSON(b []byte) error {
	var s savedDeletions
	if err := strictjson.Unmarshal(b, &s); err != nil {
		return err
	}
	var points []TopicPoint
	for next := uint64(0); len(s.Points) > 0; {
		skipped, n := binary.Uvarint(s.Points)
		seq, m := binary.Uvarint(s.Points[max(n, 0):])
		// The ID of a topic is less than the seq of its first message.
		if id := next + skipped; n <= 0 || m <= 0 || skipped >= seq || id >= min(seq, math.MaxUint32) || seq > s.Before {
			return fmt.Errorf("%w: the trim point of deleted topic %d is malformed", ErrBad, id)
		}
		points = append(points, TopicPoint{uint32(next + skipped), seq})
		next, s.Points = next+skipped+1, s.Points[n+m:]
	}
	for i, n := range s.Notices {
		if n == nil || n.Filter == "" || n.First == 0 || n.First > n.Last || n.Last >= s.Before || n.Number > s.Count ||
			i > 0 && n.Number < s.Notices[i-1].Number {
			return fmt.Errorf("%w: notice %d of deletions is malformed or out of order", ErrBad, i)
		}
	}
	*d = Deletions{count: s.Count, before: s.Before, points: pages(nil).with(slices.Values(points)), notices: s.Notices}
	return nil
}

// Deletions returns the record of the topics that were deleted on request.
func (t *TrimPoints) Deletions() *Deletions {
	if t == nil {
		return nil
	}
	return t.deletions
}

// WithDeletions returns a set whose Deletions is d.
func (t *TrimPoints) WithDeletions(d *Deletions) *TrimPoints {
	if d == t.Deletions() {
		return t
	}
	var out TrimPoints
	if t != nil {
		out = *t
	}
	out.deletions = d
	return &out
}
