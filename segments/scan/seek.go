package scan

import (
	"cmp"
	"slices"

	"chorale/message"
	"chorale/segments/files"
	"chorale/segments/format"
)

// SeekTime finds the first message whose time is t or later, and returns its seq minus 1. The range [first, last] must
// contain such a message. SeekTime returns the same errors as Open and Load. It ignores the selection of q, and uses q just
// to count the bytes read.
func (s *Scanner) SeekTime(q *Query, first, last uint64, list []*files.File, t int64) (uint64, error) {
	c := &Scan{Scanner: s, q: q, first: first, last: last, w: new(window)}
	defer c.Close()
	for _, f := range list {
		s.PrefetchIndex(f)
	}
	for _, f := range list {
		if _, err := c.hold(f); err != nil {
			return 0, err
		}
	}
	seek := timeSeek{t: t, before: first - 1, at: last}
	for i := range c.parts {
		c.blocks = append(c.blocks, seek.narrow(first, uint32(i), c.parts[i].index.Blocks)...)
	}
	// Start with the largest blocks, because they narrow the search the most.
	slices.SortStableFunc(c.blocks, func(a, b extent) int { return cmp.Compare(b.bytes, a.bytes) })
	for _, e := range c.blocks {
		if seek.before+1 == seek.at {
			break
		}
		if first+uint64(e.last) <= seek.before || first+uint64(e.first) >= seek.at {
			continue
		}
		if err := seek.read(c, e); err != nil {
			return 0, err
		}
	}
	return seek.at - 1, nil
}

// timeSeek finds the first message with time t or later.
type timeSeek struct {
	t      int64
	before uint64 // the last seq that is known to have a time before t
	at     uint64 // the first seq that is known to have time t or later
}

// narrow tightens the search bounds, using the times in a file's block index. It returns the blocks that begin before time
// s.t and end at or after it. These blocks are all in one row group.
func (s *timeSeek) narrow(first uint64, part uint32, blocks []format.Block) (mixed []extent) {
	for i, b := range blocks {
		switch {
		case b.LastTime < s.t:
			s.before = max(s.before, first+uint64(b.Last))
		case b.FirstTime >= s.t:
			s.at = min(s.at, first+uint64(b.First))
		default:
			s.before, s.at = max(s.before, first+uint64(b.First)), min(s.at, first+uint64(b.Last))
			mixed = append(mixed, extent{b.First, b.Last, b.Bytes, part, uint32(i)})
		}
	}
	return mixed
}

// read tightens the search bounds, using the records of a block.
func (s *timeSeek) read(c *Scan, e extent) error {
	p := &c.parts[e.part]
	c.q.BytesExamined += int64(e.bytes)
	records, _, err := c.records(&storedRun{scan: c, part: p}, []extent{e}, true)
	for err == nil && len(records) > 0 {
		var r message.Record
		if r, records, err = message.Split(records); err != nil {
			return c.reportDamage(p.file, p.file.Damage(p.index.Blocks[e.block].Off, err))
		}
		if r.Time() < s.t {
			s.before = max(s.before, r.Seq())
		} else {
			s.at = min(s.at, r.Seq())
		}
	}
	return err
}
