package replica

import (
	"fmt"
	"slices"
	"strings"

	"chorale/internal/disk"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/raftfsm"
	"chorale/segments"
	"chorale/tip"
)

// FewTopics is how many topic names a listing looks up to avoid work that grows with all topics.
const FewTopics = 4096

// Catalog lists the topics and the files that a node has. It is safe for concurrent use.
type Catalog struct {
	fsm     *raftfsm.FSM
	topics  *topic.Table
	tip     *tip.Tip
	history *segments.History
}

// TipFirst returns the oldest seq in the tip.
func (c *Catalog) TipFirst() uint64 { return c.tip.First() }

// Files returns the files of the manifest. The caller must not change them.
func (c *Catalog) Files() []segments.FileMeta { return c.history.Manifest().Files }

// FileStates lists the files of the manifest in order, and says where this node reads each from.
func (c *Catalog) FileStates() []segments.FileState { return c.history.Files() }

// ExplainFiles passes to take what a reader of the filter would read from each range of files in the seqs (after,
// until]. Unlike Subscription.Explain, it ignores the tip, and counts expired messages that are still in the files. It
// returns the errors of segments.History.Explain, or ErrInvalid.
func (c *Catalog) ExplainFiles(filter string, after, until uint64, take func(segments.Plan) error) error {
	f, err := topic.ParseFilters(filter)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrInvalid, err)
	}

	after = max(after+1, c.history.Oldest()) - 1
	return c.history.Explain(topic.NewSelection(c.topics, f), segments.TrimPoints{}, after, until, take)
}

// OpenFile opens a data file by its hash. The error wraps segments.ErrNotHere if this node doesn't have it. The
// caller closes the file.
func (c *Catalog) OpenFile(h segments.Hash) (disk.File, segments.FileMeta, error) {
	return c.history.OpenFile(h)
}

// Topic has the statistics of a topic.
type Topic struct {
	Name string
	raftfsm.TopicStats
	TrimPoint uint64 // 0 if the topic has no trim point
}

// Topics lists the topics that match the filters, sorted by name. Without filters, it lists all topics.
func (c *Catalog) Topics(filters ...string) ([]Topic, error) {
	if len(filters) == 0 {
		filters = topic.Everything()
	}
	list, err := c.TopicList(filters...)
	if err != nil {
		return nil, err
	}
	return list.Sorted(func() error { return nil })
}

// ListingCost returns at most how many topics Topics or TopicList must check for these filters. A listing is charged
// that much of its caller's read quota.
func (c *Catalog) ListingCost(filters ...string) int64 {
	all := int64(c.topics.Count())
	if f, err := topic.ParseFilters(filters...); err == nil {
		if _, ok := c.topics.View().Find(f, FewTopics); ok {
			return min(FewTopics, all)
		}
	}
	return all
}

// TopicList is a snapshot of some topics. It is safe for concurrent use. Release it soon: until then, changed
// statistics are in memory twice.
//
// A position here is an index into the list. The topic table gives up a search that needs many lookups. The list then
// spans all IDs, and At tests each against the filters.
type TopicList struct {
	filters *topic.Filters
	names   *topic.View

	found bool                 // if false, the list has a position for each ID
	ids   []uint32             // the ID at each position, if found is true
	few   []raftfsm.TopicStats // the stats at each position, if there are few
	stats raftfsm.Stats        // otherwise the stats of all IDs

	trimPoints *retention.TrimPoints
	oldest     uint64 // of the whole stream
}

// TopicList returns the topics that match the filters. It copies their statistics only if they are few.
func (c *Catalog) TopicList(filters ...string) (*TopicList, error) {
	f, err := topic.ParseFilters(filters...)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	l := &TopicList{filters: f, trimPoints: c.fsm.TrimPoints(), oldest: c.fsm.Oldest(), names: c.topics.View()}

	// For a few topics, copy only their statistics, and avoid a snapshot of all.
	l.ids, l.found = l.names.Find(f, FewTopics)
	if l.found {
		l.few, l.found = c.fsm.TopicStatsOf(l.names, l.ids)
		if l.found {
			return l, nil
		}
	}

	l.stats, _ = c.fsm.AllTopicStats()
	l.names = c.topics.View()
	l.ids, l.found = l.names.FindFew(f)
	return l, nil
}

// Len returns the number of positions in the list. Some of them may be empty.
func (l *TopicList) Len() uint32 {
	if l.found {
		return uint32(len(l.ids))
	}
	return l.stats.Len()
}

// At returns the topic at a position, or false if the position is empty. The position must be below Len.
func (l *TopicList) At(position uint32) (Topic, bool) {
	id := position
	if l.found {
		id = l.ids[position]
	}

	var stats raftfsm.TopicStats
	switch {
	case l.few != nil:
		stats = l.few[position]
	case id < l.stats.Len():
		stats = l.stats.At(id)
	default: // the topic is newer than the snapshot
		return Topic{}, false
	}

	name := l.names.Name(id)
	// IDs are reused. If the name is newer than the statistics, they belong to a topic that was forgotten.
	if l.names.First(id) > stats.LastSeq || stats.Deleted() || !l.filters.Match(name) {
		return Topic{}, false
	}
	if stats.LastSeq < l.oldest || l.trimPoints.Expired(l.names, id, stats.LastSeq) {
		return Topic{}, false
	}
	return Topic{name, stats, l.trimPoints.OfTopic(id, name)}, true
}

// Sorted returns the topics, sorted by name. It calls step between short pieces of its work, and stops at an error.
func (l *TopicList) Sorted(step func() error) (topics []Topic, err error) {
	calls := 0
	proceed := func() bool {
		if calls++; calls%FewTopics == 0 && err == nil {
			err = step()
		}
		return err == nil
	}

	for i := uint32(0); i < l.Len() && proceed(); i++ {
		if t, ok := l.At(i); ok {
			topics = append(topics, t)
		}
	}

	slices.SortFunc(topics, func(a, b Topic) int {
		if !proceed() {
			return 0 // equal elements end the sort soon
		}
		return strings.Compare(a.Name, b.Name)
	})
	return topics, err
}
