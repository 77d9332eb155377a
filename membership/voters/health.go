package voters

import (
	"context"
	"slices"
	"sync"
	"time"

	"chorale/disk"
	"chorale/raftfsm"
	"chorale/raftfsm/members"
	"chorale/segments"

	"github.com/hashicorp/raft"
	"golang.org/x/sync/errgroup"
)

const (
	// aliveTime is how long a node counts as alive after an answer.
	aliveTime = 3 * time.Second
	// lagAllowed is how many committed entries a node may lag behind and still count as caught up.
	lagAllowed = 256
)

// Health is what a node says about itself.
type Health struct {
	Incarnation members.Incarnation
	Run         members.Run
	// Leader is the leader that the node follows.
	Leader raft.ServerID
	// Voters are the voters in the newest configuration of its Raft log, sorted.
	Voters  []raft.ServerID
	Applied uint64
	// Ends is true if the node is shutting down.
	Ends bool

	MissingFiles int
	MissingBytes int64
	// Undurable is the number of files of the manifest that aren't on its disk. They are missing, or will
	// be built from memory.
	Undurable int
	// Built are its segments that the manifest doesn't name yet, oldest first.
	Built []segments.Hash
	// Job is the last compaction job that it finished, JobSum the checksum of the outputs.
	Job    uint64
	JobSum segments.Hash
	Disk   disk.SpaceStatus

	Version string
	// Features is the highest feature level that its version supports.
	Features raftfsm.FeatureLevel
	// Wall is the time of its wall clock in ns since 1970 UTC. Shift is the result of Clock.shiftOf on the
	// node that asked.
	Wall  int64
	Shift time.Duration `json:"-"`
}

// Report is what the leader knows about a node.
type Report struct {
	Health
	Heard time.Time // last answer
	// CaughtUpSince is zero if the node hasn't caught up.
	CaughtUpSince time.Time
	// Former is the last entry that earlier runs of the node had applied.
	Former uint64
	Lag    uint64 // committed entries that it has not applied
}

// Fresh reports whether the node is alive.
func (r Report) Fresh(now time.Time) bool { return !r.Heard.IsZero() && now.Sub(r.Heard) < aliveTime }

// ask returns the health of a node.
func (r *Voters) ask(ctx context.Context, id raft.ServerID) (Health, error) {
	if id == r.ID {
		h := r.Health()
		h.Shift = r.Clock.shiftOf(h.Wall)
		return h, nil
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	begin := time.Now()
	h, err := r.Ask(ctx, id, r.Clock.forFollowers())
	h.Shift = r.Clock.shiftOf(h.Wall) + time.Since(begin)/2
	return h, err
}

// askAll asks nodes at the same time and returns the answers. It calls received for each as it arrives.
func (r *Voters) askAll(ctx context.Context, ids []raft.ServerID, received func(raft.ServerID, Health)) map[raft.ServerID]Health {
	var mu sync.Mutex
	var g errgroup.Group
	out := make(map[raft.ServerID]Health)
	for _, id := range ids {
		g.Go(func() error {
			h, err := r.ask(ctx, id)
			if err != nil {
				r.Log.Debug("a node does not answer", "node", id, "error", err)
				return nil
			}
			received(id, h)
			mu.Lock()
			defer mu.Unlock()
			out[id] = h
			return nil
		})
	}
	_ = g.Wait()
	return out
}

// Running asks all servers of Raft's configuration, and returns those that run and aren't shutting down.
func (r *Voters) Running(ctx context.Context) map[raft.ServerID]bool {
	var ids []raft.ServerID
	for _, s := range r.configuration().Servers {
		ids = append(ids, s.ID)
	}
	running := make(map[raft.ServerID]bool)
	for id, h := range r.askAll(ctx, ids, r.record) {
		if !h.Ends {
			running[id] = true
		}
	}
	return running
}

// everyHealth asks all servers of Raft's configuration and all members.
func (r *Voters) everyHealth(ctx context.Context) map[raft.ServerID]Health {
	ids := []raft.ServerID{r.ID}
	for _, s := range r.configuration().Servers {
		ids = append(ids, s.ID)
	}
	list, _ := r.Members()
	for _, m := range list {
		if !m.Removed {
			ids = append(ids, raft.ServerID(m.ID))
		}
	}
	slices.Sort(ids)
	return r.askAll(ctx, slices.Compact(ids), func(raft.ServerID, Health) {})
}

// record updates the report of a node that has answered.
func (r *Voters) record(id raft.ServerID, h Health) {
	if h.Ends {
		return
	}
	now, commit := time.Now(), r.Raft().CommitIndex()
	r.mu.Lock()
	defer r.mu.Unlock()
	old := r.reports[id]
	n := Report{Health: h, Heard: now, Former: old.Former, Lag: commit - min(h.Applied, commit)}
	if n.Lag <= lagAllowed && h.MissingFiles == 0 {
		n.CaughtUpSince = old.CaughtUpSince
		if old.CaughtUpSince.IsZero() || !old.Fresh(now) || old.Incarnation != h.Incarnation {
			n.CaughtUpSince = now
		}
	}
	if old.Run != h.Run && old.Incarnation == h.Incarnation {
		n.Former = max(old.Former, old.Applied)
	}
	r.reports[id] = n
}
