package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"chorale/internal/disk"
	"chorale/internal/wait"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// These limits bound the steps of a shutdown.
const (
	resultsWait = 2 * time.Second // for the results of entries in flight
	leaveWait   = 4 * time.Second // until the other nodes no longer need this one
	changeWait  = time.Second     // for an unfinished change of members
	// shortageWait is the pause before restarting a task that ran out of disk space or file descriptors.
	shortageWait = time.Second
	// forever is longer than a shutdown takes.
	forever = time.Hour
)

var errHung = errors.New("the node didn't stop in time (--shutdown-timeout), because a write or a call to another node hangs")

// Run runs the replica until ctx ends or something fails. If ctx ends, the replica transfers leadership and Run returns nil.
// If a write hangs, Run still returns after Settings.StopWait. It then leaks a goroutine, so the process must exit. Run can
// only be called once.
func (r *Replica) Run(ctx context.Context) error {
	raftNode, err := r.start()
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { r.stop(nil) })()
	var tasks sync.WaitGroup
	results := make(chan struct{})
	tasks.Go(r.committer.propose)
	tasks.Go(func() {
		defer close(results)
		r.committer.collect()
	})
	for _, task := range []func(context.Context) error{
		r.watchdog.Run, r.lead, r.stepDown, r.voters.Watch, r.catchUp, r.replayAlone, r.snapshot, r.space.Run, r.awaitAdmission,
		r.history.Build, r.compact, r.files.Repair, r.files.Scrub, r.files.Watch, r.files.Evict, r.files.Audit, r.warmUp.run,
		r.sortTopics,
	} {
		tasks.Go(func() {
			if err := throughShortages(r.life, r.log, task); err != nil {
				r.stop(err)
			}
		})
	}

	if r.cold != nil {
		tasks.Go(func() {
			<-r.life.Done()
			r.cold.Close()
		})
	}

	<-r.life.Done()
	err = r.failure()
	r.committer.close()
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		r.stopRaft(raftNode, results, err == nil)
		tasks.Wait()
	}()
	select {
	case <-stopped:
		return err
	case <-time.After(r.settings.StopWait):
		r.committer.raftStopped()
		return errors.Join(err, errHung)
	}
}

// sortPause is the shortest time between two sorts of new topics.
const sortPause = 100 * time.Millisecond

// sortTopics keeps the topic table in tree order until ctx ends.
func (r *Replica) sortTopics(ctx context.Context) error {
	r.topics.KeepSorted(ctx, func() { wait.Sleep(ctx, sortPause) })
	return nil
}

// failure returns the error that stopped the replica, or nil if it is running or was asked to stop.
func (r *Replica) failure() error {
	if err := context.Cause(r.life); err != context.Canceled {
		return err
	}
	return nil
}

// start starts Raft, which restores the state machine from the newest snapshot.
func (r *Replica) start() (*raft.Raft, error) {
	r.starting.Lock()
	defer r.starting.Unlock()
	var raftNode *raft.Raft
	// Call NewRaft in its own goroutine. If the log is damaged, package raftlog calls runtime.Goexit to keep Raft from
	// panicking.
	started := make(chan error, 1)
	go func() {
		defer close(started)
		var err error
		logs, snapshots := announcingLog{r.logs, r.transport}, r.fsm.gate.guard(r.env.Snapshots, r.env.Logs)
		in := newInbox(r.transport, r.env.Stable, r.running)
		in.admitted, in.unique, in.leaderCommit = r.admitted, r.env.Unique, &r.leaderCommit
		raftNode, err = raft.NewRaft(r.raftConfig(), r.fsm, logs, in.terms, snapshots, in)
		started <- err
	}()
	err, ok := <-started
	if !ok {
		return nil, errors.New("start raft: its log failed")
	}
	if err != nil {
		// Raft's error doesn't say why a snapshot can't be restored, but the state machine has passed the cause to Fail.
		return nil, fmt.Errorf("start raft: %w", cmp.Or(r.failure(), err))
	}
	r.committer.raft = raftNode
	r.previousEnd = raftNode.LastIndex()
	r.raft.Store(raftNode)
	return raftNode, nil
}

// stopRaft stops Raft when the results of all entries in flight are known. If the shutdown is graceful, it
// first waits until the other nodes no longer need this one.
func (r *Replica) stopRaft(raftNode *raft.Raft, results <-chan struct{}, graceful bool) {
	await := func(done <-chan struct{}, limit time.Duration) {
		select {
		case <-done:
		case <-time.After(limit):
		}
	}
	if !graceful {
		r.transport.mute(forever) // so the others elect a leader at once
	}
	await(results, resultsWait)
	if graceful {
		ctx, cancel := context.WithTimeout(context.Background(), leaveWait)
		defer cancel()
		if err := r.voters.Leave(ctx); err != nil {
			r.log.Warn("the other nodes may need this one to elect a leader: restart it if they have none", "error", err)
		}
	}
	await(r.voters.End(), changeWait)
	stopped := raftNode.Shutdown()
	// Raft waits for its calls to other nodes, which end when the transport is closed.
	if err := r.transport.Close(); err != nil {
		r.log.Warn("closing the Raft transport failed", "error", err)
	}
	if err := stopped.Error(); err != nil {
		r.log.Warn("stopping Raft failed", "error", err)
	}
	r.committer.raftStopped()
}

// throughShortages runs a task, and restarts it whenever it runs out of disk space or file descriptors. The node keeps
// serving readers in the meantime.
func throughShortages(ctx context.Context, log hclog.Logger, task func(context.Context) error) error {
	for waits := false; ; waits = true {
		err := task(ctx)
		if !disk.IsShortage(err) || ctx.Err() != nil {
			return err
		}
		if !waits {
			log.Error("waiting until there is space on the disk or a free file descriptor", "error", err)
		}
		if !wait.Sleep(ctx, shortageWait) {
			return nil
		}
	}
}
