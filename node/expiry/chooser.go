package expiry

import (
	"crypto/sha256"
	"math"
	"time"

	"chorale/compactor"
	"chorale/raftfsm"
	"chorale/retention"
	"chorale/segments"
	"chorale/segments/format"
)

const (
	// ChooseEvery is how often a leader must poll its Chooser. Trim points can advance even if no file changes.
	ChooseEvery = 10 * time.Second
	// maxLists limits how many topic lists Chooser.update reads per call. update checks the limit only between ranges, so it
	// can read a few more.
	maxLists = 256
	// maxListTime limits how long Chooser.update reads topic lists, so that a slow object store doesn't hold up compaction.
	maxListTime = time.Second
)

// Chooser picks the next compaction task: delete fully expired stores (compacted files), merge ranges, or rewrite a
// half-expired range. A range is the set of files that cover the same seqs. Only one goroutine may use a Chooser.
type Chooser struct {
	state   *raftfsm.FSM
	history *segments.History
	topics  func(segments.Hash) ([]format.TopicVolume, error) // the topic list of a file
	ranges  map[uint64]remains                                // by first seq
	// The trim points of single topics can change every second, so the chooser recounts only a few ranges at a time. The next
	// recount is due at turnDue, and begins with the range whose first seq is c.turn.
	turn    uint64
	turnDue time.Time
}

// remains describes the unexpired part of a range of stores.
type remains struct {
	version
	topicPoints uint64          // see topicPointsIn
	empty       []segments.Hash // stores whose messages have all expired
	bytes       int64           // estimated size of the range after a rewrite
	half        bool            // a rewrite saves at least half of the messages and bytes
}

// version identifies the files and trim points of a range. If it changes, the range must be counted again.
type version struct {
	files      segments.Hash // see filesOf
	trimPoints string        // within the range
}

// filesOf combines the hashes of all files of a range. A rewrite can leave any of them unchanged.
func filesOf(r segments.Range) segments.Hash {
	var all []byte
	for _, f := range r.Files {
		all = append(all, f.Hash[:]...)
	}
	return sha256.Sum256(all)
}

// NewChooser returns a Chooser for one term of a leader.
func NewChooser(state *raftfsm.FSM, h *segments.History) *Chooser {
	return &Chooser{state: state, history: h, topics: h.Topics}
}

// Empty returns the stores whose messages have all expired. It omits the inputs of the active job.
func (c *Chooser) Empty(job raftfsm.ActiveJob) []segments.Hash {
	m := c.history.Manifest()
	c.update(m.Ranges(), c.state.TrimPoints())
	first, last := compactor.Outputs(m, job.Inputs)
	return c.empty(m.Ranges(), first, last)
}

func (c *Chooser) empty(ranges []segments.Range, first, last uint64) (out []segments.Hash) {
	for _, r := range ranges {
		if r.First < first || r.Last > last {
			out = append(out, c.ranges[r.First].empty...)
		}
	}
	return out
}

// Next returns the next job. The job either merges ranges, or rewrites the oldest range that is at least half expired. Call
// Empty first, because it refreshes the counts that Next uses.
func (c *Chooser) Next(s compactor.Settings) (segments.Job, bool) {
	m, v := c.history.Manifest(), c.state.View()
	ranges := compactor.Ranges(m, c.history.Unusable()...)
	s = s.Within(v.Retention.Bytes, v.Retention.Age)
	if job, due := compactor.Choose(ranges, s); due {
		return job, true
	}
	for i, r := range m.Ranges() {
		if x := c.ranges[r.First]; x.half && x.files == filesOf(r) {
			if job, due := compactor.Rewrite(ranges, i, x.bytes, s); due {
				return job, true
			}
		}
	}
	return segments.Job{}, false
}

// update recounts the ranges whose files or trim points have changed since the last call.
func (c *Chooser) update(ranges []segments.Range, p *retention.TrimPoints) {
	before, read, begin := c.ranges, 0, time.Now()
	turn := uint64(math.MaxUint64)
	if now := time.Now(); !now.Before(c.turnDue) {
		turn, c.turn, c.turnDue = c.turn, 0, now.Add(ChooseEvery)
	}
	c.ranges = make(map[uint64]remains, len(before))
	for _, r := range ranges {
		if r.First >= p.Highest() {
			break
		}
		if time.Since(begin) > maxListTime {
			read = maxLists
		}
		now := version{filesOf(r), trimPointsIn(r, p, nil)}
		x, known := before[r.First]
		topicPoints := topicPointsIn(r, p, retention.WholeStream)
		itsTurn := x.topicPoints != topicPoints && r.First >= turn
		if itsTurn && read >= maxLists { // the old count is still valid, because it only underestimates what has expired
			c.turn, turn, itsTurn = r.First, math.MaxUint64, false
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

// count measures the unexpired part of a range. It includes the range's last message even if that message has expired,
// because compaction keeps it.
func (c *Chooser) count(r segments.Range, p *retention.TrimPoints) (x remains, err error) {
	var all, left format.TopicVolume
	var size int64
	for _, f := range r.Files {
		topics, err := c.topics(f.Hash)
		if err != nil {
			return x, err
		}
		empty := true
		for _, t := range topics {
			all.Messages, all.Bytes = all.Messages+t.Messages, all.Bytes+t.Bytes
			expired := p.OfTopic(t.ID, t.Name) > t.Last
			if !expired {
				t = unreplaced(t, p.PerTopic().Of(t.ID))
				left.Messages, left.Bytes = left.Messages+t.Messages, left.Bytes+t.Bytes
			} else if t.Last == r.Last {
				left.Messages, left.Bytes = left.Messages+1, left.Bytes+t.Bytes/t.Messages
			}
			empty = empty && expired && t.Last != r.Last
		}
		if empty {
			x.empty = append(x.empty, f.Hash)
		}
		size += f.Bytes
	}
	x.bytes = int64(float64(size) * float64(left.Bytes) / float64(max(all.Bytes, 1)))
	x.half = left.Messages <= all.Messages/2 && left.Bytes <= all.Bytes/2
	return x, nil
}

// unreplaced estimates how many of a topic's messages and bytes in one file are at or after the given seq. Only KeepLast
// rules need this estimate, because they never let a topic expire completely. For other rules, the chooser counts a topic's
// messages in a file as expired only when all of them are. With KeepLast, that never happens in the file with the topic's
// newest messages, so that file would never be rewritten.
func unreplaced(t format.TopicVolume, from uint64) format.TopicVolume {
	if from > t.First {
		n := max(uint64(float64(t.Messages)*float64(t.Last-from+1)/float64(t.Last-t.First+1)), 1)
		t.Messages, t.Bytes = n, t.Bytes/t.Messages*n
	}
	return t
}
