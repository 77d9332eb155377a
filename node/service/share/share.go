// Package share divides a node fairly between teams, without any quota.
//
// A team that publishes as fast as it can fills the queues and the processors, and each message of another team then
// waits behind its work. So while several teams publish, each may have only a small window of batches in flight. A team
// that wants more than its window also rests for as long as it has worked. A team that is alone has no limit. See
// docs/decisions/access.md.
package share

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/access"

	"golang.org/x/sync/semaphore"
)

const (
	// activeFor is how long a team counts as publishing after its last batch.
	activeFor = 10 * time.Second
	// window is how many bytes a team may have in flight. It is a full batch of the Go client. A larger
	// batch travels alone.
	window = 256 << 10
	// minBytes is the least that a batch counts, because it causes work regardless of its size.
	minBytes = 1 << 10
	// maxRest limits the rest after a batch. If a batch takes longer, it mostly waits for disks or the network.
	maxRest = 10 * time.Millisecond
	// maxHold is how long a batch without a result stays in the window. So a lost leader doesn't delay the
	// team's next batches.
	maxHold = 250 * time.Millisecond
)

// Node knows which teams publish, and makes their batches wait. The zero value is ready to use. It is
// safe for concurrent use.
type Node struct {
	mu sync.Mutex
	// newest is the last team that has published, and second is the last one that differs from it.
	newest, second activity
	lanes          map[access.ID]*lane
}

type activity struct {
	team access.ID
	at   time.Time
}

// lane is the window of one team.
type lane struct {
	room    *semaphore.Weighted
	waiting atomic.Int64
	users   int // the lane is deleted when it has none; guarded by Node.mu
}

// Note records that a team has published, through any node.
func (n *Node) Note(team access.ID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.newest.team != team {
		n.second = n.newest
	}
	n.newest = activity{team, time.Now()}
}

// Crowded reports whether any team but the given one has published lately.
func (n *Node) Crowded(team access.ID) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	other := n.newest
	if other.team == team {
		other = n.second
	}
	return time.Since(other.at) < activeFor
}

// Admit waits until a batch fits into its team's window, and returns how long that took. The batches of a team pass in
// the order of their arrival. Call release when the batch has its result. Admit fails only if ctx ends.
func (n *Node) Admit(ctx context.Context, team access.ID, bytes int) (release func(), waited time.Duration, err error) {
	if !n.Crowded(team) {
		return func() {}, 0, nil
	}
	l := n.countUser(team, 1)
	size := int64(min(max(bytes, minBytes), window))
	arrived := time.Now()
	if !l.room.TryAcquire(size) {
		l.waiting.Add(1)
		err = l.room.Acquire(ctx, size)
		l.waiting.Add(-1)
		waited = time.Since(arrived)
	}
	if err != nil {
		n.countUser(team, -1)
		return nil, waited, err
	}
	free := sync.OnceFunc(func() {
		l.room.Release(size)
		n.countUser(team, -1)
	})
	admitted, late := time.Now(), time.AfterFunc(maxHold, free)
	return func() {
		if l.waiting.Load() > 0 {
			late.Reset(min(time.Since(admitted), maxRest))
			return
		}
		late.Stop()
		free()
	}, waited, nil
}

// countUser adds 1 or -1 to the users of a team's lane, and returns the lane.
func (n *Node) countUser(team access.ID, change int) *lane {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.lanes == nil {
		n.lanes = map[access.ID]*lane{}
	}
	l := n.lanes[team]
	if l == nil {
		l = &lane{room: semaphore.NewWeighted(window)}
		n.lanes[team] = l
	}
	l.users += change
	if l.users == 0 {
		delete(n.lanes, team)
	}
	return l
}
