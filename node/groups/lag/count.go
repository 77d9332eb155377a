package lag

import (
	"cmp"
	"errors"
	"math"
	"slices"
	"strings"

	"chorale/internal/jump"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/recovery"
	"chorale/segments"
	"chorale/segments/scan"
)

// This file counts the unhandled messages of a group. Reading them all could take hours, so it has three steps:
//
//  1. tally derives a lower and an upper bound from the statistics of the topics.
//  2. read counts the first messages one by one, until the bounds answer the question or a limit is reached.
//  3. refine asks the indexes of the files about later messages, and estimates the rest.
//
// The steps also look for losses: messages that expired before the group had handled them.
//
// A job is the measurement of one group, with limits on its bytes and time. It is unrelated to compaction.

const (
	noEnd = math.MaxUint64
	// readBytes is the size of one read for each slot, up to maxReadBytes.
	readBytes, maxReadBytes = 64 << 10, 4 << 20
	// Slots whose positions differ by at most nearSeqs are read together.
	nearSeqs = 64 << 10
	// headBytes is what it costs to count a message of a memtable.
	headBytes = 40
)

// part is the messages of one slot in the seqs (after, until].
type part struct {
	position     verify.Position
	after, until uint64
	lowest       uint64 // no message before this seq is left
	wantsOldest  bool

	// The results.
	messages segments.Amount
	oldest   uint64 // no message lies before this seq
	found    bool   // oldest is the seq of a message, and not only a bound
	time     int64  // of that message
	gaveUp   bool   // the search for it has stopped early, and can continue
	loss     Loss

	// What the statistics of the topics say. topics counts those with a message after the seq "after".
	topics      int
	first, last uint64          // the messages lie between these seqs, except for the values
	low, high   uint64          // bounds of their number
	estimate    float64         // assumes that the messages of a topic are spread evenly over its lifetime
	values      segments.Amount // the latest values that the position still asks for
	firstValue  uint64
	// unseen counts the topics whose first message in the part hasn't been read. atRisk counts those of them of which
	// a wanted message may have expired.
	unseen, atRisk int
	unread         *retention.TrimPoints // see verify.History.Unread
	watermarks     *verify.Watermarks

	// The read has skipped some seqs in the object store, and then found "count" messages up to the seq "at".
	slot               int
	skipped, count, at uint64
	counted, examined  int64 // bytes of messages, and of files
	failed             bool
}

// count fills in the results of the parts, one for each slot. They include the messages up to the seq that it returns.
func (j *job) count(f *topic.Filters, parts []part) (end uint64) {
	end, points := j.tally(f, parts)
	var open []*part
	for i := range parts {
		if p := &parts[i]; p.high > 0 {
			p.slot = i
			j.prepare(p)
			open = append(open, p)
		}
	}

	// The oldest messages matter most, so they get the limited work first.
	slices.SortStableFunc(open, func(a, b *part) int { return cmp.Compare(a.first, b.first) })
	j.read(f, slices.Clone(open), len(parts), points)
	for _, p := range open {
		j.refine(f.InSlot(topic.Slot{Number: p.slot, Count: len(parts), KeyLevels: j.group.KeyLevels}), p, points)
	}

	for i := range parts {
		p := &parts[i]
		if p.values.High > 0 {
			p.messages = p.messages.Plus(p.values)
			p.oldest, p.found, p.gaveUp = p.firstValue, false, false
		}
		if p.atRisk > 0 {
			p.loss = max(p.loss, PossibleLoss)
		}
	}
	return end
}

// tally adds the statistics of the topics to the parts. It reads no messages.
func (j *job) tally(f *topic.Filters, parts []part) (end uint64, points *retention.TrimPoints) {
	after := uint64(noEnd)
	for _, p := range parts {
		after = min(after, p.after)
	}

	points = j.o.Source.TrimPoints()
	topics, end := j.changed(f, after)
	gone := j.o.State.TrimPoints().Deletions() // after the statistics, which each deletion resets
	watermarks := verify.NewWatermarks(j.group.Watermarks)
	for i := range parts {
		p := &parts[i]
		p.watermarks = watermarks
		p.until = min(p.until, end)
		p.first, p.firstValue = noEnd, noEnd
		p.unread = p.position.History.Unread()
	}

	jumps := j.o.Source.History.Jumps()
	for t := range topics {
		if p := &parts[topic.SlotOf(t.name, len(parts), j.group.KeyLevels)]; t.LastSeq > p.after {
			p.addTopic(t, gone.Of(t.id), points, jumps)
		}
	}
	j.addForgotten(f, parts, after) // last, so that it covers the topics that were forgotten meanwhile
	return end, points
}

