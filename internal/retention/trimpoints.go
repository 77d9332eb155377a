package retention

import (
	"fmt"
	"slices"
	"strings"

	"chorale/internal/strictjson"
	"chorale/internal/topic"
)

// TrimPoint says that all messages before Seq are removed if Filter matches their topic.
type TrimPoint struct {
	Filter string `json:"filter,omitzero"` // a/b/**, a/b, or ** for the whole stream
	Seq    uint64 `json:"seq,omitzero"`
}

// Name returns the filter without a trailing "/**", or "" for the whole stream.
func (p TrimPoint) Name() string {
	name, _ := cutSubtree(p.Filter)
	return name
}

// TrimPoints says which messages count as removed, even if they are still stored. If several points apply to a topic,
// the highest wins: with a/** at 100 and a/b at 300, a/b begins at seq 300, and a/c at 100.
//
// The set is immutable. nil is the empty set.
type TrimPoints struct {
	list    []TrimPoint       // sorted by filter
	topics  map[string]uint64 // trim points of single topics
	below   map[string]uint64 // trim points of subtrees, keyed by the subtree's root
	highest uint64            // the highest seq in list

	// These have trim points by topic ID instead of by filter.
	perTopic  *TopicPoints // from rules with KeepLast
	deletions *Deletions   // from deletions on request
}

// NewTrimPoints returns a set of the given trim points. It omits a point if a wider filter has the
// same or a higher seq.
func NewTrimPoints(list []TrimPoint) *TrimPoints {
	all := &TrimPoints{topics: map[string]uint64{}, below: map[string]uint64{}}
	for _, p := range list {
		name, below := cutSubtree(p.Filter)
		into := all.topics
		if below {
			into = all.below
		}
		into[name] = max(into[name], p.Seq)
	}

	out := &TrimPoints{topics: map[string]uint64{}, below: map[string]uint64{}}
	for name, seq := range all.topics {
		if all.above(name) < seq {
			out.topics[name] = seq
			out.list = append(out.list, TrimPoint{name, seq})
		}
	}
	for name, seq := range all.below {
		if name == "" {
			out.below[name] = seq
			out.list = append(out.list, TrimPoint{WholeStream, seq})
		} else if all.above(parent(name)) < seq {
			out.below[name] = seq
			out.list = append(out.list, TrimPoint{name + "/" + WholeStream, seq})
		}
	}

	slices.SortFunc(out.list, func(a, b TrimPoint) int { return strings.Compare(a.Filter, b.Filter) })
	for _, p := range out.list {
		out.highest = max(out.highest, p.Seq)
	}

	if len(out.list) == 0 {
		return nil
	}
	return out
}

// savedTrimPoints is the JSON form of TrimPoints.
type savedTrimPoints struct {
	List      []TrimPoint  `json:"list,omitempty"`
	PerTopic  *TopicPoints `json:"per_topic,omitzero"`
	Deletions *Deletions   `json:"deletions,omitzero"`
}

// MarshalJSON implements json.Marshaler.
func (t *TrimPoints) MarshalJSON() ([]byte, error) {
	return strictjson.Marshal(savedTrimPoints{t.List(), t.PerTopic(), t.Deletions()})
}

// UnmarshalJSON is the inverse of MarshalJSON.
func (t *TrimPoints) UnmarshalJSON(b []byte) error {
	var s savedTrimPoints
	if err := strictjson.Unmarshal(b, &s); err != nil {
		return err
	}

	ofStream := func(p TrimPoint) bool { return p.Filter == WholeStream }
	if err := Check(slices.DeleteFunc(slices.Clone(s.List), ofStream)); err != nil {
		return err
	}

	if all := NewTrimPoints(s.List).WithPerTopic(s.PerTopic).WithDeletions(s.Deletions); all != nil {
		*t = *all
	}
	return nil
}

// parent returns the name one level up, or "".
func parent(name string) string {
	return name[:max(strings.LastIndexByte(name, '/'), 0)]
}

// above returns the highest trim point of all subtrees that contain the name.
func (t *TrimPoints) above(name string) (seq uint64) {
	for ; name != ""; name = parent(name) {
		seq = max(seq, t.below[name])
	}
	return max(seq, t.below[""])
}

// With returns a set that also contains the given trim points. It never lowers an existing trim point.
func (t *TrimPoints) With(risen ...TrimPoint) *TrimPoints {
	if len(risen) == 0 {
		return t
	}
	next := NewTrimPoints(append(slices.Clone(t.List()), risen...))
	return next.WithPerTopic(t.PerTopic()).WithDeletions(t.Deletions())
}

// DropPoints returns a set without the chosen points of List. Their messages come back, unless something else has
// removed them too.
func (t *TrimPoints) DropPoints(chosen func(TrimPoint) bool) *TrimPoints {
	rest := slices.DeleteFunc(slices.Clone(t.List()), chosen)
	if len(rest) == len(t.List()) {
		return t
	}
	return NewTrimPoints(rest).WithPerTopic(t.PerTopic()).WithDeletions(t.Deletions())
}

