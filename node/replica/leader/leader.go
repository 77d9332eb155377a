// Package leader is what only the leader does. Duties run in the background for as long as the node leads, and change
// the cluster by proposing commands. Calls are the requests that a follower must forward.
package leader

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/disk"
	"chorale/internal/wait"
	"chorale/membership/voters"
	"chorale/node/recovery"
	"chorale/node/replica/compaction"
	"chorale/node/replica/erasure"
	"chorale/node/replica/leader/expiry"
	"chorale/node/replica/offload"
	"chorale/node/status/failure"
	"chorale/raftfsm"
	"chorale/segments"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// retryWait is the pause after one of the leader's commands has failed.
const retryWait = 200 * time.Millisecond

// Proposer is how a duty changes the replicated state.
type Proposer interface {
	// Propose commits a command of package raftfsm, and waits until this node has applied it. If the state machine
	// doesn't accept the command, the error is a failure.Rejection. After other errors it may still be committed.
	Propose(ctx context.Context, command any) error
}

// Duties is the background work of a leader. Set all exported fields before the first call. It is safe for concurrent
// use, and serves all terms of a node.
type Duties struct {
	Proposer
	ID raft.ServerID
	// Genesis returns the first command of a new cluster.
	Genesis func() raftfsm.Genesis
	// LogSize returns the size of the log that this node has applied.
	LogSize func() raftfsm.LogSize
	// ForgetEvery is how often the leader looks for topics without messages.
	ForgetEvery time.Duration
	// TopicsPerEntry is the size of the pieces in which topics are deleted and forgotten; see raftfsm.Survey.
	TopicsPerEntry int

	State     *raftfsm.FSM
	History   *segments.History
	Source    recovery.Source
	Voters    *voters.Voters
	Clock     *voters.Clock
	Space     *disk.SpaceMonitor
	Offloader *offload.Offloader
	Builds    *compaction.Builds
	Planner   *compaction.Planner
	Pressure  *compaction.Pressure
	Erasures  *erasure.Director
	Log       hclog.Logger

	rewriteWaitReason atomic.Pointer[string] // of the last decision of directCompaction
}

// all lists the duties of one term. Each runs in its own goroutine until its context ends.
func (d *Duties) all() []func(context.Context) {
	return []func(context.Context){
		d.proposeSegments,
		d.directCompaction,
		d.watchBacklog,
		d.expirer().Run,
		d.expirer().RunTenants,
		d.Erasures.Rewrite,
		d.Erasures.Release,
		d.Erasures.Finish,
		d.uploadFiles,
		d.watchOwnDisk,
		d.Voters.Lead,
	}
}

// TakeOver prepares this node to serve as the leader. If the cluster is new, TakeOver bootstraps it. It returns false
// if ctx ends first.
func (d *Duties) TakeOver(ctx context.Context) bool {
	for d.State.Cluster() == (raftfsm.ClusterID{}) {
		genesis := d.Genesis()
		switch err := d.Propose(ctx, genesis); {
		case err == nil:
			d.Log.Info("bootstrapped the cluster", "cluster", fmt.Sprintf("%x", genesis.Cluster))
		case failure.IsRejection(err): // another leader was faster
		case !wait.Sleep(ctx, retryWait):
			return false
		}
	}

	d.Voters.TakeOver(ctx)
	return true
}

// Run runs all duties until ctx ends, and waits for them to exit.
func (d *Duties) Run(ctx context.Context) {
	d.Log.Info("leading", "seq", d.State.End())
	var running sync.WaitGroup
	for _, duty := range d.all() {
		running.Go(func() { duty(ctx) })
	}
	running.Wait()
}

// expirer returns a new Expirer, because only one goroutine may use each.
func (d *Duties) expirer() *expiry.Expirer {
	return expiry.New(expiry.Options{
		State:          d.State,
		History:        d.History,
		Topics:         d.Source.Topics,
		Source:         d.Source,
		Propose:        d.Propose,
		Uptime:         func() int64 { return d.Clock.Now().Uptime },
		ForgetEvery:    d.ForgetEvery,
		TopicsPerEntry: d.TopicsPerEntry,
		Log:            d.Log,
	})
}

// uploadFiles copies the files that compaction has finished with to the object store, if there is one.
func (d *Duties) uploadFiles(ctx context.Context) {
	d.Offloader.Upload(ctx, d.Planner.Settled, d.Propose)
}