// start returns the seq after which the part has every message, not only the latest values.
func (p *part) start() uint64 { return max(p.after, p.position.Latest) }

// owedAfter returns the seq after which an expired message of a topic is a loss. The group isn't owed:
//
//   - what lies before the part's start;
//   - what an earlier layout has handled, or what lies in a gap that was skipped;
//   - what lies before MaxStart, if the group has asked only for whatever the cluster keeps, and the slot hasn't
//     reached the start of the topic's subtree yet; see verify.History.
func (p *part) owedAfter(name string) uint64 {
	seq := max(p.start(), p.watermarks.Waived(name))
	if p.unread.Of(name) > p.position.Seq {
		return max(seq, p.position.History.MaxStart(name)-1)
	}
	return seq
}

// addTopic adds a topic whose messages before the seq "deleted" were deleted on request.
func (p *part) addTopic(t topicStats, deleted uint64, points *retention.TrimPoints, jumps jump.List) {
	p.topics++
	atFirst := uint64(1) // how many messages are known to be at t.first
	if t.first < deleted && deleted <= t.LastSeq {
		t.first, atFirst = deleted, 0 // the name is used again, and the statistics count only the new messages
	}

	// A loss is certain if the topic's first or last message was wanted, and is before the trim point.
	from := max(p.after+1, p.lowest, t.first, p.watermarks.Handled(t.name)+1)
	if points.Highest() > p.after+1 {
		from = max(from, points.OfTopic(t.id, t.name))
		switch owed, trim := p.owedAfter(t.name), points.Of(t.name); {
		case trim <= max(owed+1, t.first) || t.LastSeq <= owed:
		case t.LastSeq < trim || (t.first > owed && atFirst > 0):
			p.loss = CertainLoss
		default:
			p.atRisk++
		}
	}

	// Up to position.Latest, the group wants only one message per topic.
	if latest := p.position.Latest; from <= min(latest, t.LastSeq, p.until) {
		if t.LastSeq <= min(latest, p.until) {
			p.values, p.firstValue = p.values.Plus(scan.Exactly(1)), min(p.firstValue, t.LastSeq)
		} else { // its value may have been handled
			p.values, p.firstValue = p.values.Plus(segments.Amount{Estimate: 1, High: 1}), min(p.firstValue, from)
		}
	}

	from = jumps.Forward(max(from-1, p.start()), 1)
	to := min(t.LastSeq, p.until)
	seqs := jumps.Count(from-1, to)
	if seqs == 0 {
		return
	}

	p.unseen++
	p.first, p.last = min(p.first, from), max(p.last, to)

	// The topic's last seq has a message. Each other seq has at most one.
	earlier, later := jumps.Count(t.first-1, from-1), jumps.Count(to, t.LastSeq)
	low := t.Messages - min(t.Messages, earlier+later)
	high := min(t.Messages-min(earlier, atFirst)-min(later, 1), seqs)
	hasFirst := earlier == 0 && atFirst > 0
	hasLast := later == 0
	if hasFirst || hasLast {
		low = max(low, 1)
	}
	even := float64(t.Messages) * float64(seqs) / float64(earlier+seqs+later)
	p.low += low
	p.high += high
	p.estimate += min(max(even, float64(low)), float64(high))
}

// addForgotten notes the losses in topics that the cluster has forgotten. For some of them, it only knows a subtree.
func (j *job) addForgotten(f *topic.Filters, parts []part, after uint64) {
	audience := retention.Audience{Filters: f}
	for _, n := range j.o.State.TrimPoints().Deletions().ExpiredSince(after) {
		if len(audience.Narrow(n)) == 0 {
			continue
		}

		affected, loss := parts, PossibleLoss
		if !strings.Contains(n.Filter, "*") {
			affected, loss = parts[topic.SlotOf(n.Filter, len(parts), j.group.KeyLevels):][:1], CertainLoss
		}
		for i := range affected {
			if p := &affected[i]; n.Last > p.owedAfter(n.Filter) {
				p.loss = max(p.loss, loss)
			}
		}
	}
}

