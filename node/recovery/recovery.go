// Package recovery delivers the messages of a subscription in order: first from files, then from memory, then as they
// are published. A reader that falls behind goes back to the files. Cursor.read chooses the reader.
package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/segments"
	"chorale/tip"
)

// Source is what cursors read. Each message is added to the history first and to the tip second, so there is never a
// gap:
//
//	Tip.First() <= History.End()+1
type Source struct {
	History *segments.History
	Tip     *tip.Tip
	Topics  *topic.Table
	// TrimPoints returns the trim points. They must be at least as new as the messages in History and Tip.
	// If TrimPoints is nil, cursors deliver everything.
	TrimPoints func() *retention.TrimPoints
	// Lifetimes returns the lifetimes of the topics that f matches, in any order. Together they must cover all matching
	// messages up to endSeq, except those that TrimPoints deletes. ok is false if finding the topics would take
	// more than limit lookups; see topic.View.Find. If Lifetimes is nil, cursors skip no empty ranges.
	Lifetimes func(f *topic.Filters, limit int) (topics []Lifetime, endSeq uint64, ok bool)
	// Owner says how the cursors share the node with others when they read files.
	Owner segments.Owner
	// StoreDeadline, unless it is zero, is when Next stops waiting for the object store, and fails with ErrSlowStore. It
	// is for a caller that can't send keep-alives. A limit for each wait wouldn't do, because one call can need many.
	StoreDeadline time.Time
	// StoreURL names the object store in errors.
	StoreURL string
}

// ErrSlowStore means that the caller should try again. What the object store has sent so far is then in the cache.
var ErrSlowStore = errors.New("the object store is slow, or too many reads are waiting for it")

// yield is called between the steps of long work. After an error, the work must stop.
func (s *Source) yield() error {
	if s.Owner.Yield == nil {
		return nil
	}
	return s.Owner.Yield()
}

// Cursor delivers the messages that match a set of filters, in order. It is not safe for concurrent use.
//
// # The hand-over from files to the tip
//
// Old messages are in the history (files), and the newest are also in the tip (a ring in memory). The tip evicts
// messages while the cursor reads, and never waits for it. The cursor must cross this moving boundary, in either
// direction, without losing or repeating a message.
//
// The rule is that only the position crosses. Before each read, the cursor asks whether the tip has pos+1, and reads
// the history if not. To switch, it drops its reader and opens the other one at pos. The history gets each message
// before the tip does, so an evicted message is always there.
//
// Say the cursor is at 100, and the tip begins at 901. The cursor reads files up to 900. By then the tip begins at
// 951, so it reads on to 950, and opens the tip there. If 951 is evicted at that very moment, the tip returns
// ErrEvicted, the position stays at 950, and the next read goes to the history again.
//
// The alternative is to queue live messages while the files are read. That queue would grow for as long as the recovery
// takes, and its overlap with the files would have to be removed exactly.
type Cursor struct {
	source  Source
	filters *topic.Filters
	sel     *topic.Selection // the filters, applied to one view of the topic IDs

	pos      uint64 // the last seq that was delivered or skipped
	end      uint64 // the caller needs nothing after this seq; 0 without EndAt
	examined int64  // see BytesExamined

	reader reader // never nil
	// offer, unless it is nil, is asked before each read for a paced reader. It returns nil if it has none.
	offer func() reader

	// What the cursor can skip without reading.
	watcher     *tip.Watcher // nil until Watch or Wait
	slept       uint64       // no message in (pos, slept] matches
	emptyRanges emptyRanges

	// What retention has deleted.
	trimmer   trimmer
	reported  map[string]uint64     // highest trim point ever added to c.unread, by filter
	unread    []retention.TrimPoint // what NewTrimPoints will return next
	oldest    uint64                // cached result of oldestWanted
	oldestFor *retention.TrimPoints // the trim points from which c.oldest was computed

	latest *latest // nil unless the cursor delivers only the last message of each topic
	ledger *ledger // nil without ReportLostValues
}

// NewCursor returns a cursor that starts at seq after+1.
func NewCursor(s Source, f *topic.Filters, after uint64) *Cursor {
	sel := topic.NewSelection(s.Topics, f)
	t := trimmer{topics: sel.View()}
	return &Cursor{source: s, filters: f, sel: sel, trimmer: t, pos: after, reader: noReader{}}
}

