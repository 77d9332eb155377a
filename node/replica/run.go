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
	"chorale/node/consensus"

	"github.com/hashicorp/go-hclog"
)

const (
	// leaveWait is how long a stopping node waits until the other nodes no longer need it.
	leaveWait = 4 * time.Second
	// shortageWait is the pause before restarting a task that ran out of disk space or file descriptors.
	shortageWait = time.Second
)

var errHung = errors.New("the node didn't stop in time (--shutdown-timeout), " +
	"because the disk or a call to another node hangs")

// Run runs the replica until ctx ends or something fails. If ctx ends, the replica transfers leadership and Run returns
// nil. If the disk hangs, Run still returns after Settings.StopWait. It then leaks a goroutine, so the process must
// exit. Run can only be called once.
func (r *Replica) Run(ctx context.Context) error {
	if err := r.raft.Start(); err != nil {
		if !errors.Is(err, consensus.ErrLogFailed) {
			// Raft's error doesn't say why a snapshot can't be restored, but the state machine has passed the cause to
			// Fail.
			err = cmp.Or(r.failure(), err)
		}
		return fmt.Errorf("start raft: %w", err)
	}
	r.replayFrom.Store(r.fsm.View().Index)
	defer context.AfterFunc(ctx, func() { r.stop(nil) })()

	var tasks sync.WaitGroup
	takeOver := func(ctx context.Context) bool {
		// A new leader has applied all committed entries, so it has nobody to catch up with.
		r.setReplayed()
		r.setCaughtUp()
		return r.duties.TakeOver(ctx)
	}
	tasks.Go(func() { r.raft.Run(r.life, consensus.Term{TakeOver: takeOver, Lead: r.duties.Run}) })

	for _, task := range []func(context.Context) error{
		r.watchdog.Run, r.voters.Watch, r.catchUp, r.space.Run, r.watchProgress,
		r.history.Build, r.builder.Run, r.warmUp.run, r.warmIndexes, r.sortTopics, r.purger.Run,
		r.files.Repair, r.files.Scrub, r.files.Watch,
		r.offloader.Evict, r.offloader.WatchObjects, r.offloader.CacheIndexes,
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
	err := r.failure()

	// Stop in another goroutine, because a read or write that hangs can't be interrupted.
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		r.stopRaft(err != nil)
		tasks.Wait()
	}()
	select {
	case <-stopped:
		return err
	case <-time.After(r.settings.StopWait):
		r.raft.Abandon()
		return errors.Join(err, errHung)
	}
}

// sortPause is the shortest time between two sorts of new topics.
const sortPause = 100 * time.Millisecond

// sortTopics keeps the topic table in tree order until ctx ends.
func (r *Replica) sortTopics(ctx context.Context) error {
	r.topics.KeepSorted(ctx, r.env.Admission.InBackground(ctx), func() { wait.Sleep(ctx, sortPause) })
	return nil
}

// warmIndexes keeps the indexes of the files that the tip doesn't cover in memory, until ctx ends. It begins when the
// log is replayed, because the files keep changing until then.
func (r *Replica) warmIndexes(ctx context.Context) error {
	warmer, pause := r.history.NewIndexWarmer(), r.env.Admission.InBackground(ctx)
	yield := func() error { pause(); return ctx.Err() }

	for next := r.replayed.Done(); wait.For(ctx, next); {
		next = r.history.Changed()
		warmer.Warm(r.tip.First(), yield)
	}
	return nil
}

// failure returns the error that stopped the replica, or nil if it is running or was asked to stop.
func (r *Replica) failure() error {
	if err := context.Cause(r.life); err != context.Canceled {
		return err
	}
	return nil
}

// stopRaft stops Raft. Unless the node has failed, it first waits for the results of the entries in flight, and
// until the other nodes no longer need this one.
func (r *Replica) stopRaft(failed bool) {
	r.raft.Drain(failed)
	if !failed {
		ctx, cancel := context.WithTimeout(context.Background(), leaveWait)
		defer cancel()
		if err := r.voters.Leave(ctx); err != nil {
			r.log.Warn("this node is stopping, but the other nodes may need this one to elect a leader: "+
				"restart it if they have none",
				"error", err)
		}
	}
	r.raft.Shutdown()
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
