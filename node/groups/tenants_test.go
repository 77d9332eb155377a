package groups

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/message"
	"chorale/internal/verify"
	"chorale/raftfsm"
)

// These tests check that a tenant pays for what its groups cost, and holds up nobody else.

func TestMemberPaysForItsLeases(t *testing.T) {
	const slots = 8
	inCluster(t, slots, func(c *cluster) {
		var paid atomic.Uint64
		write := func(ctx context.Context, entries []message.Entry) (raftfsm.Outcome, error) {
			paid.Add(1)
			return c.write(ctx, entries)
		}
		before := c.state.Registers().Version()
		m, err := c.leader.Join(c.t.Context(), write, anybody, Join{Group: name, Timeout: DefaultTimeout})
		c.must(err)
		ctx, cancel := context.WithTimeout(c.t.Context(), moment)
		defer cancel()
		c.wantError("run", m.Run(ctx), context.DeadlineExceeded)
		if stored := c.state.Registers().Version() - before; stored != 1+slots || paid.Load() != stored {
			t.Errorf("the member has paid for %d of %d atomic batches, want a join and %d leases", paid.Load(), stored, slots)
		}
	})
}

func TestThrottledJoinsDoNotDelayRemovals(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		a := c.join(c.leader, "a", nil)
		throttled := func(ctx context.Context, _ []message.Entry) (raftfsm.Outcome, error) {
			<-ctx.Done()
			return raftfsm.Outcome{}, ctx.Err()
		}
		var joins sync.WaitGroup
		defer joins.Wait()
		for range 3 {
			joins.Go(func() { c.leader.Join(c.t.Context(), throttled, anybody, Join{Group: name, Timeout: time.Second}) })
		}
		synctest.Wait()
		a.hangUp(true)
		if g, err := c.leader.State().Group(name); err != nil || len(g.Members) != 0 {
			t.Errorf("got the members %v, and the error %v", g.Members, err)
		}
	})
}

func TestLargeGroupIsDecodedOnce(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		idle := func(ctx context.Context, _ Group, _ int, _ verify.Position) error { return ctx.Err() }
		join := func(id string) *Membership {
			m, err := c.leader.Join(c.t.Context(), c.write, anybody,
				Join{Group: name, ID: id, Timeout: DefaultTimeout, AwaitMessage: idle})
			c.must(err)
			return m
		}
		first := join("first")
		for i := range 40 {
			join(fmt.Sprint(i))
		}
		// Each of these changes must leave the shared group as it is.
		for what, change := range map[string]func(){
			"joining again": func() { join("7") },
			"leaving":       func() { first.Close(c.t.Context(), true) },
		} {
			state := c.leader.State()
			g, err := state.Group(name)
			c.must(err)
			if again, _ := state.Group(name); &again.Members[0] != &g.Members[0] {
				t.Error("the group was decoded twice")
			}
			was := fmt.Sprint(g)
			change()
			now, _ := c.leader.State().Group(name)
			old, _ := state.Group(name)
			if fmt.Sprint(g) != was || fmt.Sprint(old) != was || fmt.Sprint(now) == was {
				t.Errorf("%s: the old group has changed, or the new one hasn't", what)
			}
		}
	})
}
