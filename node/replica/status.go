package replica

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"chorale/internal/disk"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/internal/wait"
	"chorale/membership/voters"
	"chorale/node/repair"
	"chorale/raftfsm"
	"chorale/segments"
	"chorale/tip"

	"github.com/hashicorp/raft"
)

const (
	catchUpCheck = 50 * time.Millisecond
	// catchUpLag is how often a starting node raises its goal to the leader's newest commit index.
	catchUpLag = 2 * time.Second
	// contactWait is how long a follower stays ready without contact with a leader.
	contactWait = 3 * time.Second
	// fewTopics is how many topic names a listing looks up to avoid work that grows with all topics.
	fewTopics = 4096
)

// catchUp waits until this node has applied the log and has all files. Then the node is ready for clients.
func (r *Replica) catchUp(ctx context.Context) error {
	var goal uint64 // the leader's commit index at the time "since"
	var since time.Time
	for wait.Sleep(ctx, catchUpCheck) && r.caughtUp.Err() == nil {
		if r.raft.Replayed() {
			r.setReplayed()
		}
		if r.space.Status().Low && (r.replayed.Err() != nil || r.ServesStale()) {
			r.setMayFree()
		}
		commit := r.raft.CommitIndex() // it covers only the entries that have arrived
		if r.raft.Elected() == "" || !r.raft.AppliedAll() || r.replayed.Err() == nil {
			continue
		}
		if time.Since(since) > catchUpLag {
			goal, since = r.raft.LeaderCommit(), time.Now()
		}
		if commit >= goal && !r.files.Progressing() && !r.Passive() {
			r.setCaughtUp()
		}
	}
	return nil
}

// CaughtUp reports whether this node has caught up with its cluster at least once since it started.
func (r *Replica) CaughtUp() bool { return r.caughtUp.Err() != nil }

// NotReady returns why this node can't serve clients, or "" if it can.
func (r *Replica) NotReady() string {
	switch {
	case r.life.Err() != nil:
		if err := r.failure(); err != nil {
			return fmt.Sprintf("shutting down: %v", err)
		}
		return "shutting down"
	case !r.raft.Started():
		return "starting"
	case r.voters.Removed():
		return (&voters.RemovedError{ID: r.settings.ID}).Error()
	case len(r.Servers()) == 0:
		return "waiting to become part of a cluster"
	case r.Passive():
		return "making sure that no other process runs as this node"
	case r.caughtUp.Err() == nil:
		if r.raft.Elected() == "" {
			return "waiting for a leader"
		}
		if s := r.files.FetchStatus(); s.Missing > 0 {
			return "fetching files: " + s.String()
		}
		p := r.raft.Progress()
		return replayProgress(p.Applied, max(p.Commit, r.raft.LeaderCommit()))
	case r.Cluster() == (raftfsm.ClusterID{}):
		return "waiting for the cluster to be bootstrapped"
	}
	if d := r.raft.SinceContact(); d > contactWait {
		return fmt.Sprintf("no contact with a leader for %v: check that it can reach a majority of the voters", d.Round(time.Second))
	}
	return ""
}

// Status describes a replica for operators and metrics.
type Status struct {
	ID           raft.ServerID
	State        string // leader, follower, candidate, starting or stopped
	Leader       raft.ServerID
	View         raftfsm.View
	Topics       uint32
	Partitions   uint32 // topic partitions
	Tip          tip.Stats
	WarmUp       WarmUpStatus
	History      segments.Stats
	Job          uint64 // index of the active compaction job, or 0
	Backlog      int    // ranges that wait for compaction
	BacklogBytes int64  // their size
	Mismatches   int64  // files built here that differed from the cluster's
	Scrub        repair.ScrubStatus
	Fetch        repair.FetchStatus
	Store        repair.StoreStatus
	// NewestFeatures is the highest feature level that this version knows. FeaturesHeld says why that level isn't in use.
	NewestFeatures raftfsm.FeatureLevel
	FeaturesHeld   string
	// ClockAhead is how far this node's clock is ahead of the cluster's time. ClockWrong describes what is wrong with the
	// clock, or is "" if the clock is fine.
	ClockAhead time.Duration
	ClockWrong string
	Disk       disk.SpaceStatus
	// Raft's applied index, last index, commit index and current term.
	Applied, Last, Commit, Term uint64
}