// Next appends padded records to dst, up to the byte limit. It leaves out deleted messages; see NewTrimPoints. It may
// return without messages after it has scanned many that don't match. Once the cursor has caught up, Next waits until a
// message arrives or ctx ends. dst and Progress are valid even if there is an error.
func (c *Cursor) Next(ctx context.Context, dst []byte, limit int) ([]byte, message.Progress, error) {
	start := len(dst)
	dst, p, err := c.next(ctx, dst, limit)
	if c.ledger != nil {
		c.ledger.settle(dst[start:], c.pos)
	}
	return dst, p, err
}

func (c *Cursor) next(ctx context.Context, dst []byte, limit int) ([]byte, message.Progress, error) {
	if !c.reader.Paced() {
		if err := c.AwaitReadyInTime(ctx); err != nil {
			return dst, message.Progress{Scanned: c.pos}, err
		}
	}

	for {
		c.followTopics()
		before, start := c.pos, len(dst)
		if c.FindingValues() {
			return dst, message.Progress{Scanned: c.pos}, c.findValues(ctx)
		}
		if c.skip() {
			return dst, message.Progress{Scanned: c.pos}, nil
		}

		dst, p, err := c.read(dst, limit)
		if c.pos > c.sel.View().End() { // the view has ended and topic IDs may have been reused, so read again
			c.pos = before
			c.renewTopics()
			continue
		}
		if errors.Is(err, segments.ErrExpired) && c.oldestWanted() > c.pos+1 {
			err = nil // the next messages expired during the read; c.skip will move past them
			if c.pos == before {
				continue
			}
		}

		// Load the trim points after the read. They are raised before messages are deleted, so they explain every gap.
		c.trimmer.set(c.source.current())
		dst, p.Count = c.trimmer.trim(dst, start, p.Count, before)
		c.reportTrimPoints(before)

		if err != nil || c.pos > before || c.reader.Paced() || c.Waiting() {
			return dst, p, err
		}

		// There was nothing to read, usually because the cursor has caught up. If instead the next message was just
		// evicted from the tip, Wait returns at once and the loop continues in the files. It also does so
		// while a large window is loaded.
		if err := c.source.Tip.Wait(ctx, c.pos); err != nil {
			return dst, p, err
		}
		if err := ctx.Err(); err != nil {
			return dst, p, err
		}
	}
}

// Waiting reports whether the cursor's next read of files must wait for memory or for the object store.
func (c *Cursor) Waiting() bool { return c.reader.Waiting() }

// AwaitReadyInTime is like AwaitReady, but waits for the object store only until Source.StoreDeadline.
func (c *Cursor) AwaitReadyInTime(ctx context.Context) error {
	files, inFiles := c.reader.(fileReader)
	if c.source.StoreDeadline.IsZero() || !inFiles || !files.WaitingForStore() {
		return c.AwaitReady(ctx)
	}

	limited, cancel := context.WithDeadline(ctx, c.source.StoreDeadline)
	defer cancel()
	if c.AwaitReady(limited) != nil {
		return cmp.Or(ctx.Err(), fmt.Errorf("can't read from %s in time: %w: try again", c.source.StoreURL, ErrSlowStore))
	}
	return nil
}

// AwaitReady blocks while the cursor waits for the object store, or while other cursors have all the memory for reading
// files. Next returns early when that happens, so that its caller can release what it holds, and waits at its next
// call. Call AwaitReady first to wait with another deadline. The error is that of ctx.
//
// With a paced reader, it also blocks while other cursors must go first. Next doesn't wait for them.
func (c *Cursor) AwaitReady(ctx context.Context) error {
	if c.latest != nil && c.latest.search != nil {
		return c.latest.search.Wait(ctx)
	}
	return c.reader.Wait(ctx)
}

// followTopics switches to the current view of the topics if the cursor's view has ended. While the cursor reads files,
// it keeps the old view until it reaches the view's End. Switching earlier would need a new reader, which would load
// the same blocks again.
//
// A view maps topic IDs to names. It ends when the cluster forgets topics, because later messages can reuse their IDs.
func (c *Cursor) followTopics() {
	v := c.sel.View()
	if v != c.source.Topics.View() && (c.readsTip() || c.pos >= v.End()) {
		c.renewTopics()
	}
}

// renewTopics drops everything that the cursor knows about topic IDs.
func (c *Cursor) renewTopics() {
	c.closeReader()
	c.sel = topic.NewSelection(c.source.Topics, c.filters)
	c.trimmer.topics, c.trimmer.newest = c.sel.View(), c.sel.View()
	c.trimmer.dropCache()
}

// Selection returns the cursor's filters, applied to a view of the topics that is valid up to Position. Use the view to
// look up the topic names of the records that Next returned last.
func (c *Cursor) Selection() *topic.Selection {
	if c.pos > c.sel.View().End() { // only after c.skip, which returns no records
		c.renewTopics()
	}
	return c.sel
}

