package recovery

import (
	"context"

	"chorale/internal/message"
	"chorale/segments"
)

// This file lets a cursor start with each topic's value: its last message at or before a chosen seq. The cursor first
// finds the seqs of the values (findValues). It then reads only the parts of the stream that have one (readLatest).
// After the chosen seq, it is an ordinary cursor. A read of a past state also has a ledger. That lists the values which
// retention has removed, so that the state doesn't silently lack their topics.

// LastSeqs is an immutable list of each topic's last seq, taken at one point of the stream.
type LastSeqs struct {
	Topics uint32                 // the IDs are 0 to Topics-1
	Of     func(id uint32) uint64 // returns the last seq of a topic
}

// typicalRecordBytes converts a number of seqs to a byte limit, because a tip reader can't stop at a seq.
const typicalRecordBytes = 256

// topicsPerStep is how many topics a cursor checks before it yields.
const topicsPerStep = 4096

// latest is the state of a cursor that delivers only values. A topic's value is its last message at
// or before latest.seq.
type latest struct {
	start, seq uint64 // the cursor delivers the values in (start, seq]
	last       LastSeqs
	values     *valueSet // of the matching topics; nil before the first read

	// If a topic has messages after l.seq, l.last has the seq of a newer message, not of the topic's value. The cursor
	// then searches the history for that value.
	search  *segments.ValueSearch // nil when it is done
	earlier map[uint32]uint64     // the results of the search, by topic
}

// OnlyLatest makes the cursor deliver each topic's value (its last message at or before seq), and then all
// messages after seq. The list of last seqs must have been taken when the stream had reached at least seq. Call
// OnlyLatest before Next.
func (c *Cursor) OnlyLatest(seq uint64, last LastSeqs) {
	if c.pos < seq {
		c.latest = &latest{seq: seq, last: last, start: c.pos}
	}
}

// valueOf returns the seq of a topic's value, or 0. The ID must be below l.last.Topics.
func (l *latest) valueOf(id uint32) uint64 {
	if seq := l.last.Of(id); seq <= l.seq {
		return seq
	}
	return l.earlier[id]
}

// FindingValues reports whether the cursor is still searching for the seqs of the values. Position doesn't move
// meanwhile.
func (c *Cursor) FindingValues() bool {
	l := c.latest
	return l != nil && (l.values == nil || l.search != nil || (c.ledger != nil && len(c.ledger.queued) > 0))
}

// valueBytes returns about how much memory the cursor takes for the values of single topics.
func (c *Cursor) valueBytes() (n int64) {
	const mapEntry, id, value, listed = 32, 4, 16, 256
	if c.latest != nil {
		n += int64(len(c.latest.earlier)) * mapEntry
		if values := c.latest.values; values != nil {
			n += int64(len(values.list)) * listed // with its share of the filters
		}
	}
	if g := c.ledger; g != nil {
		n += int64(len(g.topics))*id + int64(len(g.due)+len(g.queued))*value
	}
	return n
}

// findValues does one step of the search for the seqs of the values.
func (c *Cursor) findValues(ctx context.Context) error {
	l := c.latest
	switch {
	case l.values == nil:
		if err := c.markValues(); err != nil {
			return err
		}
	case l.search != nil:
		if err := c.searchValues(ctx); err != nil {
			return err
		}
	default:
		// The search is done. Report the lost values in portions, before the position moves.
		c.ledger.dequeue()
		return nil
	}

	if l.search == nil {
		l.values.nameOf = nil // its view would keep forgotten names in memory
	}
	if l.search == nil && c.ledger != nil {
		c.openLedger()
	}
	return nil
}

// searchValues continues latest.search, and adds its results to latest.values when it is done.
func (c *Cursor) searchValues(ctx context.Context) error {
	l := c.latest
	// Wait until the tip has l.seq itself, because the last seqs can be ahead of what readers see.
	if err := c.source.Tip.Wait(ctx, l.seq-1); err != nil {
		return err
	}

	before := l.search.BytesExamined()
	err := l.search.Continue()
	c.examined += l.search.BytesExamined() - before
	if l.search.Done() {
		l.search = nil
		for id, seq := range l.earlier {
			l.values.add(id, seq)
		}
	}
	return err
}

