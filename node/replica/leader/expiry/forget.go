package expiry

import (
	"context"
	"slices"
	"time"

	"chorale/internal/retention"
	"chorale/raftfsm"
)

// Each topic takes memory on every node and counts toward the topic limit, even when all its messages have expired or
// were deleted. So the leader has the cluster forget such topics, which frees their names and IDs.

// maxSpared limits the topics that are forgotten during one compaction job. The state must list them until the job
// ends (raftfsm.ActiveJob.Spared), and so must each snapshot. Further topics wait for the end of the job. The next job
// leaves their messages out, so it needn't list them.
const maxSpared = 1 << 18

// forgetting is the state of Expirer.forgetTopics.
type forgetting struct {
	due  time.Time
	next *retention.TrimPoints // the trim points of the last round, which the next round uses
	done *retention.TrimPoints // the trim points of the last completed round; no topic is left to forget for them
	// deletions counts the deletions after which no topic is left to forget.
	deletions uint64
}

// forgetTopics runs once per ForgetEvery, and removes the topics that were already empty in the previous
// round. The delay helps a subscriber that lags only a little: it can still learn the names of the topics
// in which it has missed messages.
//
// Forgetting can seal a small memtable, so deleted topics wait for a round too, unless their places are needed.
func (e *Expirer) forgetTopics(ctx context.Context) {
	f := &e.forgetting
	if time.Now().Before(f.due) {
		if e.State.Settings().NearTopicLimit(e.State.View().TopicUsage) {
			e.forgetDeleted(ctx, e.State.TrimPoints().Deletions())
		}
		return
	}

	points := f.next
	f.next = e.State.AllTrimPoints()
	f.due = time.Now().Add(e.ForgetEvery)
	if !slices.Equal(points.List(), f.done.List()) && e.forget(ctx, e.emptied(points)) {
		f.done = points
	}
	e.forgetDeleted(ctx, f.next.Deletions())
}

// forgetDeleted forgets the deleted topics, if there has been a deletion since it last did.
func (e *Expirer) forgetDeleted(ctx context.Context, d *retention.Deletions) {
	if f := &e.forgetting; d.Count() != f.deletions && e.forget(ctx, e.deleted(d)) {
		f.deletions = d.Count()
	}
}

// forget reports whether the state machine has accepted all commands.
func (e *Expirer) forget(ctx context.Context, ids []uint32) bool {
	for piece := range raftfsm.ForgetInPieces(ids, e.TopicsPerEntry) {
		jobs, _ := e.State.Jobs()
		sparesTooMany := slices.ContainsFunc(jobs, func(j raftfsm.ActiveJob) bool { return len(j.Spared) >= maxSpared })
		if sparesTooMany || !e.put(ctx, piece) {
			return false
		}
	}
	if len(ids) > 0 {
		e.Log.Debug("topics without messages were forgotten", "topics", len(ids))
	}
	return true
}

// deleted returns the IDs of the deleted topics that have had no message since. They needn't wait for the next round,
// because subscribers learn of them from tombstones.
func (e *Expirer) deleted(d *retention.Deletions) (ids []uint32) {
	stats, _ := e.State.AllTopicStats()
	for p := range d.Points {
		if p.ID < stats.Len() && stats.At(p.ID).Deleted() {
			ids = append(ids, p.ID)
		}
	}
	return ids
}

// emptied returns the IDs of the topics whose messages are all before their trim point.
func (e *Expirer) emptied(p *retention.TrimPoints) (ids []uint32) {
	stats, _ := e.State.AllTopicStats()
	for id := range e.Topics.View().Matching(p.Filters()) {
		if id >= stats.Len() {
			break
		}
		if last := stats.At(id).LastSeq; last > 0 && p.Expired(e.Topics.View(), id, last) {
			ids = append(ids, id)
		}
	}
	return ids
}
