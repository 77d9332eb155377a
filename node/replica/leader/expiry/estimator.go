package expiry

import (
	"crypto/sha256"
	"fmt"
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
// file estimates from the files' indexes how much has expired, so that compactor.Plan can decide when to free the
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
	// A range is short if it has less than 1/shortRangeShare of what a rule keeps; see expiresSoon.
	shortRangeShare = 4
)

// Estimator finds the stores (compacted files) whose messages have all expired, and estimates the expired part of the
// others. A range is the set of files that cover the same seqs. Only one goroutine may use an Estimator.
type Estimator struct {
	state   *raftfsm.FSM
	history *segments.History
	indexes indexes            // the history, except in tests
	ranges  map[uint64]remains // by first seq

	// setRetention sets these fields.
	points *retention.TrimPoints
	rules  map[uint64]retention.Rule // see rulesByTrimPoint
	names  *topic.View               // see TrimPoints.InFile

	// The trim points of single topics can change every second, so the estimator recounts only a few ranges at a time. The
	// next recount is due at turnDue, and begins with the range whose first seq is e.turn.
	turn    uint64
	turnDue time.Time
}

// indexes is the part of segments.History that reads the indexes of files.
type indexes interface {
	Volumes([]segments.FileMeta) iter.Seq2[format.TopicVolume, error]
	KeptShare(f segments.FileMeta, trimPoint func(id uint32, name string) uint64) (float64, error)
}

// remains describes the unexpired part of a range of stores.
type remains struct {
	version
	topicPoints uint64          // changes with the deletions, and the trim points of single topics, that affect the range
	empty       []segments.Hash // stores whose messages have all expired
	// A rewrite would replace the other stores that have expired messages.
	affected []compactor.AffectedStore
	// expired is the size of the expired records in these stores. expiredAt has the part of it that each trim point of a
	// subtree within the range has removed.
	expired   uint64
	expiredAt map[uint64]uint64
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
	return &Estimator{state: state, history: h, indexes: h}
}

// Empty returns the stores whose messages have all expired. It omits the inputs of the active jobs.
func (e *Estimator) Empty(jobs raftfsm.Jobs) []segments.Hash {
	m := e.history.Manifest()
	e.setRetention(rulesOf(e.state), e.state.TrimPoints())
	e.update(m.Ranges(), e.points)
	return e.empty(m.Ranges(), jobs.Seqs(m)...)
}

// setRetention says for which policies and trim points the estimates are. A preview passes those that it expects.
func (e *Estimator) setRetention(rules []retention.Rule, points *retention.TrimPoints) {
	e.points = points
	e.rules = rulesByTrimPoint(rules, points)
	e.names = e.state.Topics() // after the points, which a topic loses when it is forgotten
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
			ranges[i].SetAffected(x.affected)
			ranges[i].ExpiresSoon = x.expiresSoon(r.LastTime-r.FirstTime, e.rules)
		}
	}
}

// rulesOf returns all policies, including that of the whole stream.
func rulesOf(state *raftfsm.FSM) []retention.Rule {
	stream := retention.Rule{Filter: retention.WholeStream, Age: state.View().Retention.Age}
	return append(state.Subtrees().PlainRules(), stream)
}

// rulesByTrimPoint returns a rule that moves each trim point. A point whose rule was removed has none.
func rulesByTrimPoint(rules []retention.Rule, p *retention.TrimPoints) map[uint64]retention.Rule {
	byPoint := map[uint64]retention.Rule{}
	for _, rule := range rules {
		if rule.Age > 0 || rule.Bytes > 0 {
			byPoint[p.Of(rule.Filter)] = rule
		}
	}
	return byPoint
}

// expiresSoon reports whether most of the expired bytes of a range belong to rules for which the range is short. Their
// trim points soon pass the rest of it, and their stores can then be dropped without a rewrite. Waiting for that costs
// little time or space, compared with what the rules keep.
//
// For an age, the range's duration (in ns) counts, and not its number of seqs. A burst of large messages and the quiet
// days after it have few seqs, but the trim point needs just as many days to pass them.
func (x remains) expiresSoon(duration int64, rules map[uint64]retention.Rule) bool {
	var soon uint64
	for point, expired := range x.expiredAt {
		rule, moves := rules[point]
		shortForAge := rule.Age == 0 || duration <= rule.Age/shortRangeShare
		shortForBytes := rule.Bytes == 0 || expired <= uint64(rule.Bytes)/shortRangeShare
		sizedForRule := rule.Filter == retention.WholeStream // see the full size of runs in compactor.Plan
		if moves && (sizedForRule || (shortForAge && shortForBytes)) {
			soon += expired
		}
	}
	return soon > x.expired/2
}

// update recounts the ranges whose files or trim points have changed since the last call. It reports whether it has a
// count for each. If not, the next call goes on with the others, and tries those with a missing file again.
func (e *Estimator) update(ranges []segments.Range, p *retention.TrimPoints) (complete bool) {
	complete = true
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

		now := version{filesOf(r.Files), trimPointsIn(r, p)}
		x, known := before[r.First]
		topicPoints := topicPointsIn(r.First, p, retention.WholeStream) + lastDeletionIn(r, p)
		itsTurn := x.topicPoints != topicPoints && r.First >= turn
		if itsTurn && read >= maxLists { // the old count is still valid, because it only underestimates what has expired
			e.turn = r.First
			turn = math.MaxUint64
			itsTurn = false
		}

		if !known || x.version != now || itsTurn {
			if read >= maxLists {
				complete = false
				continue
			}
			read += len(r.Files)
			var err error
			if x, err = e.count(r, p); err != nil {
				complete = false
				continue // a file is missing and will be fetched
			}
			x.version, x.topicPoints = now, topicPoints
		}
		e.ranges[r.First] = x
	}
	return complete
}