// Status returns the current status. The fields are not read atomically, so they may be slightly inconsistent.
func (r *Replica) Status() Status {
	s := Status{
		ID: r.settings.ID, State: "starting", View: r.fsm.View(),
		Topics: r.topics.Count(), Partitions: r.topics.Partitions(),
		Tip: r.tip.Stats(), WarmUp: r.warmUp.Status(), History: r.history.Stats(),
		Mismatches: r.mismatches.Load(), Scrub: r.files.ScrubStatus(), Fetch: r.files.FetchStatus(),
		NewestFeatures: r.settings.Features, FeaturesHeld: r.voters.FeaturesHeld(),
		Disk: r.space.Status(), Store: r.files.StoreStatus(),
	}
	s.ClockAhead, s.ClockWrong = r.clock.Status()
	s.Backlog, s.BacklogBytes = r.limits.Backlog()
	job, _ := r.fsm.Job()
	s.Job = job.Index
	if r.raft.Started() {
		p := r.raft.Progress()
		if s.State = strings.ToLower(p.State.String()); p.State == raft.Shutdown {
			s.State = "stopped"
		}
		s.Leader = r.raft.Elected()
		s.Applied, s.Last, s.Commit, s.Term = p.Applied, p.Last, p.Commit, p.Term
	}
	return s
}

func (r *Replica) ID() raft.ServerID { return r.settings.ID }

// Leader returns the leader's ID, or "" if no leader is known. It also reports whether this node is the leader.
func (r *Replica) Leader() (id raft.ServerID, local bool) { return r.raft.Leader() }

// Cluster returns the cluster's ID. It is zero before the cluster is bootstrapped.
func (r *Replica) Cluster() raftfsm.ClusterID { return r.fsm.Cluster() }

// End returns the newest seq that this node has applied.
func (r *Replica) End() uint64 { return r.fsm.End() }

// Now returns the cluster's time. Until a leader has sent that, it returns the time of this node's clock.
func (r *Replica) Now() time.Time { return r.clock.Time() }

// KnowsTime reports whether Now returns the cluster's time.
func (r *Replica) KnowsTime() bool { return r.clock.Known() }

// LastPublish returns when this node last applied a message, or the zero time. Unlike the message's timestamp, it is a reading of
// this node's monotonic clock. So time.Since is right even if the clocks of the nodes differ.
func (r *Replica) LastPublish() time.Time {
	if t := r.fsm.lastPublish.Load(); t != nil {
		return *t
	}
	return time.Time{}
}

// TipFirst returns the oldest seq in the tip.
func (r *Replica) TipFirst() uint64 { return r.tip.First() }

// Servers returns Raft's newest configuration, which may not be committed yet.
func (r *Replica) Servers() []raft.Server {
	return r.raft.Servers()
}

// HasLog reports whether this node's Raft log ever had an entry.
func (r *Replica) HasLog() bool {
	return r.raft.HasLog()
}

// Files returns the files of the manifest. The caller must not change them.
func (r *Replica) Files() []segments.FileMeta { return r.history.Manifest().Files }

// Lacking describes the messages that this node can't serve because files are missing, or returns "".
func (r *Replica) Lacking() string { return r.files.Lacking() }

// Checks verifies this node's copies of the files in the manifest; see repair.Keeper.Checks.
func (r *Replica) Checks(ctx context.Context, afterSeq uint64, afterHash []byte, deep bool) ([]repair.Check, bool, error) {
	return r.files.Checks(ctx, afterSeq, afterHash, deep)
}

// OpenFile opens a data file by its hash. The error wraps segments.ErrNotHere if this node doesn't have it. The
// caller closes the file.
func (r *Replica) OpenFile(h segments.Hash) (disk.File, segments.FileMeta, error) {
	return r.history.OpenFile(h)
}

// State returns a snapshot of the replicated state, with every message that was acknowledged before the call. If this node
// can't catch up in time, the error wraps ErrUnavailable. Release the snapshot soon: until then, changed data is in memory twice.
func (r *Replica) State(ctx context.Context) (raft.FSMSnapshot, error) {
	if err := r.Sync(ctx); err != nil {
		return nil, err
	}
	return r.raft.Capture()
}

// LastSeqOf returns the seq of a topic's last message on this node, or 0. The message may have expired.
func (r *Replica) LastSeqOf(name string) uint64 { return r.fsm.LastSeqOf(name) }

