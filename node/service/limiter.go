package service

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/access"
	"chorale/internal/pace"

	"golang.org/x/sync/semaphore"
)

const (
	// maxHold is how long a read can keep its slot without making progress. Without this limit, a stalled client
	// would block the others.
	maxHold = 20 * time.Millisecond
	// maxRenewal is how long progress extends that time. A read that takes longer is probably waiting for a slow disk or
	// the object store, and the processors are free for other reads.
	maxRenewal = 100 * time.Millisecond
	// maxWait is how long a recovery waits for a slot. After that, it reads without a slot, because its client expects a
	// response every api.ProgressInterval.
	maxWait = time.Second
	// publishPause is how long the limit stays in effect after the last publish.
	publishPause = time.Second
)

// limiter limits how many recoveries (subscriptions that are catching up) read and send at the same time. This keeps
// them from taking the processors away from publishers. Teams take turns, however many recoveries each of them has. The
// recoveries of one team get their slots in the order of arrival.
//
// While recoveries are queued, a slot is used only half of the time. It stays unused after each read for as long as
// the read took, because gRPC and the kernel are still sending the response. A long read also rests after each
// burst; see package pace.
//
// While another team publishes, a read always rests. If its team has more recoveries than places, the team then rests
// once more for as long as both took. Other teams can use the slot meanwhile.
type limiter struct {
	size    int64
	slots   *semaphore.Weighted
	waiting atomic.Int64 // number of recoveries that wait for a slot
	// lastPublish returns when the newest message arrived, by this node's clock.
	lastPublish func() time.Time
	onWait      func(time.Duration)
	// crowded reports whether a team must leave room for others; see share.Node.Crowded. If it is nil, no team must.
	crowded func(access.ID) bool

	mu    sync.Mutex
	lanes map[access.ID]*lane
}

// lane is the queue of one team. Its places limit how many of the team's recoveries can have a slot or be
// next in line for one.
type lane struct {
	places *semaphore.Weighted
	users  int // the lane is deleted when it has none
}

// newLimiter returns a limiter with n slots; 0 means all processors but one. onWait receives the time
// that each read spent waiting for a slot.
func newLimiter(n int, lastPublish func() time.Time, onWait func(time.Duration)) *limiter {
	if n == 0 {
		n = max(runtime.GOMAXPROCS(0)-1, 1)
	}
	return &limiter{
		size:        int64(n),
		slots:       semaphore.NewWeighted(int64(n)),
		lanes:       map[access.ID]*lane{},
		lastPublish: lastPublish,
		onWait:      onWait,
	}
}

// newTurns returns a limiter for work of which a node does only one piece at a time. Use only its method queue. However
// many calls a team has queued, another team waits for at most one of them.
func newTurns() *limiter { return newLimiter(1, nil, nil) }

// publishing reports whether a message has been published lately.
func (l *limiter) publishing() bool { return time.Since(l.lastPublish()) <= publishPause }

// slot is the permission for one read. A nil slot means that the read isn't limited.
type slot struct {
	limiter   *limiter
	free      func()
	late      *time.Timer // calls free
	pace      func()
	unhurried bool
	resumed   time.Time // when the slot was granted, or the read last yielded
}

// acquire waits for a slot, and fails only if ctx ends. The caller must release the slot after sending its response. An
// unhurried read rests even if no recoveries are queued.
func (l *limiter) acquire(ctx context.Context, team access.ID, unhurried bool) (*slot, error) {
	if !l.publishing() {
		return nil, ctx.Err()
	}
	start := time.Now()
	wait, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	l.waiting.Add(1)
	crowded := l.crowded != nil && l.crowded(team)
	free, err := l.queue(wait, team, crowded)
	l.waiting.Add(-1)
	l.onWait(time.Since(start))
	if err != nil {
		return nil, ctx.Err()
	}
	granted := time.Now()
	s := &slot{limiter: l, unhurried: unhurried || crowded, free: sync.OnceFunc(free), resumed: granted}
	s.late = time.AfterFunc(maxHold, s.free)
	s.pace = pace.New(func() int {
		if time.Since(granted) < maxRenewal {
			s.late.Reset(maxHold)
		}
		return s.rest()
	})
	return s, nil
}

// queue waits in the team's lane, and then for a slot.
func (l *limiter) queue(ctx context.Context, team access.ID, crowded bool) (free func(), err error) {
	own := l.countUser(team, 1)
	if err = own.places.Acquire(ctx, 1); err == nil {
		if err = l.slots.Acquire(ctx, 1); err == nil {
			granted := time.Now()
			leave := func() {
				own.places.Release(1)
				l.countUser(team, -1)
			}
			return func() {
				l.slots.Release(1)
				if crowded && l.overbooked(own) {
					time.AfterFunc(min(time.Since(granted), maxHold), leave)
				} else {
					leave()
				}
			}, nil
		}
		own.places.Release(1)
	}
	l.countUser(team, -1)
	return nil, err
}

// overbooked reports whether several recoveries wait for a place in a lane.
func (l *limiter) overbooked(own *lane) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return int64(own.users) > l.size+1 // a single recovery comes back while its last read still rests
}

// countUser adds 1 or -1 to the users of a team's lane, and returns the lane.
func (l *limiter) countUser(team access.ID, n int) *lane {
	l.mu.Lock()
	defer l.mu.Unlock()
	own := l.lanes[team]
	if own == nil {
		own = &lane{places: semaphore.NewWeighted(l.size)}
		l.lanes[team] = own
	}
	own.users += n
	if own.users == 0 {
		delete(l.lanes, team)
	}
	return own
}

// rest returns how long the slot stays unused after some work, as a multiple of the time that the work took.
func (s *slot) rest() int {
	if s.unhurried || s.limiter.waiting.Load() > 0 {
		return 1
	}
	return 0
}

// yield is called between the steps of a long read.
func (s *slot) yield() {
	if s != nil {
		s.pace()
		s.resumed = time.Now()
	}
}

func (s *slot) release() {
	if s == nil {
		return
	}
	if held := time.Since(s.resumed); s.rest() > 0 {
		s.late.Reset(min(held, maxHold-held))
		return
	}
	s.late.Stop()
	s.free()
}
