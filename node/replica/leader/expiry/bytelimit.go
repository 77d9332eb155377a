package expiry

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/raftfsm"
	"chorale/segments"
)

// This file enforces a subtree's limit in bytes.
//
// The problem: the trim point is the seq from which the subtree has just its limit. The indexes of the files know the
// subtree's bytes in each range, but one range can have most of the history. Deleting only whole ranges would keep up
// to three times the limit. It would also delete nothing more once a full disk or a quota had stopped the publishers.
//
// The rule: the leader keeps a tally, which divides the stream into pieces, and has the subtree's bytes in each. A
// piece begins as a whole range, counted from the indexes. The leader reads its messages only if the trim point depends
// on them, and then divides it into pieces of 1/64 of the limit. Pieces are intervals of seqs, so merges don't affect
// them.
//
// For example, the limit is 640 MiB, and the subtree has 900, 400 and 100 MiB in three ranges, oldest first. The leader
// reads the oldest range, and the trim point is the start of its 14 newest pieces of 10 MiB. From then on, it drops a
// piece whenever 10 MiB have arrived, without reading any file again.
//
// The cost: a leader reads each message about once, and the new ones come from memory. It examines countBudget bytes
// per check, and a long count goes on at the next one. A trim point always follows from lower bounds, so an unfinished
// count deletes too little, never too much. Where another limit or a deletion removes messages, the pieces must be
// read again. That takes at most a quarter of a worker's time.

// piecesPerLimit is the precision of a limit in bytes. A subtree keeps up to 1/piecesPerLimit more, and one message.
const piecesPerLimit = 64

// piece says how many bytes of unexpired records a subtree has in the seqs from first to last.
type piece struct {
	first, last uint64
	bytes       segments.Amount
	// isRead is true if the piece is the result of reading, which wouldn't divide it any further.
	isRead bool
}

// uncounted is the size of a piece that no index covers. Sums of it don't overflow.
var uncounted = segments.Amount{High: math.MaxUint64 >> 16}

// tally finds the trim point of one limit in bytes. Only one goroutine may use it.
//
// A count consists of a call of begin, and of calls of refine until isFinished. Its result is that of the moment at
// which it began. Otherwise it would never finish in a subtree from which other limits keep removing messages.
type tally struct {
	*Expirer
	filter      string
	filters     *topic.Filters
	limit, step uint64 // step is the size of a piece

	end    uint64                // the last seq that counts
	points *retention.TrimPoints // when the count began
	pieces []piece               // oldest first, disjoint

	// After a count, reading pauses in proportion to the time that it took.
	took      time.Duration
	restUntil time.Time
}

// newTally returns a tally for a valid rule with a limit in bytes.
func newTally(e *Expirer, rule retention.Rule) *tally {
	filters, err := topic.ParseFilters(rule.Filter)
	if err != nil {
		panic(err)
	}
	limit := uint64(rule.Bytes)
	return &tally{Expirer: e, filter: rule.Filter, filters: filters, limit: limit, step: max(limit/piecesPerLimit, 1)}
}

// trimByBytes raises the trim point of each subtree that exceeds its size limit.
func (wk *worker) trimByBytes(ctx context.Context, rules []retention.Rule) {
	rules = slices.DeleteFunc(slices.Clone(rules), func(r retention.Rule) bool { return r.Bytes == 0 })

	previous := wk.tallies
	wk.tallies = map[retention.Rule]*tally{}
	var points []raftfsm.RulePoint
	for _, r := range rules {
		t := previous[bytesOf(r)]
		if t == nil {
			t = newTally(&wk.Expirer, r)
		}
		wk.tallies[bytesOf(r)] = t

		end, budget := wk.countableThrough(r.Filter), countBudget/int64(len(rules))
		if end > 0 && wk.read(ctx, r.Filter, func() error { return t.advance(ctx, end, budget) }) {
			points = append(points, raftfsm.RulePoint{Rule: r, Seq: t.trimPoint()})
		}
	}
	wk.trim(ctx, wk.Uptime(), slices.Clone(points))

	for _, p := range points {
		if t := wk.tallies[bytesOf(p.Rule)]; t.isFinished() && wk.hasExpired(t.filter, p.Seq) {
			wk.enforced.set(bytesOf(p.Rule), t.end)
		}
	}
}

