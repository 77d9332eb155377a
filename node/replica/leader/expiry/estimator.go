package expiry

import (
	"crypto/sha256"
	"iter"
	"math"
	"slices"
	"time"

	"chorale/compactor"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/raftfsm"
	"chorale/segments"
	"chorale/segments/format"
)

// Retention first only hides messages, by raising a trim point: the first seq that a subtree or a topic keeps. This
// file estimates from the files' topic indexes how much has expired, so that compactor.Plan can decide when to free the
// space. Reading those indexes is slow, so it caches the result for each range.

const (
	// PollEvery is how often a leader must poll its Estimator. Trim points can advance even if no file changes.
	PollEvery = 10 * time.Second
	// maxLists limits how many topic indexes Estimator.update reads per call. update checks the limit only between ranges,
	// so it can read a few more.
	maxLists = 256
	// maxListTime limits how long Estimator.update reads topic indexes, so that a slow object store
	// doesn't hold up compaction.
	maxListTime = time.Second
	// A range is short if it has less than 1/shortRangeShare of the seqs that a rule keeps. Its expired messages don't
	// count until the rule has deleted all messages of their topic. That happens soon, and the store can then be dropped
	// without a rewrite.
	shortRangeShare = 4
)

// Estimator finds the stores (compacted files) whose messages have all expired, and estimates the expired part of the
// others. A range is the set of files that cover the same seqs. Only one goroutine may use an Estimator.
type Estimator struct {
	state   *raftfsm.FSM
	history *segments.History
	topics  func([]segments.FileMeta) iter.Seq2[format.TopicVolume, error] // History.Volumes
	names   *topic.View                                                    // see TrimPoints.InFile
	ranges  map[uint64]remains                                             // by first seq

	// The trim points of single topics can change every second, so the estimator recounts only a few ranges at a time. The
	// next recount is due at turnDue, and begins with the range whose first seq is e.turn.
	turn    uint64
	turnDue time.Time
}

// remains describes the unexpired part of a range of stores.
type remains struct {
	version
	topicPoints uint64          // changes with the deletions, and the trim points of single topics, that affect the range
	empty       []segments.Hash // stores whose messages have all expired
	// A rewrite would replace the other stores that have expired messages. These are their size, and an estimate of how
	// much of it would be left.
	affected, left int64
}

// version identifies the files and trim points of a range. If it changes, the range must be counted again.
type version struct {
	files      segments.Hash // see filesOf
	trimPoints string        // within the range
}

// filesOf combines the hashes of all files of a range. A rewrite can leave any of them unchanged.
func filesOf(files []segments.FileMeta) segments.Hash {
	var all []byte
	for _, f := range files {
		all = append(all, f.Hash[:]...)
	}
	return sha256.Sum256(all)
}

// NewEstimator returns an Estimator for one term of a leader.
func NewEstimator(state *raftfsm.FSM, h *segments.History) *Estimator {
	return &Estimator{state: state, history: h, topics: h.Volumes}
}

// Empty returns the stores whose messages have all expired. It omits the inputs of the active jobs.
func (e *Estimator) Empty(jobs raftfsm.Jobs) []segments.Hash {
	m := e.history.Manifest()
	points := e.state.TrimPoints()
	e.names = e.state.Topics() // after the points, which a topic loses when it is forgotten
	e.update(m.Ranges(), points)
	return e.empty(m.Ranges(), jobs.Seqs(m)...)
}

func (e *Estimator) empty(ranges []segments.Range, active ...segments.Seqs) (out []segments.Hash) {
	for _, r := range ranges {
		if !slices.ContainsFunc(active, segments.Seqs{First: r.First, Last: r.Last}.Overlaps) {
			out = append(out, e.ranges[r.First].empty...)
		}
	}
	return out
}

// Estimate sets the fields of the ranges that say what a rewrite would free. Call Empty first, because it refreshes the
// counts.
func (e *Estimator) Estimate(ranges []compactor.Range) {
	for i, r := range ranges {
		if x, known := e.ranges[r.Files[0].First]; known && x.files == filesOf(r.Files) {
			ranges[i].AffectedBytes, ranges[i].LeftBytes = x.affected, x.left
		}
	}
}

