package expiry

import (
	"context"
	"math"
	"slices"
	"time"

	"chorale/compactor"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/segments"
)

// This file estimates how much disk space a policy would free, so that an operator doesn't delete messages in vain. It
// asks the same Estimator and planner as the leader will, but with the trim points of a preview.

// reliefWait limits how long an estimate reads indexes. The policy must be set even if the estimate fails.
const reliefWait = 3 * time.Second

// Relief says how much disk space a policy frees. It leaves out the files that are only in the object store.
type Relief struct {
	// FreedBytes estimates how much of the data files is deleted or rewritten away soon.
	FreedBytes int64
	// HiddenBytes estimates how much of the policy's files belongs to removed messages, including FreedBytes.
	HiddenBytes int64
	// WaitReason says why a rewrite that would free more can't start, or is "".
	WaitReason string
}

// PreviewRelief returns what compaction would free after a policy has made the deletion d. known is false if the
// preview hasn't found the trim points, if a file can't be read, or if there are too many for reliefWait.
func (e *Expirer) PreviewRelief(
	ctx context.Context, policy retention.Rule, d Deletion, s compactor.State,
) (relief Relief, known bool) {
	if d.trimPoint == 0 && len(d.topicPoints) == 0 {
		return Relief{}, false
	}
	ctx, cancel := context.WithTimeout(ctx, reliefWait)
	defer cancel()

	p := e.State.TrimPoints().With(retention.TrimPoint{Filter: policy.Filter, Seq: d.trimPoint})
	if len(d.topicPoints) > 0 {
		p = p.WithPerTopic(p.PerTopic().With(policy.Filter, d.topicPoints))
	}
	rules := rulesByTrimPoint(append(rulesOf(e.State), policy), p)
	estimator := NewEstimator(e.State, e.History)
	estimator.names = e.State.Topics()

	firstLocal := s.FirstLocal()
	for i := range s.Ranges {
		r := &s.Ranges[i]
		files := segments.Range{First: r.Files[0].First, Last: r.Files[0].Last, Files: filesWith(policy.Filter, r.Files)}
		if files.First >= d.Before || !s.StaysOnDisk(i, firstLocal) {
			continue
		}
		if isDropped := files.Last < p.Of(retention.WholeStream) && i < len(s.Ranges)-1; isDropped {
			relief.FreedBytes += r.Bytes
			r.Bytes = 0
			continue
		}

		x, err := estimator.count(files, p)
		if err != nil || ctx.Err() != nil {
			return Relief{}, false
		}
		r.SetAffected(x.affected)
		r.ExpiresSoon = x.expiresSoon(r.Messages, rules, e.History.End())
		relief.HiddenBytes += r.AffectedBytes - r.LeftBytes
		for _, f := range r.Files {
			if slices.Contains(x.empty, f.Hash) {
				relief.FreedBytes += f.Bytes
				r.Bytes -= f.Bytes
			}
		}
	}

	// The files that are deleted as a whole make room for the rewrites.
	relief.HiddenBytes += relief.FreedBytes
	s.RewriteBytes += min(relief.FreedBytes, math.MaxInt64-s.RewriteBytes)
	rewritten, reason := compactor.Reclaimable(s)
	relief.FreedBytes += rewritten
	relief.WaitReason = reason
	return relief, true
}

// filesWith returns the files that may have topics of a policy's filter.
func filesWith(filter string, files []segments.FileMeta) []segments.FileMeta {
	if filter == retention.WholeStream {
		return files
	}
	span := topic.SpanOf(filter)
	return slices.DeleteFunc(slices.Clone(files), func(f segments.FileMeta) bool { return !mayHave(f, span) })
}
