package recovery

import (
	"context"
	"math"
	"slices"

	"chorale/message"
)

// LastSeqs is an immutable list of each topic's last seq, taken at one point of the stream.
type LastSeqs struct {
	Topics uint32                 // the IDs are 0 to Topics-1
	Of     func(id uint32) uint64 // returns the last seq of a topic
}

// maxBuckets limits the length of latest.buckets. Tests lower it.
var maxBuckets uint64 = 16 << 10

// typicalRecordBytes converts a number of seqs to a byte limit, because a tip reader can't stop at a seq.
const typicalRecordBytes = 256

// latest is the state of a cursor that delivers only values. A topic's value is its last message at or before latest.seq.
type latest struct {
	seq  uint64
	last LastSeqs

	// buckets[i] is true if a value has a seq in (start+i*width, start+(i+1)*width]. It is nil before the first read.
	buckets      []bool
	start, width uint64

	// If a topic has changed after seq, its first newer message points back to its value.
	changed int               // how many of these messages are still to be found
	ahead   *Cursor           // finds these messages; nil when it is done
	earlier map[uint32]uint64 // seqs of the values found so far, by topic
}

// OnlyLatest makes the cursor deliver only the last message of each topic up to seq, and then all messages. The list must
// have been taken at seq or later. Call OnlyLatest before Next.
func (c *Cursor) OnlyLatest(seq uint64, last LastSeqs) {
	if c.pos < seq {
		c.latest = &latest{seq: seq, last: last, start: c.pos, width: (seq-c.pos)/maxBuckets + 1, earlier: map[uint32]uint64{}}
	}
}

// valueOf returns the seq of a topic's value, or 0.
func (l *latest) valueOf(id uint32) uint64 {
	if id >= l.last.Topics {
		return 0
	}
	if seq := l.last.Of(id); seq <= l.seq {
		return seq
	}
	return l.earlier[id]
}

func (l *latest) bucket(seq uint64) int { return int((seq - l.start - 1) / l.width) }

// FindingValues reports whether the cursor is still searching for the seqs of the values. The search can read far ahead of
// Position.
func (c *Cursor) FindingValues() bool {
	return c.latest != nil && (c.latest.buckets == nil || c.latest.ahead != nil)
}

// findValues does one step of the search for the seqs of the values. It uses buf as temporary memory.
func (c *Cursor) findValues(ctx context.Context, buf []byte, limit int) error {
	l := c.latest
	if l.buckets == nil {
		c.markValues()
		return nil
	}
	before := l.ahead.examined
	buf, _, err := l.ahead.Next(ctx, buf, limit)
	c.examined += l.ahead.examined - before
	for r := range message.Records(buf) {
		if prev := r.Prev(); prev <= l.seq && r.Seq() <= l.ahead.end {
			l.changed--
			if prev > l.start {
				l.earlier[r.Topic()] = prev
				l.buckets[l.bucket(prev)] = true
			}
		}
	}
	// A topic stays unresolved if its first newer message has expired. But then its value has expired, too.
	if l.changed == 0 || l.ahead.pos >= l.ahead.end {
		l.ahead.Close()
		l.ahead = nil
	}
	return err
}

// markValues fills the buckets from the last seqs, and opens latest.ahead if matching topics have changed.
func (c *Cursor) markValues() {
	l, end := c.latest, uint64(0)
	l.buckets = make([]bool, l.bucket(l.seq)+1)
	mark := func(id uint32) {
		switch seq := l.last.Of(id); {
		case seq > l.seq && c.sel.Match(id):
			l.changed, end = l.changed+1, max(end, seq)
		case seq > l.start && seq <= l.seq:
			marked := &l.buckets[l.bucket(seq)]
			*marked = *marked || c.sel.Match(id) // Match is slow, so skip it if the bucket is already marked
		}
	}
	if ids, ok := c.sel.Named(math.MaxInt); ok {
		for _, id := range ids {
			if id < l.last.Topics {
				mark(id)
			}
		}
	} else {
		for id := range l.last.Topics {
			mark(id)
		}
		c.examined += int64(l.last.Topics) // so that read quotas limit this work
	}
	if l.changed > 0 {
		l.ahead = NewCursor(c.source, c.filters, l.seq)
		l.ahead.EndAt(end)
	}
}

// nextRun returns the next seqs after pos that may have values: (from, to]. If there are none, both are l.seq.
func (l *latest) nextRun(pos uint64) (from, to uint64) {
	find := func(pos uint64, marked bool) uint64 {
		i := l.bucket(pos + 1)
		if n := slices.Index(l.buckets[i:], marked); n >= 0 {
			return max(pos, l.start+uint64(i+n)*l.width)
		}
		return l.seq
	}
	from = find(pos, true)
	return from, find(from, false)
}

// readLatest is like read, but skips everything except values.
func (c *Cursor) readLatest(dst []byte, limit int) (_ []byte, p message.Progress, err error) {
	l, start := c.latest, len(dst)
	from, to := l.nextRun(c.pos)
	if from > c.pos {
		c.pos, c.tip = from, nil
	}
	switch first := c.source.Tip.First(); {
	case from == to:
	case from+1 < first:
		if c.history == nil {
			c.history = c.source.History.NewReader(c.sel, from)
			c.history.Only(l.valueOf)
		}
		c.history.Skip(from)
		dst, _, err = c.readHistory(dst, limit, min(to, first-1))
	default:
		dst, _, err = c.readTip(dst, int(min(uint64(limit), (to-from)*typicalRecordBytes)))
	}
	dst, p.Count = keepRecords(dst, start, func(r message.Record) bool { return r.Seq() == l.valueOf(r.Topic()) })
	c.pos = min(c.pos, l.seq)
	c.endValues()
	p.Scanned = c.pos
	return dst, p, err
}

// leaveLatest makes the cursor an ordinary one, which needs new readers.
func (c *Cursor) leaveLatest() {
	if c.latest != nil && c.latest.ahead != nil {
		c.latest.ahead.Close()
	}
	c.leaveHistory()
	c.latest, c.tip = nil, nil
}

// endValues calls leaveLatest if all values are delivered.
func (c *Cursor) endValues() {
	if c.latest != nil && c.pos >= c.latest.seq {
		c.leaveLatest()
	}
}