// Topic has the statistics of a topic.
type Topic struct {
	Name string
	raftfsm.TopicStats
	TrimPoint uint64 // 0 if the topic has no trim point
}

// Topics lists the topics that match the filters, sorted by name. Without filters, it lists all topics.
func (r *Replica) Topics(filters ...string) ([]Topic, error) {
	if len(filters) == 0 {
		filters = []string{"**"}
	}
	list, err := r.TopicList(filters...)
	if err != nil {
		return nil, err
	}
	return slices.SortedFunc(list.All, func(a, b Topic) int { return strings.Compare(a.Name, b.Name) }), nil
}

// ListingCost returns at most how many topics Topics or TopicList must check for these filters.
func (r *Replica) ListingCost(filters ...string) int64 {
	all := int64(r.topics.Count())
	if f, err := topic.ParseFilters(filters...); err == nil {
		if _, ok := r.topics.View().Find(f, fewTopics); ok {
			return min(fewTopics, all)
		}
	}
	return all
}

// TopicList is a snapshot of some topics. It is safe for concurrent use. Release it soon: until then, changed
// statistics are in memory twice.
type TopicList struct {
	filters    *topic.Filters
	names      *topic.View
	found      bool                              // if false, the list has a position for each ID
	ids        []uint32                          // the ID at each position, if found is true
	few        []raftfsm.TopicStats              // the stats at each position, if there are few
	stats      raftfsm.Pages[raftfsm.TopicStats] // otherwise the stats of all IDs
	trimPoints *retention.TrimPoints
}

// TopicList returns the topics that match the filters. It copies their statistics only if they are few.
func (r *Replica) TopicList(filters ...string) (*TopicList, error) {
	f, err := topic.ParseFilters(filters...)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	l := &TopicList{filters: f, trimPoints: r.fsm.TrimPoints(), names: r.topics.View()}
	if l.ids, l.found = l.names.Find(f, fewTopics); l.found {
		if l.few, l.found = r.fsm.TopicStatsOf(l.names, l.ids); l.found {
			return l, nil
		}
	}
	l.stats, _ = r.fsm.AllTopicStats()
	l.names = r.topics.View()
	l.ids, l.found = l.names.FindFew(f)
	return l, nil
}

// Len returns the number of positions in the list. Some of them may be empty.
func (l *TopicList) Len() uint32 {
	if l.found {
		return uint32(len(l.ids))
	}
	return l.stats.Len()
}

// At returns the topic at a position, or false if the position is empty. The position must be below Len.
func (l *TopicList) At(position uint32) (Topic, bool) {
	id := position
	if l.found {
		id = l.ids[position]
	}
	var stats *raftfsm.TopicStats
	switch {
	case l.few != nil:
		stats = &l.few[position]
	case id < l.stats.Len():
		stats = l.stats.At(id)
	default: // the topic is newer than the snapshot
		return Topic{}, false
	}
	name := l.names.Name(id)
	if l.names.First(id) > stats.LastSeq || !l.filters.Match(name) {
		return Topic{}, false
	}
	return Topic{name, *stats, l.trimPoints.OfTopic(id, name)}, true
}

// All ranges over the topics, in no particular order.
func (l *TopicList) All(yield func(Topic) bool) {
	for i := range l.Len() {
		if t, ok := l.At(i); ok && !yield(t) {
			return
		}
	}
}

// replayProgress describes how much of the log a starting node has applied.
func replayProgress(applied, commit uint64) string {
	if applied >= commit {
		return "waiting for the leader's newest messages"
	}
	return fmt.Sprintf("catching up: %d %% of the log, applied index %d, committed %d", 100*applied/commit, applied, commit)
}

// ClusterSettings returns the settings of the cluster, as far as this node knows. They are zero before the
// cluster is bootstrapped.
func (r *Replica) ClusterSettings() raftfsm.Settings { return r.fsm.Settings() }

// ServesStale reports whether this node can serve readers that accept outdated results. The node needs no leader for that,
// but it must have applied everything that it knew to be committed when it started. See
// docs/decisions/stale-reads.md.
func (r *Replica) ServesStale() bool {
	v, known := r.fsm.View(), r.env.CommitIndex
	current := r.CaughtUp() || known > 0 && v.Index >= known
	return current && r.raft.Started() && r.life.Err() == nil && v.Genesis.Cluster != raftfsm.ClusterID{} && !r.voters.Removed()
}
