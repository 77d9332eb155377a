package groups

import (
	"context"
	"time"

	"chorale/internal/wait"
	"chorale/node/replica/registers"

	"golang.org/x/sync/errgroup"
)

const (
	// sweepEvery is how often a node looks for members that no node serves.
	sweepEvery = time.Second
	// orphanWait is how long such a member keeps its slots, so that it can join again at another node. The leader needs
	// up to 3 s more to notice that a node is dead.
	orphanWait = 6 * time.Second
	// sweepers limits how many members Sweep removes at the same time.
	sweepers = 64
)

// memberWatch is what Sweep knows about a member.
type memberWatch struct {
	memberIndex           // its node and its group, from the register of its session
	since       time.Time // from when no node seemed to serve it; zero if one does
	round       int       // in which Sweep has last seen it
}

// Sweep removes the members that no node serves, until ctx ends. These are members of this node whose call has ended,
// and members of nodes that are dead. Each round begins with a call of findDead, whose result reports whether a node is
// dead. Only the leader needs to know that.
//
// A member is normally removed when its call ends. Without Sweep, it would keep its slots if that write or its node
// failed.
func (gs *Groups) Sweep(ctx context.Context, findDead func() func(node string) bool) {
	known := map[string]*memberWatch{}
	for round := 0; wait.Sleep(ctx, sweepEvery); round++ {
		now := time.Now()
		dead := findDead()
		var due []string
		for id, r := range gs.State().sessions() {
			o := known[id]
			if o == nil {
				o = new(memberWatch)
				if registers.Decode(r.Value, &o.memberIndex) != nil {
					continue
				}
				known[id] = o
			}
			o.round = round

			switch own := o.Node == gs.o.Node; {
			case own && gs.serves(id), !own && !dead(o.Node):
				o.since = time.Time{}
			case o.since.IsZero():
				o.since = now
			case now.Sub(o.since) >= orphanWait:
				due = append(due, id)
			}
		}

		gs.removeAll(ctx, due, known)
		for id, o := range known {
			if o.round != round {
				delete(known, id)
			}
		}
	}
}

// removeAll removes members until one removal fails. The next round of Sweep then checks the others again.
func (gs *Groups) removeAll(ctx context.Context, sessions []string, known map[string]*memberWatch) {
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.SetLimit(sweepers)
	for _, id := range sessions {
		if ctx.Err() == nil {
			tasks.Go(func() error { return gs.remove(ctx, known[id].Group, id) })
		}
	}
	_ = tasks.Wait()
}
