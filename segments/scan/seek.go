package scan

import (
	"cmp"
	"slices"

	"chorale/internal/message"
)

// SeekTime finds the first message whose time is t or later, and returns its seq minus 1. The range must contain such a
// message. If the messages around that time are deleted, their times are unknown, and the result lies between low and
// high. SeekTime returns the same errors as Open and Load. It ignores the selection of q, and uses q just to count
// the bytes read.
func (s *Scanner) SeekTime(q *Query, r Range, t int64) (low, high uint64, err error) {
	c, err := s.hold(q, r, r.First-1)
	if err != nil {
		return 0, 0, err
	}
	defer c.Close()
	seek := timeSeek{t: t, first: r.First, before: r.First - 1, at: r.Last}
	for _, p := range c.parts {
		for i, page := range p.dir.BlockPages {
			if seek.narrow(page.First, page.Last, page.FirstTime, page.LastTime) {
				c.pages = append(c.pages, p.pageRef(i))
			}
		}
	}
	for len(c.pages) > 0 {
		if err := c.readPages(len(c.blocks)); err != nil {
			return 0, 0, err
		}
	}
	mixed := slices.DeleteFunc(c.blocks, func(e extent) bool {
		return !seek.narrow(e.First, e.Last, e.FirstTime, e.LastTime)
	})
	// Start with the largest blocks, because they narrow the search the most.
	slices.SortStableFunc(mixed, func(a, b extent) int { return cmp.Compare(b.Bytes, a.Bytes) })
	for _, e := range mixed {
		if seek.before+1 == seek.at {
			break
		}
		if r.First+uint64(e.Last) <= seek.before || r.First+uint64(e.First) >= seek.at {
			continue
		}
		if err := c.reportDamage(e.part.file, seek.read(c, e)); err != nil {
			return 0, 0, err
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

// narrow tightens the search bounds, given the first and the last message of a block or of a page of blocks. Their seqs
// are relative to the range. It reports whether time s.t lies between them. All blocks for which it does are in one row
// group.
func (s *timeSeek) narrow(first, last uint32, firstTime, lastTime int64) (mixed bool) {
	s.note(s.first+uint64(first), firstTime)
	s.note(s.first+uint64(last), lastTime)
	return firstTime < s.t && s.t <= lastTime
}

// note tightens the search bounds, given one message.
func (s *timeSeek) note(seq uint64, time int64) {
	if time < s.t {
		s.before = max(s.before, seq)
	} else {
		s.at = min(s.at, seq)
	}
}

// read tightens the search bounds, using the records of a block.
func (s *timeSeek) read(c *Scan, e extent) error {
	f := e.part.file
	if err := c.openHandle(e.part); err != nil {
		return err
	}
	c.q.BytesRead += int64(e.Stored)
	c.q.BytesExamined += int64(e.Bytes)
	stored, err := f.ReadPart(e.part.handle, e.Part())
	if err != nil {
		return err
	}
	records, err := f.Decompress(nil, *e.Block, stored)
	for err == nil && len(records) > 0 {
		var r message.Record
		if r, records, err = message.Split(records); err != nil {
			return f.Damage(e.Off, err)
		}
		s.note(r.Seq(), r.Time())
	}
	return err
}