// prepare finds where to read a part. It skips the object store.
func (j *job) prepare(p *part) {
	jumps := j.o.Source.History.Jumps()
	p.high = min(p.high, jumps.Count(p.first-1, p.last))
	p.low -= min(p.low, p.watermarks.Skipped(p.first, p.last))

	p.at = p.first - 1
	if p.first < j.o.Source.Tip.First() {
		p.at = min(max(p.at, j.survey.coldEnd()), p.last)
	}
	p.skipped = jumps.Count(p.first-1, p.at)
}

// refine improves on the statistics of the topics. It takes the messages that were read, and asks the indexes of the
// files about the later ones. It estimates what none of these steps has covered.
func (j *job) refine(f *topic.Filters, p *part, points *retention.TrimPoints) {
	jumps := j.o.Source.History.Jumps()
	seqs := jumps.Count(p.first-1, p.last)
	count, at, skipped := p.count, p.at, p.skipped
	if p.unseen == 0 { // the read has met each topic's first message, so the skipped seqs have none
		skipped = 0
	}
	switch {
	case skipped > 0:
		p.oldest, p.found = p.first, false
	case count == 0:
		p.oldest, p.gaveUp = at+1, at < p.last
	}
	if p.low == p.high && (at < p.last || skipped > 0) {
		p.messages = scan.Exactly(p.low)
		return
	}

	mayBeHandled := at < p.watermarks.Highest()
	indexed, at := j.explain(f, points, at, p.last)
	if mayBeHandled {
		indexed.Low = 0
	}

	rest := skipped + jumps.Count(at, p.last)
	share := float64(rest) / float64(seqs)
	m := indexed.Plus(scan.Exactly(count)).Plus(segments.Amount{Estimate: uint64(p.estimate * share), High: rest})
	m.High = min(m.High, p.high)
	m.Low = min(max(m.Low, p.low), m.High) // retention may have deleted messages meanwhile
	m.Estimate = min(max(m.Estimate, m.Low, 1), m.High)
	p.messages = m
}

// probeSeqs is how many seqs a job reads first for each slot. Often it needs only the oldest message, not its whole
// window.
const probeSeqs = 1024

// read counts the first messages of the parts. Those that are near each other share a cursor.
func (j *job) read(f *topic.Filters, open []*part, slots int, points *retention.TrimPoints) {
	for {
		open = slices.DeleteFunc(open, j.finished)
		if len(open) == 0 {
			return
		}

		slices.SortStableFunc(open, func(a, b *part) int { return cmp.Compare(a.at, b.at) })
		from, tip := open[0].at, j.o.Source.Tip.First()-1
		far := func(p *part) bool { return p.at > from+nearSeqs || (from < tip && tip <= p.at) }
		j.readTogether(f, slices.DeleteFunc(slices.Clone(open), far), slots, points)
	}
}

func (j *job) inTip(after uint64) bool { return after+1 >= j.o.Source.Tip.First() }

// finished reports whether the statistics leave no question about a part, or a limit is reached.
func (j *job) finished(p *part) bool {
	slots, inTip := int64(len(j.group.Slots)), j.inTip(p.at)
	searching := p.wantsOldest && p.count == 0
	answered := p.low == p.high && p.atRisk == 0 && !(p.skipped > 0 && p.unseen > 0)
	spent := p.counted >= j.limits.countBytes/slots || (!inTip && p.examined >= j.limits.fileBytes/slots)

	return p.at >= p.last || p.failed || j.ctx.Err() != nil ||
		(!searching && (answered || spent)) || (!inTip && !j.mayReadFiles())
}

