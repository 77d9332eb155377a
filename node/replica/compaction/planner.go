package compaction

import (
	"errors"
	"slices"
	"sync"
	"time"

	"chorale/compactor"
	"chorale/internal/disk"
	"chorale/membership/voters"
	"chorale/node/replica/offload"
	"chorale/raftfsm"
	"chorale/segments"

	"github.com/hashicorp/raft"
)

// This file collects the input of compactor.Plan from a node. It decides nothing: compactor/plan.go has the rules.

// GatherBytes follows the size of the segments. It has room for eight, each of which ends a little after that size.
const gatheredSegments = 9

// Planner connects compactor.Plan to a node. Set all exported fields before the first call. It is safe for concurrent
// use. Only on the leader does it know what the other members lack, and how much space they have.
type Planner struct {
	// Enabled is false if this node proposes no jobs when it leads.
	Enabled      bool
	ID           raft.ServerID // of this node
	Settings     compactor.Settings
	LocalHistory offload.LocalHistory
	// HasObjectStore is true if this node uploads files when it leads.
	HasObjectStore bool

	FSM     *raftfsm.FSM
	History *segments.History
	Space   *disk.SpaceMonitor
	// Members returns the latest reports of the members.
	Members func() voters.Storage
	// Now returns the cluster's time.
	Now func() time.Time

	mu       sync.Mutex
	failures []failedJob // those whose pause hasn't ended
}

type failedJob struct {
	seqs    segments.Seqs
	isMerge bool
	cause   error
	until   time.Time
}

// State returns the input of compactor.Plan for a manifest and its active jobs. It leaves out RewroteLast and the
// estimates of expired bytes, which are slow to compute. Only the leader's choice of a rewrite needs them.
func (p *Planner) State(m segments.Manifest, jobs raftfsm.Jobs) compactor.State {
	members, space := p.Members(), p.Space.Status()
	retention := p.FSM.View().Retention
	s := compactor.State{
		Settings:     p.Settings,
		Ranges:       compactor.Ranges(m),
		ActiveJobs:   len(jobs),
		KeepBytes:    retention.Bytes,
		KeepAge:      retention.Age,
		LocalBytes:   p.LocalHistory.Size(m, p.Now().UnixNano()),
		LocalByAge:   p.LocalHistory.Age > 0,
		SegmentBytes: p.FSM.Settings().SegmentBytes,
		FreeBytes:    min(space.AboveReserve(), members.OnMajority(disk.SpaceStatus.AboveReserve)),
		RewriteBytes: min(space.AboveHalfReserve(), members.OnMajority(disk.SpaceStatus.AboveHalfReserve)),
		Disks:        p.disks(members, space),

		AwaitedReport:      string(members.AwaitedReport()),
		LeaderCannotUpload: !p.HasObjectStore,
	}
	s.GatherBytes = min(s.GatherBytes, gatheredSegments*s.SegmentBytes)

	unusable := make(map[uint64]bool) // by first seq
	for _, f := range p.History.Unusable() {
		unusable[f.First] = true
	}
	active, failures := jobs.Seqs(m), p.recentFailures()

	for i := range s.Ranges {
		r := &s.Ranges[i]
		seqs := r.Files[0].Seqs()
		r.Active = slices.ContainsFunc(active, seqs.Overlaps)
		r.Missing = unusable[seqs.First] || members.PreventMajority(seqs)
		r.BeingCopied = members.BeingCopied(seqs)
		for _, f := range failures {
			if overlaps := f.seqs.Overlaps(seqs); overlaps && f.isMerge {
				r.MergeFailure = f.cause
			} else if overlaps {
				r.RewriteFailure = f.cause
			}
		}
	}
	return s
}

