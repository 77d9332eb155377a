package replica

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"sync"
	"time"

	"chorale/internal/wait"
	"chorale/membership/voters"
	"chorale/raftfsm"
	"chorale/segments"

	"github.com/hashicorp/raft"
)

const (
	// leaderWait is how long a call waits for a leader. It is a little longer than an election, so clients don't
	// see an error at each failover.
	leaderWait = time.Second
	// retryWait is the pause after one of the leader's commands has failed.
	retryWait = 200 * time.Millisecond
)

// leadership is what this node knows about the leader. It is safe for concurrent use.
type leadership struct {
	mu      sync.Mutex
	leader  raft.ServerID // "" if unknown
	serving bool          // this node leads and has applied everything that earlier leaders committed
	changed chan struct{} // closed at the next change
}

func newLeadership() *leadership { return &leadership{changed: make(chan struct{})} }

// now returns the leader's ID, or "" if it is unknown. local is true if this node leads and takes commands.
func (l *leadership) now() (leader raft.ServerID, local bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.leader, l.serving
}

func (l *leadership) set(leader raft.ServerID, serving bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.leader == leader && l.serving == serving {
		return
	}
	l.leader, l.serving = leader, serving
	close(l.changed)
	l.changed = make(chan struct{})
}

// await is like leadership.now, but waits for a leader if none is known.
func (l *leadership) await(ctx context.Context, limit time.Duration) (leader raft.ServerID, local bool) {
	if leader, local = l.now(); leader != "" {
		return leader, local
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for {
		l.mu.Lock()
		leader, local, changed := l.leader, l.serving, l.changed
		l.mu.Unlock()
		if leader != "" {
			return leader, local
		}
		if !wait.For(ctx, changed) {
			return "", false
		}
	}
}

// awaitLeader waits up to leaderWait for a leader. A node that is stopping won't learn of one, so it doesn't keep its clients from
// trying another node.
func (r *Replica) awaitLeader(ctx context.Context) (leader raft.ServerID, local bool) {
	if r.life.Err() != nil {
		return r.leadership.now()
	}
	return r.leadership.await(ctx, leaderWait)
}

// lead keeps r.leadership up to date, and runs the leader's duties while this node leads.
func (r *Replica) lead(ctx context.Context) error {
	raftNode := r.running()
	changes := make(chan raft.Observation, 16)
	observer := raft.NewObserver(changes, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	})
	raftNode.RegisterObserver(observer)
	defer raftNode.DeregisterObserver(observer)
	r.leadership.set(r.otherLeader(raftNode), false) // the observer only reports later changes

	endTerm := func() {}
	defer func() {
		endTerm()
		r.leadership.set("", false)
	}()
	for {
		select {
		case <-ctx.Done():
			return nil
		case leads := <-raftNode.LeaderCh():
			// Always end the previous term: if LeaderCh delivers true twice in a row, leadership was lost in between.
			endTerm()
			endTerm = func() {}
			r.leadership.set(r.otherLeader(raftNode), false)
			if leads {
				endTerm = r.beginTerm(ctx)
			}
		case <-changes:
			if leader := r.otherLeader(raftNode); raftNode.State() != raft.Leader {
				r.leadership.set(leader, false)
			}
		}
	}
}

// otherLeader returns the leader's ID. It returns "" if no leader is known or if this node is the leader.
func (r *Replica) otherLeader(raftNode *raft.Raft) raft.ServerID {
	if _, id := raftNode.LeaderWithID(); id != r.settings.ID {
		return id
	}
	return ""
}

// beginTerm starts the leader's duties. The function that it returns stops them and waits for them to exit.
func (r *Replica) beginTerm(ctx context.Context) (end func()) {
	ctx, cancel := context.WithCancel(ctx)
	var duties sync.WaitGroup
	duties.Go(func() {
		if !r.takeOver(ctx) {
			return
		}
		for _, duty := range []func(context.Context){
			r.proposeSegments, r.directCompaction, r.expirer().Run, r.expirer().RunTeams, r.voters.Lead, r.watchDisks, r.watchBacklog,
			r.uploadFiles,
		} {
			duties.Go(func() { duty(ctx) })
		}
	})
	return func() {
		cancel()
		duties.Wait()
	}
}

