package replica

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"chorale/internal/wait"
	"chorale/membership/voters"
	"chorale/node/admission"
	"chorale/node/consensus/raftlog"
	"chorale/node/status"
)

// This file detects and explains write stalls, in which the cluster stores no messages. Once per second, each node
// checks whether its batches get answers, and whether it hears from the leader. Only the leader knows most causes of a
// stall, so it tells the followers in its health requests. The same loop logs the problems that begin or end.

// watchProgress counts checks instead of reading the clock, so that a pause of the process raises no alarm.
const (
	checkEvery = time.Second
	// stallChecks is how long publishing must stand still to count as a write stall. An election takes less.
	stallChecks = 5
	// retryChecks is longer than the pause between a client's attempts.
	retryChecks = 10
	// lagChecks is how far a node may be behind the leader.
	lagChecks = 10
	// unaskedChecks is how long a follower may get no health request. A leader whose disk hangs stops sooner.
	unaskedChecks = 15
	// leaderlessChecks is how long a node is without a leader before it names the Raft ports as a possible cause.
	leaderlessChecks = 5
	// queuingChecks is how long recoveries must queue to show a busy node. The slots of a single group queue too when
	// they start together, and that moment can fall into two checks.
	queuingChecks = 3
	// The node looks for problems to log every logChecks, and repeats critical ones every repeatChecks.
	logChecks, repeatChecks = 5, 60
)

// progress has what watchProgress needs, and what it finds. It is safe for concurrent use.
type progress struct {
	// These count batches. A batch has failed if its publisher must send it again.
	accepted, answered, failed atomic.Uint64
	lastFailure                atomic.Pointer[error]

	lastRequest atomic.Pointer[lastHealthRequest]
	// askedByLeaderAt is the time of the last health request of any leader, even of one that Raft doesn't know here.
	askedByLeaderAt atomic.Pointer[time.Time]
	// due is this node's commit index lagChecks ago. If this node leads, a follower that hasn't applied it lags.
	due atomic.Uint64
	// behind is the latest result of lagMeter.check.
	behind atomic.Bool
	// overloadedAt is the time of the last check before which recoveries were queuing.
	overloadedAt atomic.Pointer[time.Time]

	// These count the checks for which a condition has lasted.
	stalled    atomic.Int64 // batches waited or failed, and none was answered
	memoryFull atomic.Int64 // the memtables were at their limit, and no segment was added
	unasked    atomic.Int64 // a leader was known, but sent no health request
	leaderless atomic.Int64 // Raft had no contact with a leader
	raftClosed atomic.Int64 // the same, although a leader sent health requests to the API
	queuing    atomic.Int64 // recoveries waited for processors or memory
}

// lastHealthRequest is the leader's latest health request.
type lastHealthRequest struct {
	HealthRequest
	at time.Time
}

// finish counts the result of a batch.
func (p *progress) finish(err error) {
	if err != nil && (errors.Is(err, ErrUnavailable) || errors.Is(err, ErrUnknown)) {
		p.lastFailure.Store(new(err))
		p.failed.Add(1)
		return
	}
	p.answered.Add(1)
}

// overloaded reports whether recoveries were queuing during the recent syncs, and may have delayed them.
func (p *progress) overloaded() bool {
	at := p.overloadedAt.Load()
	return at != nil && time.Since(*at) < raftlog.RecentWindow
}

// recoveriesQueue reports whether recoveries keep queuing.
func (p *progress) recoveriesQueue() bool { return p.queuing.Load() >= queuingChecks }

// watchProgress notices what stands still, and logs problems, until ctx ends.
func (r *Replica) watchProgress(ctx context.Context) error {
	p := &r.progress
	var commits [lagChecks]uint64
	var lastAnswered, lastFailed, lastEnd uint64
	var lastAttempt int
	var lastWaited time.Duration
	var lag lagMeter
	var seen map[problemKey]bool

	tick := time.Tick(checkEvery)
	for check := 1; wait.For(ctx, tick); check++ {
		p.due.Store(commits[check%lagChecks])
		commits[check%lagChecks] = r.raft.CommitIndex()
		majoritySeq := r.leaderHealthRequest().Quorum.MajoritySeq
		p.behind.Store(lag.check(r.fsm.End(), majoritySeq))

		accepted, answered, failed := p.accepted.Load(), p.answered.Load(), p.failed.Load()
		switch {
		case answered != lastAnswered:
			p.stalled.Store(0)
			p.lastFailure.Store(nil)
		case accepted > answered+failed || failed != lastFailed:
			p.stalled.Add(1)
			lastAttempt = check
		case check-lastAttempt > retryChecks:
			// The publishers have given up, so nothing shows whether the stall lasts.
			p.stalled.Store(0)
		}

		end := r.history.Manifest().End()
		countWhile(&p.memoryFull, r.memtablesFull() && end == lastEnd)
		lastAnswered, lastFailed, lastEnd = answered, failed, end

		leader, local := r.raft.Leader()
		countWhile(&p.unasked, leader != "" && !local)

		leaderless := r.raft.Started() && r.raft.SinceContact() > contactWait
		askedAt := p.askedByLeaderAt.Load()
		countWhile(&p.leaderless, leaderless)
		countWhile(&p.raftClosed, leaderless && askedAt != nil && time.Since(*askedAt) < contactWait)

		// Recoveries queue for processors. If the disk is the limit, they queue for the memory of those that read it.
		_, waited := r.env.Admission.Stats(admission.Recovery)
		lackProcessors := waited-lastWaited >= checkEvery // on average, at least one was waiting
		lackMemory := r.history.Stats().Waiting > 0
		countWhile(&p.queuing, lackProcessors || lackMemory)
		if lackProcessors || lackMemory {
			p.overloadedAt.Store(new(time.Now()))
		}
		lastWaited = waited

		if check%logChecks == 0 {
			seen = r.logProblems(seen, check%repeatChecks == 0)
		}
	}
	return nil
}