// disks returns State.Disks. This node needs no report, so a new leader protects its own disk from the start.
func (p *Planner) disks(members voters.Storage, own disk.SpaceStatus) (disks []compactor.Disk) {
	add := func(id raft.ServerID, space disk.SpaceStatus, e segments.Eviction) {
		disks = append(disks, compactor.Disk{
			Node:           string(id),
			LocalFrom:      e.LocalFrom,
			FreeBytes:      space.AboveReserve(),
			EvictableBytes: e.EvictableBytes,
		})
	}

	add(p.ID, own, p.History.Eviction())
	for id, report := range members.RecentReports() {
		if id != p.ID {
			add(id, report.Disk, report.Eviction)
		}
	}
	return disks
}

func (p *Planner) currentState() compactor.State {
	jobs, _ := p.FSM.Jobs()
	return p.State(p.History.Manifest(), jobs)
}

// Decide returns the decision for the current state. Its next job is never a rewrite; see State.
func (p *Planner) Decide() compactor.Decision { return compactor.Plan(p.currentState()) }

// Pending returns the number and the size of the ranges that are due for a merge. If there are none, it counts the next
// optional merge. So it returns 0 only if compaction has nothing to start.
func (p *Planner) Pending() (ranges int, bytes int64) {
	s := p.currentState()
	d := compactor.Plan(s)
	if d.Backlog > 0 {
		return d.Backlog, d.BacklogBytes
	}
	return d.Next.Len(), d.Next.Bytes(s.Ranges)
}

// Settled returns the files that compaction has finished with. Only those may move to the object store.
func (p *Planner) Settled(m segments.Manifest) (out []segments.FileMeta) {
	jobs, _ := p.FSM.Jobs()
	s := p.State(m, jobs)
	for i, settled := range compactor.Plan(s).Settled {
		if settled || !p.Enabled {
			out = append(out, s.Ranges[i].Files...)
		}
	}
	return out
}

// NoteFailed records that the leader can't prepare a job, or has to cancel it. No job of the same kind uses these seqs
// for a while, so that the others get their turn.
func (p *Planner) NoteFailed(seqs segments.Seqs, cause error, took time.Duration) {
	until := time.Now().Add(compactor.PauseAfterFailure(took))
	failed := failedJob{seqs, IsMerge(p.History.Manifest(), seqs), cause, until}

	p.mu.Lock()
	defer p.mu.Unlock()
	p.failures = append(p.failures, failed)
}

func (p *Planner) recentFailures() []failedJob {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.failures = slices.DeleteFunc(p.failures, func(f failedJob) bool { return !time.Now().Before(f.until) })
	return slices.Clone(p.failures)
}

var (
	errBeingCopied = errors.New("a node is still copying the files that would be merged")
	errTooFewHave  = errors.New("too few running voters have the files: start all voters, or wait until they have copies")
)

// CheckInputs returns why a job must not be active now, or nil. It keeps compaction and the copy of a new node out of
// each other's way, with two rules. They apply when a job is chosen, and for as long as it is active.
//
// A merge waits until the copying members have its inputs. They then build its stores themselves, and so fetch each
// byte of the history once, whatever the load. Suppose that a node had fetched seven of eight runs when the others
// merged them: it would have to begin again. The copy goes from the newest files to the oldest, so merges of new
// messages don't wait. Neither do rewrites: they free space or erase, and leave less to copy.
//
// No job runs unless a majority has its inputs. It would stay active until the copy had reached them, and keep the
// merges of new messages from running until their backlog stopped the publishers.
func (p *Planner) CheckInputs(job segments.Job) error {
	m, members := p.History.Manifest(), p.Members()
	seqs := m.SeqsOf(job)
	if hasEnded := seqs == (segments.Seqs{}); hasEnded {
		return nil
	}

	switch {
	case members.PreventMajority(seqs):
		return errTooFewHave
	case IsMerge(m, seqs) && members.BeingCopied(seqs):
		return errBeingCopied
	}
	return nil
}

// IsMerge reports whether the seqs of a job have several ranges. Otherwise the job is a rewrite.
func IsMerge(m segments.Manifest, seqs segments.Seqs) bool {
	i := m.Find(seqs.First)
	return i < len(m.Files) && m.Files[i].Last < seqs.Last
}
