package machine

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"chorale/client"
	"chorale/internal/wait"

	"golang.org/x/sync/errgroup"
)

var (
	// ErrDiverged means that the state of this instance differs from the snapshot that another one has stored at the same
	// seq. Either of them can be wrong. The program breaks one of the package's rules.
	ErrDiverged = errors.New("the instances have computed different states")
	// ErrStopped is the error of Read after Run has returned.
	ErrStopped = errors.New("the service has stopped")
)

// reload is an error after which an instance drops its state, and recovers again. It says why.
type reload string

func (r reload) Error() string { return string(r) }

const (
	// idleEvery is how often an instance without messages notes how far its subscription has scanned.
	idleEvery = 500 * time.Millisecond
	// A standby asks for the committed position every pollEvery, or every retryEvery if it has no room for outputs.
	pollEvery  = time.Second
	retryEvery = 100 * time.Millisecond
)

// Status describes an instance.
type Status struct {
	// Live means that the instance has applied every message that was acknowledged before it started.
	Live bool
	// Claim is 0 for a standby. For the active instance, it is the fencing token of its client.Claim. An instance that is
	// cut off may learn late that another one has taken over.
	Claim uint64
	// Seq says how far the instance has applied the stream. The outputs up to CommittedSeq are known to be stored.
	Seq, CommittedSeq uint64
	// LoadedSeq is the seq of the snapshot from which the instance has started. SnapshotSeq belongs to the newest snapshot
	// of its version that it has loaded, stored, or compared with its state. Both are 0 if there is none.
	LoadedSeq, SnapshotSeq uint64
	// Timers counts the timers that are set. Outputs counts the outputs after CommittedSeq.
	Timers, Outputs int
	// Problem says what holds up the instance at ProblemSeq, or is empty: a panic, a refused output, or missing inputs.
	// "chorale groups skip" passes it.
	Problem    string
	ProblemSeq uint64
}

// Service is one instance of a service. It is safe for concurrent use.
type Service[S State] struct {
	config   *config
	newState func() S
	progress *progress
	started  atomic.Bool
	stopped  chan struct{} // closed when Run returns

	// These outlive a reload.
	minSnapshot uint64        // older snapshots are useless, because the cluster has forgotten deletions that follow them
	released    uint64        // deletions up to this seq that the hold doesn't cover are older than this recovery
	askAfter    time.Duration // the wait before the next request for a snapshot

	// The goroutine that applies messages is the only writer, so it reads without the lock.
	mu      sync.RWMutex
	replica *replica[S]
	live    chan struct{} // closed while the replica may be read
}

// New returns an instance of a service. newState must return an empty state that shares nothing with earlier ones. It
// can be called several times. New only checks the options: its error is client.ErrInvalid.
func New[S State](c *client.Client, newState func() S, o Options) (*Service[S], error) {
	cfg, err := newConfig(c, o)
	if err != nil {
		return nil, err
	}
	return &Service[S]{
		config: cfg, newState: newState, progress: &progress{maxBytes: cfg.MaxOutputBytes},
		stopped: make(chan struct{}), live: make(chan struct{}),
	}, nil
}

// Run recovers the state, and then follows the stream, as a standby or as the active instance. It waits for a cluster
// that is down. You may call Run only once.
//
// When ctx ends, Run waits for a running call of the state, gives up its claim, and returns nil. The next active
// instance publishes the outputs that were not committed. Otherwise the error is ErrDiverged, the error of Load, or an
// error of package client, such as ErrDenied or ErrNoGroup. Nothing is lost in any of these cases. Bad and missing
// inputs don't end Run; see Status.Problem.
//
// If inputs have a retention policy, the active instance takes up to 10 s to store a snapshot before it stops.
func (s *Service[S]) Run(ctx context.Context) error {
	if s.started.Swap(true) {
		return fmt.Errorf("%w: Run was called twice: create a new Service", client.ErrInvalid)
	}
	defer close(s.stopped)
	if s.config.OnChange != nil {
		defer s.progress.report(s.config.OnChange)()
	}
	running, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	detach := context.AfterFunc(ctx, func() {
		storeLastSnapshot(running, s.config, s.progress)
		cancel()
	})
	defer detach()
	if err := s.runAndReload(running); ctx.Err() == nil {
		return fmt.Errorf("service %s: %w", s.config.Name, err)
	}
	return nil
}