// update recounts the ranges whose files or trim points have changed since the last call.
func (e *Estimator) update(ranges []segments.Range, p *retention.TrimPoints) {
	before := e.ranges
	read := 0 // topic indexes
	begin := time.Now()

	// Changes of single topics cause a recount only in the ranges from this seq on.
	turn := uint64(math.MaxUint64)
	if now := time.Now(); !now.Before(e.turnDue) {
		turn = e.turn
		e.turn = 0
		e.turnDue = now.Add(PollEvery)
	}

	e.ranges = make(map[uint64]remains, len(before))
	for _, r := range ranges {
		if r.First >= p.Highest() {
			break
		}
		if time.Since(begin) > maxListTime {
			read = maxLists
		}

		now := version{filesOf(r.Files), trimPointsIn(r, p, nil)}
		x, known := before[r.First]
		topicPoints := topicPointsIn(r, p, retention.WholeStream) + lastDeletionIn(r, p)
		itsTurn := x.topicPoints != topicPoints && r.First >= turn
		if itsTurn && read >= maxLists { // the old count is still valid, because it only underestimates what has expired
			e.turn = r.First
			turn = math.MaxUint64
			itsTurn = false
		}

		if !known || x.version != now || itsTurn {
			if read >= maxLists {
				continue
			}
			read += len(r.Files)
			var err error
			if x, err = e.count(r, p, ranges[len(ranges)-1].Last); err != nil {
				continue // a file is missing and will be fetched
			}
			x.version, x.topicPoints = now, topicPoints
		}
		e.ranges[r.First] = x
	}
}

// lastDeletionIn returns a number that changes with each deletion that may have removed messages from a range.
func lastDeletionIn(r segments.Range, p *retention.TrimPoints) uint64 {
	return newestOf(p.Deletions().Since(r.First), func(n *retention.Tombstone) bool {
		return n.First <= r.Last && r.First <= n.Last
	})
}

// newestOf returns the seq of the newest wanted deletion, or 0.
func newestOf(tombstones []*retention.Tombstone, wanted func(*retention.Tombstone) bool) uint64 {
	for _, n := range slices.Backward(tombstones) {
		if wanted(n) {
			return n.Seq
		}
	}
	return 0
}

// count measures the unexpired part of a range. If nothing is left, the last file counts as affected rather than empty:
// a range needs a file, so only a rewrite can replace that one by a placeholder. end is the last seq of all files.
func (e *Estimator) count(r segments.Range, p *retention.TrimPoints, end uint64) (x remains, err error) {
	trimPoint := p.InFile(e.names)
	for _, f := range r.Files {
		if !trimsSome(f, p) {
			continue
		}

		var all, left uint64
		empty, affected := true, false
		for t, err := range e.topics([]segments.FileMeta{f}) {
			if err != nil {
				return x, err
			}
			trim := trimPoint(t.ID, t.Name)
			from := max(p.PerTopic().Of(t.ID), p.Deletions().Of(t.ID))
			if keptSeqs := end - min(trim, end); r.Last-r.First >= keptSeqs/shortRangeShare {
				from = trim
			}
			all += t.Bytes
			if trim <= t.Last {
				left += unreplaced(t, from).Bytes
			}
			empty = empty && trim > t.Last
			affected = affected || trim > t.First
		}

		if empty && len(x.empty) < len(r.Files)-1 {
			x.empty = append(x.empty, f.Hash)
		} else if affected {
			x.affected += f.Bytes
			x.left += int64(float64(f.Bytes) * float64(left) / float64(max(all, 1)))
		}
	}
	return x, nil
}

// trimsSome reports whether a trim point may have deleted a message of a file. If not, its topics need not be read.
func trimsSome(f segments.FileMeta, p *retention.TrimPoints) bool {
	overlaps := func(t retention.TrimPoint) bool {
		s := topic.SpanOf(t.Filter)
		return t.Seq > f.First && topic.Compare(s.From, f.LastTopic) <= 0 && topic.Compare(f.FirstTopic, s.To) < 0
	}

	// An erasure has replaced the names in a masked tombstone by hashes, so that may match any file.
	deletes := func(n *retention.Tombstone) bool {
		return n.First <= f.Last && f.First <= n.Last &&
			(n.Masked() || overlaps(retention.TrimPoint{Filter: n.Filter, Seq: n.Seq}))
	}
	// The whole stream's trim point will drop the entire range, so a rewrite would be wasted.
	ofSubtree := func(t retention.TrimPoint) bool { return t.Filter != retention.WholeStream && overlaps(t) }

	return slices.ContainsFunc(p.List(), ofSubtree) || slices.ContainsFunc(p.PerTopic().Bounds().List(), overlaps) ||
		slices.ContainsFunc(p.Deletions().Since(f.First), deletes)
}

// unreplaced estimates how many of a topic's messages and bytes in one file are at or after the given seq. KeepLast
// rules always need this estimate, because they never let a topic expire completely. The file with the topic's newest
// messages would otherwise never be rewritten. For other rules, see shortRangeShare.
func unreplaced(t format.TopicVolume, from uint64) format.TopicVolume {
	if from > t.First {
		n := max(uint64(float64(t.Messages)*float64(t.Last-from+1)/float64(t.Last-t.First+1)), 1)
		t.Messages, t.Bytes = n, t.Bytes/t.Messages*n
	}
	return t
}