// takeOver prepares this node to serve as the leader. It waits until the node has applied everything that earlier leaders
// committed. If the cluster is new, takeOver also bootstraps it. It returns false if ctx ends first.
func (r *Replica) takeOver(ctx context.Context) bool {
	for _, err := r.put(ctx, nil); err != nil; _, err = r.put(ctx, nil) {
		if !wait.Sleep(ctx, retryWait) {
			return false
		}
	}
	r.setReplayed()
	r.setCaughtUp()
	for r.Cluster() == (raftfsm.ClusterID{}) {
		if err := r.proposeGenesis(ctx); err != nil && !wait.Sleep(ctx, retryWait) {
			return false
		}
	}
	r.voters.CompareClocks(ctx)
	r.leadership.set(r.settings.ID, true)
	r.log.Info("leading", "seq", r.End())
	return true
}

// proposeGenesis proposes the first command of a new cluster. It has no effect if another leader was faster.
func (r *Replica) proposeGenesis(ctx context.Context) error {
	s := raftfsm.Settings{SegmentBytes: r.settings.SegmentBytes, PayloadLimit: int64(r.settings.PayloadLimit), TopicLimit: raftfsm.DefaultTopicLimit}
	g := raftfsm.Genesis{Settings: s}
	if r.settings.Cluster != nil {
		g.Cluster = r.settings.Cluster()
	} else {
		rand.Read(g.Cluster[:])
	}
	result, err := r.put(ctx, raftfsm.Encode(g))
	if err == nil && result.Err == nil {
		r.log.Info("bootstrapped the cluster", "cluster", fmt.Sprintf("%x", g.Cluster))
	}
	return err
}

// proposeSegments adds segments to the manifest when a majority of the voters has them.
func (r *Replica) proposeSegments(ctx context.Context) {
	for {
		changed := r.history.Changed()
		segmentsHere := r.history.Proposals()
		if len(segmentsHere) == 0 {
			if !wait.For(ctx, changed) {
				return
			}
			continue
		}
		has := func(h voters.Health) int { return h.Has(segmentsHere) }
		err := r.voters.WithMajority(ctx, has, func(n int) error {
			result, err := r.put(ctx, raftfsm.Encode(segments.Edit{Add: segmentsHere[:n]}))
			return cmp.Or(err, result.Err) // perhaps an earlier leader has added them
		})
		if err != nil {
			r.log.Debug("segments were not added to the manifest", "error", err)
			if !wait.Sleep(ctx, retryWait) {
				return
			}
		}
	}
}

// put commits a command and returns the result. If the command is nil, it commits a barrier.
func (r *Replica) put(ctx context.Context, command []byte) (raftfsm.Result, error) {
	type answer struct {
		result raftfsm.Result
		err    error
	}
	answered := make(chan answer, 1)
	ok := r.committer.put(proposal{command: command, done: func(_ []raftfsm.Outcome, result raftfsm.Result, err error) {
		answered <- answer{result, err}
	}})
	if !ok {
		return raftfsm.Result{}, errShuttingDown
	}
	select {
	case a := <-answered:
		return a.result, a.err
	case <-ctx.Done():
		return raftfsm.Result{}, ctx.Err()
	}
}

// confirmLeader returns nil if this node leads and has applied everything that was committed before the call. The node can
// then answer for the cluster.
//
// It commits a barrier, which a deposed leader can't do. raft.VerifyLeader would be cheaper, but it counts replies to
// heartbeats sent before the call. If the process was paused, another node may have been elected since those replies.
func (r *Replica) confirmLeader(ctx context.Context) error {
	if _, leads := r.leadership.now(); !leads {
		return ErrNotLeader
	}
	if _, err := r.put(ctx, nil); err != nil {
		return fmt.Errorf("%w: this node could not confirm that it is the leader: %w", ErrUnavailable, err)
	}
	return nil
}
