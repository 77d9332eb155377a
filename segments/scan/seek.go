package scan

import "chorale/segments/format"

// This file turns a time into a seq, for reads that start or end at a time. It reads only the time indexes, in which an
// Instant has the first and last seq with one time. Each file (part) of a range has only some of the topics, so all of
// them must be searched.

// SeekTime finds the first message whose time is t or later, and returns its seq minus 1. The range must contain such a
// message. If the messages around that time were removed, their times are unknown, and the result lies between low and
// high. SeekTime returns the same errors as Open and Load. It ignores the selection of q, and uses q just to count
// the bytes read.
//
// A subscription can't send keep-alives before it knows where it starts. So the few requests of a seek don't queue
// behind those of a crowd.
func (s *Scanner) SeekTime(q *Query, r Range, t int64) (low, high uint64, err error) {
	q.urgent = true
	c, err := s.refFiles(q, r, r.First-1)
	if err != nil {
		return 0, 0, err
	}
	defer c.Close()

	// The directory has the first and last time of each page of the time index. Only pages around t must be read.
	seek := timeSeek{t: t, first: r.First, before: r.First - 1, at: r.Last}
	around := make([][]format.Page, len(c.parts))
	for i, p := range c.parts {
		for _, page := range p.dir.TimePages {
			seek.note(page.First, page.FirstTime)
			seek.note(page.Last, page.LastTime)
			if page.FirstTime < t && t <= page.LastTime {
				around[i] = append(around[i], page.Page)
			}
		}
		c.prefetchIndex(p, around[i])
	}

	for i, p := range c.parts {
		for _, page := range around[i] {
			if err := seek.read(c, p, page); err != nil {
				return 0, 0, err
			}
		}
	}
	return seek.before, max(seek.before, seek.at-1), nil
}

// timeSeek finds the first message with time t or later.
type timeSeek struct {
	t      int64
	first  uint64 // of the range
	before uint64 // the last seq that is known to have a time before t
	at     uint64 // the first seq that is known to have time t or later
}

// note tightens the search bounds, given one message. Its seq is relative to the range.
func (s *timeSeek) note(seq uint32, time int64) {
	if time < s.t {
		s.before = max(s.before, s.first+uint64(seq))
	} else {
		s.at = min(s.at, s.first+uint64(seq))
	}
}

// read tightens the search bounds, using a page of the time index.
func (s *timeSeek) read(c *Scan, p *part, page format.Page) error {
	leaves, err := c.table(p, page)
	if err != nil {
		return err
	}
	return c.eachLeaf(p, page, leaves, format.LeavesAround(leaves, s.t), func(i int, b []byte) error {
		return c.reportDamage(p.file, p.file.EachInstant(leaves[i], b, func(x format.Instant) {
			s.note(x.First, x.Time)
			s.note(x.Last, x.Time)
		}))
	})
}