// Of returns the trim point of a topic. For a filter, it returns the highest trim point that applies to all
// matching topics. Both 0 and 1 mean that the trim point deletes nothing. Of ignores PerTopic; see OfTopic.
func (t *TrimPoints) Of(filter string) uint64 {
	if t == nil {
		return 0
	}
	return max(t.topics[filter], t.above(filter))
}

// Expired reports whether a limit on age or size has removed a message of a topic. If that is the topic's last message,
// the topic no longer exists.
func (t *TrimPoints) Expired(topics *topic.View, id uint32, seq uint64) bool {
	return t != nil && seq < t.highest && seq < t.Of(topics.Name(id))
}

// OfID returns the trim point for the messages with the given topic ID. IDs are reused, so the result is at
// least the first seq of the topic that has the ID now. Earlier messages with this ID belong to forgotten
// topics and count as removed.
func (t *TrimPoints) OfID(topics *topic.View, id uint32) uint64 {
	return max(topics.First(id), t.OfTopic(id, topics.Name(id)))
}

// InFile returns the trim points for the topics of data files, given their ID and their name in a file. The view must
// be at least as new as the files. If it is nil, no topic counts as forgotten.
func (t *TrimPoints) InFile(topics *topic.View) func(id uint32, name string) uint64 {
	if topics == nil {
		return t.OfTopic
	}
	return func(id uint32, name string) uint64 { return max(topics.First(id), t.OfTopic(id, name)) }
}

// WithOldest returns a set that also hides all messages before the given seq.
func (t *TrimPoints) WithOldest(oldest uint64) *TrimPoints {
	if oldest <= 1 {
		return t
	}
	return t.With(TrimPoint{WholeStream, oldest})
}

// List returns the trim points, sorted by filter, except those in PerTopic. The caller must not change the list.
func (t *TrimPoints) List() []TrimPoint {
	if t == nil {
		return nil
	}
	return t.list
}

// Filters returns filters that match at least the topics that have a trim point, including those in PerTopic.
// It ignores Deletions.
func (t *TrimPoints) Filters() *topic.Filters {
	var list []string
	for _, p := range slices.Concat(t.List(), t.PerTopic().Bounds().List()) {
		list = append(list, p.Filter)
	}
	f, err := topic.ParseFilters(list...)
	if err != nil || slices.Contains(list, WholeStream) { // an error means that there are none, or too many for one set
		return topic.EveryTopic()
	}
	return f
}

// Highest returns the highest seq. No message at or after it is removed.
func (t *TrimPoints) Highest() uint64 { return max(t.ExpiredBefore(), t.Deletions().Before()) }

// ExpiredBefore is like Highest, but ignores Deletions.
func (t *TrimPoints) ExpiredBefore() uint64 {
	if t == nil {
		return 0
	}
	return max(t.highest, t.perTopic.Bounds().Highest())
}

// Reach returns the highest trim point that applies to the named topic or to any topic below it. In that
// subtree, no message at or after the returned seq is removed. The name "" means all topics. Reach ignores Deletions.
func (t *TrimPoints) Reach(name string) (seq uint64) {
	if t == nil || name == "" {
		return t.ExpiredBefore()
	}

	seq = max(t.Of(name), t.perTopic.Bounds().Reach(name))

	// The list is sorted by filter, so the points below the name are adjacent.
	below := name + "/"
	at, _ := slices.BinarySearchFunc(t.list, below, func(one TrimPoint, prefix string) int {
		return strings.Compare(one.Filter, prefix)
	})
	for ; at < len(t.list) && strings.HasPrefix(t.list[at].Filter, below); at++ {
		seq = max(seq, t.list[at].Seq)
	}
	return seq
}

// DeletesAfter reports whether a message that comes after seq and matches the filters may have expired or been
// replaced. It ignores Deletions.
func (t *TrimPoints) DeletesAfter(seq uint64, filters []string) bool {
	return t.ExpiredBefore() > seq+1 && slices.ContainsFunc(filters, func(filter string) bool {
		prefix, _, _ := strings.Cut(filter, "*")
		return t.Reach(strings.TrimSuffix(prefix, "/")) > seq+1
	})
}

// Oldest returns the lowest trim point of the filters. All matching messages before that seq have expired. It returns 0
// if one of the filters has no trim point.
func (t *TrimPoints) Oldest(filters []string) uint64 {
	if t == nil || len(filters) == 0 {
		return 0
	}

	oldest := t.Of(filters[0])
	for _, other := range filters[1:] {
		oldest = min(oldest, t.Of(other))
	}
	return oldest
}

// Check returns an ErrBad if the trim point is invalid.
func (p TrimPoint) Check() error {
	if p.Seq == 0 {
		return fmt.Errorf("%w: the trim point for %q is 0", ErrBad, p.Filter)
	}
	return CheckFilter(p.Filter)
}

// Check returns an ErrBad if the list is invalid.
func Check(list []TrimPoint) error {
	for i, one := range list {
		if err := one.Check(); err != nil {
			return err
		}
		if i > 0 && list[i-1].Filter >= one.Filter {
			return fmt.Errorf("%w: the trim point for %q occurs twice or out of order", ErrBad, one.Filter)
		}
	}
	return nil
}