// read reads from the files until the tip has the next message, and then from the tip.
func (c *Cursor) read(dst []byte, limit int) ([]byte, message.Progress, error) {
	if c.latest != nil {
		return c.readLatest(dst, limit)
	}

	if c.pos < c.slept { // skip here rather than in Wait, so that Next reports the trim points of this range
		c.seek(c.slept)
	}

	if c.offer != nil && !c.reader.Paced() {
		if r := c.offer(); r != nil {
			c.use(r)
		}
	}
	if c.reader.Paced() {
		return c.advance(dst, limit)
	}

	return c.readAlone(dst, limit)
}

// readAlone goes through an empty range, the files and the tip, as far as it gets without filling half of the limit.
// So a small read takes one call, and its client gets one frame.
func (c *Cursor) readAlone(dst []byte, limit int) ([]byte, message.Progress, error) {
	before, start := c.pos, len(dst)
	goesOn := func() bool { // with an offer, the paced reader gets a chance first
		return c.offer == nil && len(dst)-start < limit/2 && (before >= c.end || c.pos < c.end)
	}
	if c.skipEmptyRange() && !goesOn() {
		return dst, message.Progress{Scanned: c.pos}, nil
	}
	if c.pos+1 >= c.source.Tip.First() {
		return c.readTip(dst, limit)
	}

	_, beforeEmpty := c.emptyRanges.next(c.pos)
	dst, fromFiles, err := c.readHistory(dst, limit, min(c.historyEnd(), beforeEmpty))
	if err != nil || fromFiles.Blocks != nil || !goesOn() {
		return dst, fromFiles, err
	}
	c.skipEmptyRange()
	fromFiles.Scanned = c.pos
	if !goesOn() || c.pos+1 < c.source.Tip.First() {
		return dst, fromFiles, nil
	}

	all, p, err := c.readTip(dst, limit-(len(dst)-start))
	if fromFiles.Count > 0 && len(all)-start > limit { // only the first record may exceed the limit
		c.pos = fromFiles.Scanned
		c.closeReader()
		return all[:len(dst)], fromFiles, nil
	}
	p.Count += fromFiles.Count
	return all, p, err
}

// EndAt says that the caller needs nothing after seq, so that Next doesn't search later files just to fill its buffer.
// Next may still return later messages.
func (c *Cursor) EndAt(seq uint64) { c.end = seq }

// Loaded returns the seq up to which the cursor has decoded the files, or its position if that is later. A caller that
// closes the cursor earlier wastes that work, which can be several MiB.
func (c *Cursor) Loaded() uint64 { return max(c.pos, c.reader.Loaded()) }

// historyEnd returns the seq at which the next read of the files stops.
func (c *Cursor) historyEnd() uint64 {
	end := c.source.Tip.First() - 1 // the tip is cheaper
	if c.pos < c.end {
		return min(end, c.end)
	}
	return end
}

// Watch makes the tip index the cursor's messages from now on. Call it early for a cursor that will stay, so that it
// needn't search for the messages that arrive while it catches up.
func (c *Cursor) Watch() {
	if c.watcher == nil {
		c.watcher = c.source.Tip.Watch(c.source.Topics, c.filters)
	}
}

// Wait blocks until Next may find a matching message, or until ctx ends. Either way, the following call of Next skips
// the non-matching messages that arrived during the wait, without reading them.
func (c *Cursor) Wait(ctx context.Context) (err error) {
	if c.latest != nil || c.reader.Paced() {
		return nil
	}

	c.followTopics() // an idle cursor must not keep forgotten names in memory
	c.Watch()
	c.slept, err = c.watcher.Wait(ctx, c.pos)
	return err
}

// Position returns the last seq that was delivered or skipped. Another cursor can resume there.
func (c *Cursor) Position() uint64 { return c.pos }

// Done returns a seq up to which the cursor has nothing more to read, not even deleted messages. After Wait, it can be
// higher than Position.
func (c *Cursor) Done() uint64 { return max(c.pos, c.slept) }

// BytesExamined returns how many bytes the cursor has read. In the history, this includes indexes and messages that
// didn't match. In the tip, only matching messages count.
func (c *Cursor) BytesExamined() int64 { return c.examined }

// Bytes returns the memory that the cursor keeps between two reads.
func (c *Cursor) Bytes() int64 {
	return c.valueBytes() + c.sel.Bytes() + c.trimmer.ids.Bytes() + c.reader.Bytes()
}

// Close releases the resources of the cursor.
func (c *Cursor) Close() {
	c.leaveLatest()
	if c.watcher != nil {
		c.watcher.Close()
	}
}