// advance continues the count, or begins the next one, up to the seq end. It examines about budget bytes.
func (t *tally) advance(ctx context.Context, end uint64, budget int64) (err error) {
	start := time.Now()
	if betweenCounts := t.took == 0; betweenCounts || end < t.end {
		if err := t.begin(ctx, end); err != nil || start.Before(t.restUntil) {
			return err
		}
	}

	_, err = t.refine(ctx, budget)
	t.took += max(time.Since(start), 1)
	if err != nil || t.isFinished() {
		t.took, t.restUntil = 0, time.Now().Add(t.took*urgentRecountRest)
	}
	return err
}

// begin brings the pieces up to date as far as that needs no reading. It goes back from the seq end until the pieces
// certainly have the limit, and fills the gaps between them from the indexes.
func (t *tally) begin(ctx context.Context, end uint64) error {
	points, m := t.State.TrimPoints(), t.History.Manifest()
	oldest := max(points.Of(t.filter), m.Oldest(), 1)
	known := slices.DeleteFunc(t.pieces, t.outdatedBy(points, m))
	known = slices.DeleteFunc(known, func(x piece) bool { return x.last > end })
	t.end, t.points = end, points

	var newestFirst []piece
	defer func() {
		slices.Reverse(newestFirst)
		t.pieces = t.join(newestFirst)
	}()

	for last, sum := end, uint64(0); last >= oldest && sum < t.limit; {
		var x piece
		if n := len(known); n > 0 && known[n-1].last == last {
			x, known = known[n-1], known[:n-1]
		} else {
			first := oldest
			if n > 0 {
				first = max(first, known[n-1].last+1)
			}

			var err error
			if x, err = t.lookUp(m, first, last); err != nil || ctx.Err() != nil {
				return cmp.Or(err, ctx.Err())
			}
		}

		newestFirst = append(newestFirst, x)
		sum += x.bytes.Low
		last = x.first - 1
	}
	return nil
}

// outdatedBy returns a function that reports whether a piece may have lost messages since the count began.
func (t *tally) outdatedBy(now *retention.TrimPoints, m segments.Manifest) func(piece) bool {
	before := t.points
	lost := []segments.Seqs{{Last: max(m.Oldest(), 1) - 1}}
	for _, p := range now.List() {
		from := before.Of(p.Filter)
		if p.Seq > from && (p.Filter == retention.WholeStream || topic.Overlap(p.Filter, t.filter)) {
			lost = append(lost, segments.Seqs{First: from, Last: p.Seq - 1})
		}
	}
	for _, n := range now.Deletions().Since(before.Deletions().Last()) {
		if n.Overlaps(t.filter) {
			lost = append(lost, segments.Seqs{First: n.First, Last: n.Last})
		}
	}

	return func(x piece) bool {
		hasReplaced := topicPointsIn(x.first, now, t.filter) != topicPointsIn(x.first, before, t.filter)
		return hasReplaced || slices.ContainsFunc(lost, segments.Seqs{First: x.first, Last: x.last}.Overlaps)
	}
}

// lookUp returns the newest piece of the seqs from first to last: their part of one range, or what is in no file yet.
func (t *tally) lookUp(m segments.Manifest, first, last uint64) (piece, error) {
	if last > m.End() {
		return piece{first: max(first, m.End()+1), last: last, bytes: uncounted}, nil
	}

	x := piece{first: max(first, m.Files[m.Find(last)].First), last: last}
	selection := topic.NewSelection(t.Topics, t.filters)
	err := t.History.Explain(selection, t.byTopic(t.points, 0), x.first-1, x.last, func(p segments.Plan) error {
		x.bytes = x.bytes.Plus(p.Bytes)
		return nil
	})
	return x, err
}

// join joins small neighbours, in place. Each check adds a piece, so their number would otherwise grow with the time.
func (t *tally) join(pieces []piece) []piece {
	out := pieces[:0]
	for _, x := range pieces {
		if n := len(out); n > 0 && out[n-1].bytes.High+x.bytes.High <= t.step {
			older := &out[n-1]
			older.last, older.bytes, older.isRead = x.last, older.bytes.Plus(x.bytes), older.isRead && x.isRead
		} else {
			out = append(out, x)
		}
	}
	return out
}

