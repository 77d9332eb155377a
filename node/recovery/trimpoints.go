package recovery

import (
	"chorale/internal/idmap"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
)

// This file makes a cursor leave out the messages that have expired, or were replaced or deleted on request. Here, all
// three count as deleted. A topic's trim point is the first seq that the cluster keeps of it. Files can still have
// earlier messages, until they are rewritten. So the cursor filters what it has read, and tells its caller the trim
// points that explain the missing messages.

// trimmer removes deleted messages from what was read. It is not safe for concurrent use.
type trimmer struct {
	topics *topic.View
	points *retention.TrimPoints
	ids    idmap.Cache[uint64] // trim points by topic ID; filled on demand
	// newest is the view that belongs to t.points. It can have forgotten a deleted topic that t.topics still knows.
	newest *topic.View
}

// cachedTrimPoints limits trimmer.ids.
var cachedTrimPoints = idmap.Limits{Soft: 256, Hard: 3 << 16}

func (t *trimmer) dropCache() { t.ids = idmap.Cache[uint64]{} }

// set takes the results of Source.current.
func (t *trimmer) set(points *retention.TrimPoints, newest *topic.View) {
	if points != t.points {
		t.points = points
		t.dropCache()
	}
	t.newest = newest
}

// of returns the trim point of a topic.
func (t *trimmer) of(id uint32) uint64 { return max(t.expiredBefore(id), t.deletedBefore(id)) }

// deletedBefore returns the trim point that deletions give a topic. It needs no cache.
//
// Once the topic is forgotten, the newest view hides its messages: a free ID never begins, and a reused one begins
// later.
func (t *trimmer) deletedBefore(id uint32) uint64 {
	return max(t.newest.First(id), t.points.Deletions().Of(id))
}

// expiredBefore returns at least the trim point that retention gives a topic.
func (t *trimmer) expiredBefore(id uint32) uint64 {
	if point := t.ids.Get(id); point != nil {
		return *point
	}
	point := t.points.OfID(t.topics, id)
	t.ids.Add(id, point, cachedTrimPoints)
	return point
}

// keeps reports whether retention keeps a message. That is the case if the message's seq is at least
// its topic's trim point.
func (t *trimmer) keeps(r message.Record) bool {
	// ExpiredBefore and Before are the highest trim points of any topic. Newer messages need no lookup.
	seq, id := r.Seq(), r.Topic()
	return (seq >= t.points.ExpiredBefore() || seq >= t.expiredBefore(id)) &&
		(seq >= t.points.Deletions().Before() || seq >= t.deletedBefore(id))
}

// trim removes deleted messages from the padded records in dst[start:]. It returns the shortened dst and the number of
// remaining records. All records must have seq > after.
func (t *trimmer) trim(dst []byte, start, count int, after uint64) ([]byte, int) {
	if t.points.ExpiredBefore() <= after+1 {
		t.dropCache()
	}
	if t.points.Highest() <= after+1 {
		return dst, count
	}
	return keepRecords(dst, start, t.keeps)
}

// keepRecords filters the padded records in dst[start:] in place, and counts those that remain.
func keepRecords(dst []byte, start int, keep func(message.Record) bool) ([]byte, int) {
	to, count := start, 0
	for from := start; from < len(dst); {
		size := message.Record(dst[from:]).Size()
		stride := message.Stride(size)
		if keep(message.Record(dst[from : from+size])) {
			if to < from {
				copy(dst[to:], dst[from:from+stride])
			}
			to += stride
			count++
		}
		from += stride
	}
	return dst[:to], count
}

// reportTrimPoints queues each unreported trim point that may hide a message with seq > after. See NewTrimPoints.
func (c *Cursor) reportTrimPoints(after uint64) {
	if c.trimmer.points.ExpiredBefore() <= after+1 {
		return
	}

	for _, f := range c.trimmer.points.List() {
		if f.Seq > after+1 && c.reported[f.Filter] < f.Seq {
			if c.reported == nil {
				c.reported = map[string]uint64{}
			}
			c.reported[f.Filter] = f.Seq
			c.unread = append(c.unread, f)
		}
	}
}

// NewTrimPoints returns the trim points that the cursor has come across since the last call, even for unselected
// topics. A client uses them to tell deleted messages from lost ones.
func (c *Cursor) NewTrimPoints() []retention.TrimPoint {
	points := c.unread
	c.unread = nil
	return points
}

// TrimPoints returns the trim points that the last read has applied.
func (c *Cursor) TrimPoints() *retention.TrimPoints { return c.trimmer.points }

// oldestWanted returns the first seq that the cursor needs to read. All earlier matching messages are deleted. The
// result is 0 if the cursor has passed all trim points.
func (c *Cursor) oldestWanted() uint64 {
	f := c.source.trimPoints()
	if f.ExpiredBefore() <= c.pos+1 {
		return 0
	}

	if c.oldestFor != f {
		c.oldestFor = f
		c.oldest = f.Oldest(c.filters.Canonical())
	}
	return c.oldest
}

// skip moves the cursor past a part of the stream in which all matching messages are deleted.
func (c *Cursor) skip() bool {
	oldest := c.oldestWanted()
	if oldest <= c.pos+1 {
		return false
	}

	before := c.pos
	c.closeReader()
	c.pos = oldest - 1
	c.endValues()

	c.trimmer.set(c.oldestFor, c.source.Topics.View())
	c.reportTrimPoints(before)
	return true
}

func (s Source) trimPoints() *retention.TrimPoints {
	if s.TrimPoints == nil {
		return nil
	}
	return s.TrimPoints()
}

// current returns the trim points, and a view of the topics from the same moment. With an older view, a topic that was
// deleted and forgotten would come back. With a newer one, it could vanish without a tombstone.
func (s Source) current() (*retention.TrimPoints, *topic.View) {
	for {
		points, view := s.trimPoints(), s.Topics.View()
		if s.trimPoints().Deletions() == points.Deletions() {
			return points, view
		}
	}
}