// trimPointsIn builds a cache key from the trim points that affect a range.
func trimPointsIn(r segments.Range, p *retention.TrimPoints) string {
	var text []byte
	for _, one := range p.List() {
		if one.Seq > r.First {
			text = fmt.Appendf(text, "%s %d\n", one.Filter, min(one.Seq, r.Last+1))
		}
	}
	return string(text)
}

// topicPointsIn is like trimPointsIn, but for the trim points that KeepLast rules set for single topics. It returns the
// version of these trim points. It returns 0 if they delete no matching message from the given seq on.
func topicPointsIn(first uint64, p *retention.TrimPoints, filter string) uint64 {
	if !p.PerTopic().Bounds().DeletesAfter(first-1, []string{filter}) {
		return 0
	}
	return p.PerTopic().Version()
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
// a range needs a file, so only a rewrite can replace that one by a placeholder.
func (e *Estimator) count(r segments.Range, p *retention.TrimPoints) (x remains, err error) {
	x.expiredAt = map[uint64]uint64{}
	for _, f := range r.Files {
		if !trimsSome(f, p) {
			continue
		}

		topics, err := e.sumTopics(f, p)
		if err != nil {
			return x, err
		}
		if isEmpty := topics.keptBytes+topics.dividedBytes == 0; isEmpty && len(x.empty) < len(r.Files)-1 {
			x.empty = append(x.empty, f.Hash)
			continue
		}
		if isAffected := topics.expiredBytes+topics.dividedBytes > 0; !isAffected {
			continue
		}

		share, err := e.indexes.KeptShare(f, p.InFile(e.names))
		if err != nil {
			return x, err
		}
		store := compactor.AffectedStore{Hash: f.Hash, Bytes: f.Bytes, LeftBytes: int64(float64(f.Bytes) * share)}
		x.affected = append(x.affected, store)
		x.addExpired(topics, share)
	}
	return x, nil
}

// topicSums adds up the record bytes of a file's topics: of those that are kept as a whole, those that have expired as
// a whole, and those that their trim point divides.
type topicSums struct {
	keptBytes, expiredBytes, dividedBytes uint64
	// These have the parts of expiredBytes and dividedBytes for each trim point of a subtree within the file's range.
	expiredAt, dividedAt map[uint64]uint64
}

func (e *Estimator) sumTopics(f segments.FileMeta, p *retention.TrimPoints) (topicSums, error) {
	sums := topicSums{expiredAt: map[uint64]uint64{}, dividedAt: map[uint64]uint64{}}
	trimPoint := p.InFile(e.names)
	for t, err := range e.indexes.Volumes([]segments.FileMeta{f}) {
		if err != nil {
			return sums, err
		}

		trim := trimPoint(t.ID, t.Name)
		if trim <= t.First {
			sums.keptBytes += t.Bytes
			continue
		}

		total, byPoint := &sums.dividedBytes, sums.dividedAt
		if trim > t.Last {
			total, byPoint = &sums.expiredBytes, sums.expiredAt
		}
		*total += t.Bytes
		if isOfSubtreeWithin := trim <= f.Last && trim == p.Of(t.Name); isOfSubtreeWithin {
			byPoint[trim] += t.Bytes
		}
	}
	return sums, nil
}

// addExpired adds the expired records of a file that keeps the given share of its size. What the wholly expired topics
// don't explain is spread over the divided ones.
func (x *remains) addExpired(topics topicSums, keptShare float64) {
	all := float64(topics.keptBytes + topics.expiredBytes + topics.dividedBytes)
	unexplained := max(all*(1-keptShare)-float64(topics.expiredBytes), 0)
	shareOfDivided := min(unexplained/float64(max(topics.dividedBytes, 1)), 1)

	x.expired += topics.expiredBytes + uint64(shareOfDivided*float64(topics.dividedBytes))
	for point, bytes := range topics.expiredAt {
		x.expiredAt[point] += bytes
	}
	for point, bytes := range topics.dividedAt {
		x.expiredAt[point] += uint64(shareOfDivided * float64(bytes))
	}
}

// trimsSome reports whether a trim point may have deleted a message of a file. If not, its topics need not be read.
func trimsSome(f segments.FileMeta, p *retention.TrimPoints) bool {
	if p.Of(retention.WholeStream) > f.First {
		return true
	}

	overlaps := func(t retention.TrimPoint) bool { return t.Seq > f.First && mayHave(f, topic.SpanOf(t.Filter)) }

	// An erasure has replaced the names in a masked tombstone by hashes, so that may match any file.
	deletes := func(n *retention.Tombstone) bool {
		return n.First <= f.Last && f.First <= n.Last &&
			(n.Masked() || overlaps(retention.TrimPoint{Filter: n.Filter, Seq: n.Seq}))
	}

	return slices.ContainsFunc(p.List(), overlaps) || slices.ContainsFunc(p.PerTopic().Bounds().List(), overlaps) ||
		slices.ContainsFunc(p.Deletions().Since(f.First), deletes)
}

// mayHave reports whether a file's part of the topic tree overlaps a span.
func mayHave(f segments.FileMeta, s topic.Span) bool {
	return topic.Compare(s.From, f.LastTopic) <= 0 && topic.Compare(f.FirstTopic, s.To) < 0
}