// readTogether reads sorted parts with one cursor, until so few are left that a narrower cursor is cheaper.
func (j *job) readTogether(f *topic.Filters, open []*part, slots int, points *retention.TrimPoints) {
	var set topic.SlotSet
	var last uint64
	for _, p := range open {
		set.Add(p.slot)
		last = max(last, p.last)
	}

	c := recovery.NewCursor(j.o.Source, f.InSlot(set.Union(slots, j.group.KeyLevels)), open[0].at)
	defer c.Close()
	c.EndAt(min(open[len(open)-1].at+probeSeqs*uint64(len(open)), last))
	var records []byte
	for ; len(open) > set.Len()/4; open = slices.DeleteFunc(open, j.finished) {
		var err error
		before, inTip := c.BytesExamined(), j.inTip(c.Position())
		records, _, err = c.Next(j.ctx, records[:0], min(readBytes*len(open), maxReadBytes, int(j.limits.countBytes)))
		c.EndAt(last)
		examined := c.BytesExamined() - before
		if inTip {
			j.fromTip, examined = j.fromTip+examined, 0
		}
		j.examined += examined

		var bySlot [topic.MaxSlots]*part
		for _, p := range open {
			bySlot[p.slot] = p
		}
		names := c.Selection().View()
		for r := range message.Records(records) {
			p := open[0]
			if set.Len() > 1 {
				p = bySlot[topic.SlotOf(names.Name(r.Topic()), slots, j.group.KeyLevels)]
			}
			if p != nil && p.at < r.Seq() && r.Seq() <= p.last {
				p.addMessage(r, names, points)
			}
		}

		for _, p := range open {
			p.failed = err != nil && p.at <= c.Position()
			p.at = min(max(p.at, c.Position()), p.last)
			p.examined += examined / int64(len(open))
		}
		if err != nil {
			return
		}
	}
}

// addMessage counts a message, unless the group has passed it.
func (p *part) addMessage(r message.Record, names *topic.View, points *retention.TrimPoints) {
	p.counted += int64(message.Stride(len(r)))
	p.note(r, names, points)
	if r.Seq() <= p.watermarks.Highest() && p.watermarks.Has(names.Name(r.Topic()), r.Seq()) {
		return
	}

	p.count++
	if p.count == 1 {
		p.oldest, p.found, p.time = r.Seq(), true, r.Time()
	}
}

// note uses the link of a message to the previous one of its topic. The link shows whether this is the topic's first
// message in the part, and whether a wanted message has expired just before it.
func (p *part) note(r message.Record, names *topic.View, points *retention.TrimPoints) {
	start := p.start()
	if p.watermarks != nil {
		start = max(start, p.watermarks.Handled(names.Name(r.Topic())))
	}
	if r.Prev() <= start && r.Seq() > start {
		p.unseen--
	}

	// A member stops right before the message that reveals a gap, so the expired ones can lie before its position.
	if len(p.position.Spans) > 0 && r.Prev() <= p.position.Seq {
		name := names.Name(r.Topic())
		switch gap, certain := p.position.RevealsGap(name, r.Prev(), r.Seq()); {
		case !gap || r.Prev() <= p.watermarks.Waived(name):
		case certain:
			p.loss = CertainLoss
		case r.Prev() < points.Of(name):
			p.loss = max(p.loss, PossibleLoss)
		}
	}

	if p.atRisk == 0 || r.Prev() == 0 || r.Prev() >= points.Highest() {
		return
	}
	name := names.Name(r.Topic())
	switch owed, trim := p.owedAfter(name), points.Of(name); {
	case r.Prev() > owed && r.Prev() < trim:
		p.loss = CertainLoss
	case r.Prev() <= owed && r.Seq() > owed && trim > owed+1:
		p.atRisk--
	}
}

var errSpent = errors.New("the work for the group is used up")

// explain estimates the messages in the seqs (after, until] from the indexes of the files. It returns the last seq that
// it has covered.
func (j *job) explain(
	f *topic.Filters, points *retention.TrimPoints, after, until uint64,
) (sum segments.Amount, at uint64) {
	history := j.o.Source.History
	if at = min(max(after, history.Oldest()-1), until); at == until || !j.mayReadFiles() {
		return sum, at
	}

	sel := topic.NewSelection(j.o.Source.Topics, f)
	trims := segments.TrimPoints{
		Highest: points.Highest(), Of: func(id uint32) uint64 { return points.OfID(sel.View(), id) },
	}
	_ = history.Explain(sel, trims, at, until, func(p segments.Plan) error { // after an error, the rest is estimated
		sum, at = sum.Plus(p.Messages), p.Last
		j.examined += int64(p.IndexBytes)
		if p.Files == 0 {
			j.examined += int64(p.Last-p.First+1) * headBytes
		}
		if !j.mayReadFiles() {
			return errSpent
		}
		return nil
	})
	return sum, at
}