// markValues fills latest.values from the last seqs. It begins latest.search if any matching topic has messages both
// before and after latest.seq.
func (c *Cursor) markValues() error {
	l := c.latest
	names := c.sel.View()
	points := c.source.trimPoints()
	var sought []uint32
	after := l.seq // no value that must be searched is at or before this seq
	mark := func(id uint32) {
		seq := l.last.Of(id)
		if seq <= l.start || (seq > l.seq && names.First(id) > l.seq) { // the topic ends too early, or begins too late
			return
		}
		if c.ledger != nil {
			c.ledger.topics = append(c.ledger.topics, id)
		}
		if seq <= l.seq {
			l.values.add(id, seq)
		} else if oldest := points.OfID(names, id); oldest <= l.seq {
			sought = append(sought, id)
			after = min(after, oldest-1)
		}
	}

	// A few topics can be looked up by name. Otherwise all IDs must be tested.
	jumps := c.source.History.Jumps()
	if ids, ok := c.sel.View().FindFew(c.filters); ok {
		c.examined += int64(len(ids))
		l.values = newValueSet(l.start, l.seq, jumps, len(ids), l.last.Topics, l.valueOf)
		if len(ids) <= maxListed {
			l.values.nameOf = names.Name
		}
		for _, id := range ids {
			if id < l.last.Topics {
				mark(id)
			}
		}
	} else {
		l.values = newValueSet(l.start, l.seq, jumps, c.estimateMatches(l.last.Topics), l.last.Topics, l.valueOf)
		c.examined += int64(l.last.Topics)
		for id := range l.last.Topics {
			if c.sel.Match(id) {
				mark(id)
			}
			if (id+1)%topicsPerStep != 0 {
				continue
			}
			if err := c.source.yield(); err != nil {
				l.values = nil
				if c.ledger != nil {
					c.ledger.topics = nil
				}
				return err
			}
		}
	}

	if len(sought) > 0 {
		l.earlier = make(map[uint32]uint64, len(sought))
		for _, id := range sought {
			l.earlier[id] = 0
		}
		l.search = c.source.History.NewValueSearch(c.sel, c.source.Owner, max(after, l.start), l.seq, l.earlier)
	}
	return nil
}

// estimateMatches returns about how many topics with IDs below n match the filters.
func (c *Cursor) estimateMatches(n uint32) (matches int) {
	const step = 251 // a prime, because names often repeat a pattern
	for i := range n / step {
		if c.sel.Match(i * step) {
			matches += step
		}
	}
	return matches
}

// These limit the work of one read of scattered values: its intervals, and the bytes that it examines.
const intervalsPerRead, examinedPerRead = 128, 4 << 20

// readLatest is like read, but skips everything except values. It goes on until it has filled half of the limit, so
// values that lie far apart share a frame.
func (c *Cursor) readLatest(dst []byte, limit int) ([]byte, message.Progress, error) {
	l, start, count, examined := c.latest, len(dst), 0, c.examined
	for i := 1; ; i++ {
		before, kept := c.pos, len(dst)
		more, p, err := c.readValues(dst, limit-(kept-start))
		if count > 0 && len(more)-start > limit { // only the first record may exceed the limit
			c.closeReader()
			c.latest, c.pos = l, before
			return more[:kept], message.Progress{Count: count, Scanned: c.pos}, nil
		}
		dst, count = more, count+p.Count

		canGoOn := err == nil && c.latest != nil && c.pos > before && !c.Waiting()
		hasDoneEnough := len(dst)-start >= limit/2 || i == intervalsPerRead || c.examined-examined >= examinedPerRead
		if !canGoOn || hasDoneEnough {
			return dst, message.Progress{Count: count, Scanned: c.pos}, err
		}
	}
}

// readValues reads values from the files, or else from the next interval that has some.
func (c *Cursor) readValues(dst []byte, limit int) (_ []byte, p message.Progress, err error) {
	l, start := c.latest, len(dst)
	from, to := l.values.nextInterval(c.pos) // (from, to] is worth reading, and (c.pos, from] has no value
	if from > c.pos {
		c.pos = from
		if c.readsTip() {
			c.closeReader()
		}
	}

	switch first := c.source.Tip.First(); {
	case from == to: // no value is left
	case from+1 < first:
		c.useFiles().Skip(from)
		to = max(to, c.source.History.Manifest().End()) // files have indexes with which the reader itself skips
		dst, _, err = c.readHistory(dst, limit, min(to, l.seq, first-1))
	default:
		dst, _, err = c.readTip(dst, int(min(uint64(limit), (to-from)*typicalRecordBytes)))
	}

	dst, p.Count = keepRecords(dst, start, func(r message.Record) bool { return l.values.Has(r.Topic(), r.Seq()) })
	c.pos = min(c.pos, l.seq)
	c.endValues()
	p.Scanned = c.pos
	return dst, p, err
}

// leaveLatest ends the delivery of values, so that the cursor delivers all matching messages from now on. It also
// discards the reader, because it was set up for values.
func (c *Cursor) leaveLatest() {
	c.closeReader()
	c.latest = nil
}

// endValues calls leaveLatest if all values are delivered.
func (c *Cursor) endValues() {
	if c.latest != nil && c.pos >= c.latest.seq {
		c.leaveLatest()
	}
}
