package expiry

import (
	"context"
	"slices"
	"time"

	"chorale/compactor"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/raftfsm"
	"chorale/segments"
)

// This file estimates how much disk space a policy would free, so that an operator doesn't delete messages in vain. It
// decides nothing itself. It gives the trim points of a preview to the code that will later free the space:
// raftfsm.Expire and the Estimator say which files are dropped, and the planner says which are rewritten.

// reliefWait limits how long an estimate reads indexes. The policy must be set even if the estimate fails.
const reliefWait = 3 * time.Second

// Relief says how much disk space a policy frees. It leaves out the files that are only in the object store.
type Relief struct {
	// FreedBytes estimates how much of the data files is deleted or rewritten away soon.
	FreedBytes int64
	// HiddenBytes estimates how much of the policy's files belongs to removed messages, which only a rewrite can free.
	HiddenBytes int64
	// WaitReason says why a rewrite that would free more can't start, or is "".
	WaitReason string
}

// PreviewRelief returns what compaction would free after a policy has deleted what its preview says. That includes what
// compaction has yet to free of other expired messages. s must have the ranges of the manifest m. known is false if the
// preview hasn't found the trim points, if a file can't be read, or if there are too many for reliefWait.
func (e *Expirer) PreviewRelief(
	ctx context.Context, policy retention.Rule, preview Preview, m segments.Manifest, s compactor.State,
) (relief Relief, known bool) {
	if preview.trimPoint == 0 && len(preview.topicPoints) == 0 {
		return Relief{}, false
	}

	points := e.State.TrimPoints().With(retention.TrimPoint{Filter: policy.Filter, Seq: preview.trimPoint})
	if len(preview.topicPoints) > 0 {
		points = points.WithPerTopic(points.PerTopic().With(policy.Filter, preview.topicPoints))
	}
	estimator := NewEstimator(e.State, e.History)
	estimator.setRetention(append(rulesOf(e.State), policy), points)

	// Only the ranges that remain on the disk need a count.
	dropped := raftfsm.Expire{Oldest: points.Of(retention.WholeStream)}.Files(m)
	var remaining []segments.Range
	firstLocal := s.FirstLocal()
	for i, r := range m.Ranges() {
		if s.StaysOnDisk(i, firstLocal) && !slices.Contains(dropped, r.Files[0].Hash) {
			remaining = append(remaining, r)
		}
	}
	if !estimator.countAll(ctx, remaining) {
		return Relief{}, false
	}

	estimator.Estimate(s.Ranges)
	relief.FreedBytes, relief.WaitReason = compactor.Reclaimable(s, append(dropped, estimator.empty(remaining)...))
	relief.HiddenBytes = hiddenBytes(policy.Filter, s.Ranges)
	return relief, true
}

// countAll calls update until it has counted all ranges. It gives up after reliefWait, or if a file can't be read.
func (e *Estimator) countAll(ctx context.Context, ranges []segments.Range) bool {
	ctx, cancel := context.WithTimeout(ctx, reliefWait)
	defer cancel()

	for counted := 0; !e.update(ranges, e.points); counted = len(e.ranges) {
		if isStuck := len(e.ranges) == counted; isStuck || ctx.Err() != nil {
			return false
		}
	}
	return true
}

// hiddenBytes returns Relief.HiddenBytes.
func hiddenBytes(filter string, ranges []compactor.Range) (bytes int64) {
	span := topic.SpanOf(filter)
	for _, r := range ranges {
		for _, store := range r.Affected {
			i := slices.IndexFunc(r.Files, func(f segments.FileMeta) bool { return f.Hash == store.Hash })
			if filter == retention.WholeStream || mayHave(r.Files[i], span) {
				bytes += store.Bytes - store.LeftBytes
			}
		}
	}
	return bytes
}