func countWhile(checks *atomic.Int64, condition bool) {
	if condition {
		checks.Add(1)
	} else {
		checks.Store(0)
	}
}

// problemKey identifies a problem over time.
type problemKey struct {
	kind    status.Kind
	summary string
}

// logProblems logs the problems that have begun or ended. Unless a problem is critical, two calls in a row must find
// it, so that a quick restart causes no warning. The maps have the problems of a call, and say which were logged.
func (r *Replica) logProblems(before map[problemKey]bool, repeat bool) map[problemKey]bool {
	now := map[problemKey]bool{}
	for _, p := range r.Status().Problems {
		key := problemKey{p.Kind, p.Summary}
		critical := p.Severity == status.Critical
		logged, lasts := before[key]
		now[key] = lasts || critical

		remind := repeat && critical
		if !now[key] || (logged && !remind) {
			continue
		}
		if p.Severity == status.Note {
			r.log.Info(p.String(), "problem", p.Kind)
		} else {
			r.log.Warn(p.String(), "problem", p.Kind)
		}
	}

	bySummary := func(a, b problemKey) int { return strings.Compare(a.summary, b.summary) }
	for _, key := range slices.SortedFunc(maps.Keys(before), bySummary) {
		if _, lasts := now[key]; before[key] && !lasts {
			r.log.Info("a problem is over", "problem", key.kind, "was", key.summary)
		}
	}
	return now
}

// leaderHealthRequest returns what the leader says about the cluster, or zero if this node hasn't heard that recently.
func (r *Replica) leaderHealthRequest() HealthRequest {
	leader, local := r.raft.Leader()
	if local {
		return r.ownHealthRequest()
	}
	if w := r.progress.lastRequest.Load(); w != nil && w.Sender == leader && time.Since(w.at) < voters.QuorumLifetime {
		return w.HealthRequest
	}
	return HealthRequest{}
}

// ownHealthRequest returns what this node tells the others if it leads, except for the clock.
func (r *Replica) ownHealthRequest() HealthRequest {
	w := HealthRequest{
		Sender: r.settings.ID, Compaction: r.pressure.Get(), Due: r.progress.due.Load(), Quorum: r.voters.Quorum(),
	}
	kind, text := r.writeStall(w.Quorum)
	w.WriteStallKind, w.WriteStallText = string(kind), text
	return w
}

// writeStall says why this leader takes no messages. It follows the checks of Replica.propose.
func (r *Replica) writeStall(q voters.Quorum) (status.Kind, string) {
	if err := r.duties.FullDisks(); err != nil {
		return status.KindWriteStallDiskFull, cause(err)
	}
	if err := r.pressure.Check(); err != nil {
		return status.KindWriteStallCompaction, fmt.Sprintf("%s (%s)", cause(err), r.duties.ExplainCompaction())
	}
	if r.progress.memoryFull.Load() >= stallChecks {
		return status.KindWriteStallFiles, fmt.Sprintf("the leader's memory buffer is full, and can't be freed until a "+
			"majority of the voters has written the next data file: %s. Check that those nodes run, and look at their logs, "+
			"disks and CPU load",
			r.duties.ExplainSegments())
	}
	if why := r.explainStall(q); why != "" {
		return status.KindWriteStallNoProgress, why
	}
	return "", ""
}

// explainStall returns "" unless the batches of this node make no progress. It needs no known cause, but lists the
// clues that it has.
func (r *Replica) explainStall(q voters.Quorum) string {
	checks := r.progress.stalled.Load()
	if checks < stallChecks {
		return ""
	}

	clues := []string{fmt.Sprintf("no batch has been stored for %v", time.Duration(checks)*checkEvery)}
	if err := r.progress.lastFailure.Load(); err != nil {
		clues = append(clues, "the last error was: "+cause(*err))
	}
	if p := r.raft.Progress(); p.Last > p.Commit {
		clues = append(clues, "the newest entries of the log haven't reached a majority")
	}
	clues = append(clues, q.Faults...)
	return strings.Join(clues, "; ") + ". Check the disks of the voters, and the network between them"
}

// cause returns the text of an error without its class.
func cause(err error) string { return strings.TrimPrefix(err.Error(), ErrUnavailable.Error()+": ") }