func (s *Service[S]) runAndReload(ctx context.Context) error {
	if err := createGroup(ctx, s.config); err != nil {
		return err
	}
	for {
		err := s.run(ctx)
		s.discard()
		if !errors.As(err, new(reload)) {
			return err
		}
		s.config.Logger.Info("recovering again", "reason", err)
	}
}

// Status describes the instance.
func (s *Service[S]) Status() Status { return s.progress.snapshot().Status }

// Read calls "read" with the state and its seq. It first waits until the instance is live and has reached minSeq. To
// see the effect of a message that you have published, pass its seq. Otherwise pass 0. Standbys can be read too.
// An instance isn't live while a panic or missing inputs hold it up.
//
// Several reads can run at once, but no event is applied meanwhile. So "read" should be quick: copy what you need, and
// don't wait for the network. It must not change the state, keep references into it, or call Read.
//
// The error is ErrStopped or the context's error. In those cases, "read" wasn't called.
func (s *Service[S]) Read(ctx context.Context, minSeq uint64, read func(state S, seq uint64)) error {
	for {
		live, done := s.tryRead(minSeq, read)
		if done {
			return nil
		}
		select {
		case <-live:
		case <-s.stopped:
			return ErrStopped
		case <-ctx.Done():
			return ctx.Err()
		}
		if !s.progress.await(ctx, func(v *view) bool { return !v.Live || v.Seq >= minSeq }) {
			return ctx.Err()
		}
	}
}

func (s *Service[S]) tryRead(minSeq uint64, read func(S, uint64)) (live <-chan struct{}, done bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if !wait.Closed(s.live) || s.replica.seq < minSeq {
		return s.live, false
	}
	read(s.replica.state, s.replica.seq)
	return nil, true
}

// discard drops the state, so that Read no longer sees it.
func (s *Service[S]) discard() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hide()
	s.replica = nil
	s.progress.update(func(v *view) { *v = view{} })
}

// hide makes Read wait. The caller holds the lock.
func (s *Service[S]) hide() {
	if wait.Closed(s.live) {
		s.live = make(chan struct{})
	}
}

// run recovers the state and serves. It always returns an error.
func (s *Service[S]) run(ctx context.Context) error {
	c, begin := s.config, time.Now()
	group, err := readGroup(ctx, c)
	if err != nil {
		return err
	}
	hold, err := openHold(ctx, c) // before the catalog is read, so the newest snapshot isn't behind it
	if err != nil {
		return err
	}
	r, from, err := restore(ctx, c, s.newState, s.minSnapshot, func() (_ uint64, err error) {
		group, err = readGroup(ctx, c)
		return group.committed, err
	})
	if err != nil {
		return err
	}
	r.skips = group.skips
	s.mu.Lock()
	s.replica = r
	s.mu.Unlock()
	f := &follower[S]{Service: s, origin: from, begin: begin, judge: newJudge(c, s.progress, from, hold, group)}
	s.progress.update(func(v *view) {
		v.Seq, v.LoadedSeq = r.seq, from.loaded.Seq
		v.CommittedSeq, v.inherited = group.committed, group.committed
		v.Timers, v.nextTick = len(r.timers.heap), r.timers.next()
		v.lineage = newLineage()
		if m := from.loaded; c.isOwn(m) && m == from.catalog.newest() {
			v.lineage = m.lineage
			v.noteSnapshot(from.catalog, 0, time.Now().Add(-max(time.Since(from.catalog.stored), 0)))
		}
	})
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.Go(func() error { return f.run(ctx) })
	tasks.Go(func() error { return watchCommits(ctx, c, s.progress, group.skips) })
	tasks.Go(func() error { return join(ctx, c, s.progress, group.skips) })
	return tasks.Wait()
}
