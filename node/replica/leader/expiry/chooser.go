package expiry

import (
	"context"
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
// file decides when to free their space. It estimates from the files' topic indexes how much has expired. Reading
// those is slow, so it caches the result for each range.

const (
	// ChooseEvery is how often a leader must poll its Chooser. Trim points can advance even if no file changes.
	ChooseEvery = 10 * time.Second
	// maxLists limits how many topic indexes Chooser.update reads per call. update checks the limit only between ranges,
	// so it can read a few more.
	maxLists = 256
	// maxListTime limits how long Chooser.update reads topic indexes, so that a slow object store
	// doesn't hold up compaction.
	maxListTime = time.Second
	// A range that covers more than longRange is rewritten before a rule has deleted all messages of a topic. In a shorter
	// one, the rule soon will, and the store can then be dropped without a rewrite.
	longRange = 24 * time.Hour
)

// Chooser picks the next compaction task: delete fully expired stores (compacted files), merge ranges, or rewrite a
// half-expired range. A range is the set of files that cover the same seqs. Only one goroutine may use a Chooser.
type Chooser struct {
	state   *raftfsm.FSM
	history *segments.History
	topics  func([]segments.FileMeta) iter.Seq2[format.TopicVolume, error] // History.Volumes
	names   *topic.View                                                    // see TrimPoints.InFile
	ranges  map[uint64]remains                                             // by first seq

	// The trim points of single topics can change every second, so the chooser recounts only a few ranges at a time. The
	// next recount is due at turnDue, and begins with the range whose first seq is c.turn.
	turn    uint64
	turnDue time.Time

	rewroteLast bool // the last task was a rewrite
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

// NewChooser returns a Chooser for one term of a leader.
func NewChooser(state *raftfsm.FSM, h *segments.History) *Chooser {
	return &Chooser{state: state, history: h, topics: h.Volumes}
}

// Empty returns the stores whose messages have all expired. It omits the inputs of the active jobs.
func (c *Chooser) Empty(jobs raftfsm.Jobs) []segments.Hash {
	m := c.history.Manifest()
	points := c.state.TrimPoints()
	c.names = c.state.Topics() // after the points, which a topic loses when it is forgotten
	c.update(m.Ranges(), points)
	return c.empty(m.Ranges(), jobs.Seqs(m)...)
}

func (c *Chooser) empty(ranges []segments.Range, active ...segments.Seqs) (out []segments.Hash) {
	for _, r := range ranges {
		if !slices.ContainsFunc(active, segments.Seqs{First: r.First, Last: r.Last}.Overlaps) {
			out = append(out, c.ranges[r.First].empty...)
		}
	}
	return out
}

// Next returns the next job. The job either merges ranges, or rewrites the oldest range whose stores are at least half
// expired. Call Empty first, because it refreshes the counts that Next uses. The errors are those of compactor.Plan.
//
// If a job is active, the next one must be able to overtake it. idle says that there is time for an optional merge.
func (c *Chooser) Next(
	ctx context.Context, ranges []compactor.Range, s compactor.Settings, active raftfsm.ActiveJob, idle bool,
) (job segments.Job, due bool, err error) {
	var task compactor.Task
	if active.Index != 0 {
		task, due = compactor.ChooseOvertaking(ranges, c.history.Manifest().SeqsOf(active.Job), s)
	} else if task, due = c.choose(ranges, s); !due && idle {
		task, due = compactor.ChooseOptional(ranges, s)
	}
	if !due {
		return job, false, nil
	}

	subtrees := c.state.Subtrees()
	r := compactor.Retention{Rules: subtrees.PlainRules(), TrimPoints: subtrees.TrimPoints, Topics: c.state.Topics()}
	job, err = compactor.Plan(ctx, c.history, ranges, task, r)
	job.GroupBytes, job.Overtakes = s.GroupBytes, active.Index
	return job, err == nil, err
}

// choose decides between the oldest merge and the oldest rewrite that are due.
func (c *Chooser) choose(ranges []compactor.Range, s compactor.Settings) (task compactor.Task, due bool) {
	merge, mergeDue := compactor.Choose(ranges, s)

	// The two kinds take turns. One deletion can make hundreds of rewrites due, during which the backlog would slow down
	// publishers. And under a lasting load, a merge is always due, so the rewrites would wait until the disk is full.
	if mergeDue && c.rewroteLast {
		c.rewroteLast = false
		return merge, true
	}

	for i, r := range ranges {
		// A rewrite goes before a merge only in the top tier, where no merge will free the space. It doesn't if it exceeds
		// the limit on the size of a job: it might fail again and again.
		yields := mergeDue && (!s.Top(r) || r.Bytes > s.RangeBytes)
		x, known := c.ranges[r.Files[0].First]
		if !known || yields || x.files != filesOf(r.Files) {
			continue
		}
		if rewrite, ok := compactor.Rewrite(ranges, i, x.affected, x.left, s); ok {
			c.rewroteLast = true
			return rewrite, true
		}
	}
	return merge, mergeDue
}

// update recounts the ranges whose files or trim points have changed since the last call.
func (c *Chooser) update(ranges []segments.Range, p *retention.TrimPoints) {
	before := c.ranges
	read := 0 // topic indexes
	begin := time.Now()

	// Changes of single topics cause a recount only in the ranges from this seq on.
	turn := uint64(math.MaxUint64)
	if now := time.Now(); !now.Before(c.turnDue) {
		turn = c.turn
		c.turn = 0
		c.turnDue = now.Add(ChooseEvery)
	}

	c.ranges = make(map[uint64]remains, len(before))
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
			c.turn = r.First
			turn = math.MaxUint64
			itsTurn = false
		}

		if !known || x.version != now || itsTurn {
			if read >= maxLists {
				continue
			}
			read += len(r.Files)
			var err error
			if x, err = c.count(r, p); err != nil {
				continue // a file is missing and will be fetched
			}
			x.version, x.topicPoints = now, topicPoints
		}
		c.ranges[r.First] = x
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
// a range needs a file, so only a rewrite can replace that one by a placeholder.
func (c *Chooser) count(r segments.Range, p *retention.TrimPoints) (x remains, err error) {
	trimPoint := p.InFile(c.names)
	for _, f := range r.Files {
		if !trimsSome(f, p) {
			continue
		}

		var all, left uint64
		empty, affected := true, false
		for t, err := range c.topics([]segments.FileMeta{f}) {
			if err != nil {
				return x, err
			}
			trim := trimPoint(t.ID, t.Name)
			from := max(p.PerTopic().Of(t.ID), p.Deletions().Of(t.ID))
			if f.LastTime-f.FirstTime > int64(longRange) {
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

	// An erasure has replaced the names in a masked tombstone by hashes, so that may match any file. A deletion also
	// removes the copies of MQTT's retained messages.
	deletes := func(n *retention.Tombstone) bool {
		return n.First <= f.Last && f.First <= n.Last &&
			(n.Masked() || overlaps(retention.TrimPoint{Filter: n.Filter, Seq: n.Seq}) ||
				overlaps(retention.TrimPoint{Filter: topic.Retained(n.Filter), Seq: n.Seq}))
	}
	// The whole stream's trim point will drop the entire range, so a rewrite would be wasted.
	ofSubtree := func(t retention.TrimPoint) bool { return t.Filter != retention.WholeStream && overlaps(t) }

	return slices.ContainsFunc(p.List(), ofSubtree) || slices.ContainsFunc(p.PerTopic().Bounds().List(), overlaps) ||
		slices.ContainsFunc(p.Deletions().Since(f.First), deletes)
}

// unreplaced estimates how many of a topic's messages and bytes in one file are at or after the given seq. KeepLast
// rules always need this estimate, because they never let a topic expire completely. The file with the topic's newest
// messages would otherwise never be rewritten. For other rules, see longRange.
func unreplaced(t format.TopicVolume, from uint64) format.TopicVolume {
	if from > t.First {
		n := max(uint64(float64(t.Messages)*float64(t.Last-from+1)/float64(t.Last-t.First+1)), 1)
		t.Messages, t.Bytes = n, t.Bytes/t.Messages*n
	}
	return t
}