// undecided returns the index of the newest piece that must be read to find the trim point, or -1. It also returns the
// bytes of the newer pieces.
func (t *tally) undecided() (index int, newer uint64) {
	var most uint64
	for _, x := range t.pieces {
		most += x.bytes.High
	}
	if most <= t.limit+t.step {
		return -1, 0
	}

	for i := len(t.pieces) - 1; i >= 0 && newer < t.limit; i-- {
		x := t.pieces[i]
		keepsTooMuch := newer+x.bytes.Low > t.limit+t.step
		if !x.isRead && (keepsTooMuch || !x.bytes.Exact()) {
			return i, newer
		}
		newer += x.bytes.Low
	}
	return -1, 0
}

func (t *tally) isFinished() bool {
	i, _ := t.undecided()
	return i < 0
}

// refine reads the pieces on which the trim point depends, until it has examined about budget bytes.
func (t *tally) refine(ctx context.Context, budget int64) (examined int64, err error) {
	for i, newer := t.undecided(); i >= 0 && examined < budget && err == nil; i, newer = t.undecided() {
		var n int64
		n, err = t.divide(ctx, i, t.limit-newer, budget-examined)
		examined += n
	}
	return examined, err
}

// divide reads a piece from its start, and replaces it with small ones. If the budget ends first, the rest stays a
// piece of its own. Only the newest of the small pieces are kept: as many as have the needed bytes.
func (t *tally) divide(ctx context.Context, i int, needed uint64, budget int64) (examined int64, err error) {
	whole := t.pieces[i]
	parts := []piece{{first: whole.first, isRead: true}}
	var read, kept uint64 // bytes of all records, and of those in parts

	end, examined, err := scan(ctx, t.Source, t.filters, whole.first-1, whole.last, budget, func(r message.Record) {
		if newest := &parts[len(parts)-1]; newest.bytes.Low >= t.step {
			newest.last = r.Seq() - 1
			parts = append(parts, piece{first: r.Seq(), isRead: true})
		}

		size := uint64(message.Stride(len(r)))
		newest := &parts[len(parts)-1]
		newest.bytes = newest.bytes.Plus(segments.Amount{Low: size, Estimate: size, High: size})
		read, kept = read+size, kept+size

		for kept-parts[0].bytes.Low >= needed {
			kept -= parts[0].bytes.Low
			parts = parts[1:]
		}
	})
	if end < whole.first {
		return examined, err
	}

	parts[len(parts)-1].last = end
	if end < whole.last {
		less := func(n uint64) uint64 { return n - min(n, read) }
		rest := piece{first: end + 1, last: whole.last}
		rest.bytes = segments.Amount{Estimate: less(whole.bytes.Estimate), High: less(whole.bytes.High)}

		// The scan has left out what was removed meanwhile. Those bytes must not count for the rest.
		if !t.outdatedBy(t.State.TrimPoints(), t.History.Manifest())(whole) {
			rest.bytes.Low = less(whole.bytes.Low)
		}
		parts = append(parts, rest)
	}

	from := i
	if parts[0].first > whole.first { // the older pieces expire too
		from = 0
	}
	t.pieces = slices.Replace(t.pieces, from, i+1, parts...)
	return examined, err
}

// trimPoint returns the highest known seq from which the subtree certainly has its limit, or 0.
func (t *tally) trimPoint() uint64 {
	var sum uint64
	for _, x := range slices.Backward(t.pieces) {
		if sum += x.bytes.Low; sum >= t.limit {
			return x.first
		}
	}
	return 0
}

// likelyTrimPoint estimates the result of a count that may be unfinished, and returns an upper bound too. It assumes
// that the subtree's bytes are spread evenly over each piece.
func (t *tally) likelyTrimPoint() (likely, highest uint64) {
	i, sum := t.undecided()
	if i < 0 {
		return t.trimPoint(), t.trimPoint()
	}

	highest = t.pieces[i].last
	for _, x := range slices.Backward(t.pieces[:i+1]) {
		if needed := t.limit - sum; x.bytes.Estimate >= needed {
			expiring := 1 - float64(needed)/float64(x.bytes.Estimate)
			return x.first + uint64(expiring*float64(x.last-x.first)), highest
		}
		sum += x.bytes.Estimate
	}
	return t.pieces[0].first, highest
}
