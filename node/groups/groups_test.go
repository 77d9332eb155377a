package groups

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/message"
	"chorale/internal/verify"
	"chorale/node/status/failure"
	"chorale/raftfsm"
)

const moment = 200 * time.Millisecond

func (c *cluster) wantError(what string, err, want error) {
	c.t.Helper()
	if !errors.Is(err, want) {
		c.t.Errorf("%s: got %v, want %v", what, err, want)
	}
}

func (c *cluster) wantOutputs(want uint64) {
	c.t.Helper()
	if got := c.state.End(); got != want {
		c.t.Errorf("%d outputs are stored, want %d", got, want)
	}
}

func TestHandover(t *testing.T) {
	inCluster(t, 2, func(c *cluster) {
		a := c.join(c.leader, "a", nil)
		a.expect(moment, "0:Leased@0 1:Leased@0")
		b := c.join(c.follower, "b", nil)
		a.expect(moment, "1:Release")
		b.expect(moment, "")
		_, err := a.commit(c.leader, 1, 0, 7, true)
		c.must(err)
		b.expect(moment, "1:Leased@7")
		a.expect(0, "1:Lost")
		standby := c.join(c.follower, "standby", nil)
		a.hangUp(true)
		standby.expect(moment, "0:Leased@0")
		b.expect(0, "")
	})
}

// TestCommits sends each commit to the other node than the one before, so that it often meets outdated registers.
func TestCommits(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		a := c.join(c.leader, "a", nil)
		a.expect(0, "0:Leased@0")
		for i, step := range []struct {
			from, to  uint64
			release   bool
			duplicate bool
			err       error
			outputs   uint64
		}{
			{from: 0, to: 5, outputs: 1}, // the follower doesn't know the lease yet
			{from: 5, to: 10, outputs: 2},
			{from: 5, to: 10, duplicate: true, outputs: 2},
			{from: 0, to: 5, duplicate: true, outputs: 2},
			{from: 5, to: 12, err: ErrPositionDiffers, outputs: 2},
			{from: 11, to: 12, err: ErrPositionDiffers, outputs: 2},
			{from: 10, to: 10, err: failure.ErrInvalid, outputs: 2},
			{from: 10, to: 12, outputs: 3},
			{from: 12, to: 13, release: true, outputs: 4},
			{from: 13, to: 14, err: ErrLeaseLost, outputs: 4},
		} {
			got, err := a.commit([]*Groups{c.follower, c.leader}[i%2], 0, step.from, step.to, step.release)
			c.wantError(fmt.Sprint("step ", i), err, step.err)
			if err == nil && got.Duplicate != step.duplicate {
				t.Errorf("step %d: got %+v", i, got)
			}
			c.wantOutputs(step.outputs)
		}
	})
}

// TestFencing ends a lease in each way. The follower hasn't heard of it yet when the former owner commits there.
func TestFencing(t *testing.T) {
	start := func(Group) (verify.Position, error) { return position(0), nil }
	for what, end := range map[string]func(c *cluster, a *client){
		"takeover": func(c *cluster, a *client) {
			a.hangUp(true)
			c.join(c.leader, "b", nil).expect(0, "0:Leased@0")
		},
		"seek": func(c *cluster, _ *client) {
			c.must(c.leader.Seek(c.t.Context(), c.write, anybody, name, nil, start, nil))
		},
		"new filters": func(c *cluster, a *client) {
			a.hangUp(false) // so that the slot's register stays as it is
			c.must(c.leader.Seek(c.t.Context(), c.write, anybody, name, []string{"**"}, nil, nil))
		},
		"deleted and created": func(c *cluster, a *client) {
			_, err := c.leader.Delete(c.t.Context(), c.write, anybody, name)
			c.must(err)
			c.wantError("the member", <-a.ended, ErrNotFound)
			c.create(1)
			b := c.join(c.leader, "a", nil)
			b.expect(0, "0:Leased@0")
			if b.leases[0] <= a.leases[0] {
				c.t.Errorf("lease %d follows lease %d", b.leases[0], a.leases[0])
			}
		},
	} {
		t.Run(what, func(t *testing.T) {
			inCluster(t, 1, func(c *cluster) {
				a := c.join(c.leader, "a", nil)
				a.expect(moment, "0:Leased@0")
				end(c, a)
				_, err := a.commit(c.follower, 0, 0, 5, false)
				c.wantError("the commit", err, ErrLeaseLost)
				c.wantOutputs(0)
			})
		})
	}
}

func TestIdleGroupWritesNothing(t *testing.T) {
	inCluster(t, 2, func(c *cluster) {
		go c.leader.Sweep(c.t.Context(), func() func(string) bool { return func(string) bool { return false } })
		a := c.join(c.leader, "a", nil)
		a.expect(moment, "0:Leased@0 1:Leased@0")
		before := c.state.View().Index
		a.expect(time.Hour, "")
		if after := c.state.View().Index; after != before {
			t.Errorf("%d entries were written", after-before)
		}
	})
}

// TestAdvance also checks that the owner, which doesn't know of the move, can go on.
func TestAdvance(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		a := c.join(c.leader, "a", nil)
		a.expect(time.Minute, "0:Leased@0")
		g, slots, err := c.leader.State().WithSlots(name)
		c.must(err)
		c.must(c.leader.Advance(c.t.Context(), g, slots, 100))
		c.must(c.leader.Advance(c.t.Context(), g, slots, 200)) // outdated
		_, err = a.commit(c.leader, 0, 0, 50, false)
		c.must(err)
		c.wantOutputs(1)
		a.hangUp(true)
		b := c.join(c.leader, "b", nil)
		b.expect(moment, "0:Leased@100")
		_, err = b.commit(c.leader, 0, 100, 101, false)
		c.must(err)
		c.wantOutputs(2)
	})
}

func TestSilentMemberIsRemoved(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		a := c.join(c.follower, "a", nil)
		a.expect(time.Minute, "0:Leased@0")
		c.unhandled.Store(true)
		for range 5 { // a slow member keeps its lease
			a.expect(DefaultTimeout*3/4, "0:Renew")
			_, err := c.leader.Commit(c.t.Context(), c.write, anybody, Commit{Group: name, Lease: a.leases[0]})
			c.must(err)
		}
		silent := time.Now()
		c.wantError("the member", <-a.ended, ErrRemoved)
		if took := time.Since(silent); took < DefaultTimeout || took > DefaultTimeout+moment {
			t.Errorf("it was removed after %v", took)
		}
	})
}

// TestMemberOutlastsWriteStall checks that a member isn't removed while the cluster couldn't store its commits.
func TestMemberOutlastsWriteStall(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		a := c.join(c.follower, "a", nil)
		a.expect(moment, "0:Leased@0")

		c.stalled.Store(true)
		c.unhandled.Store(true)
		time.Sleep(2 * DefaultTimeout)
		if len(a.ended) > 0 {
			c.t.Fatalf("during the stall: %v", <-a.ended)
		}

		c.stalled.Store(false)
		c.wantError("a member that stays silent", <-a.ended, ErrRemoved)
	})
}

// TestMemberBehindItsMessages is about a member that commits one slot, and hasn't yet read that it has another one.
func TestMemberBehindItsMessages(t *testing.T) {
	renew := func(c *cluster, a *client) error {
		_, err := c.leader.Commit(c.t.Context(), c.write, anybody, Commit{Group: name, Lease: a.leases[0]})
		return err
	}
	move := func(c *cluster, a *client) error {
		to := c.end.Add(1)
		_, err := a.commit(c.leader, 0, to-1, to, false)
		return err
	}
	advance := func(c *cluster, _ *client) error {
		g, slots, err := c.leader.State().WithSlots(name)
		c.must(err)
		return c.leader.Advance(c.t.Context(), g, slots[:1], c.end.Add(1))
	}
	for what, test := range map[string]struct {
		write          func(*cluster, *client) error
		deliver, stays bool
	}{
		"it renews":                       {renew, true, true},
		"it moves":                        {move, true, true},
		"only the leader writes the slot": {advance, true, false},
		"its events don't wait":           {renew, false, false},
	} {
		inCluster(t, 2, func(c *cluster) {
			a := c.joinWith(c.follower, Join{ID: "a", Deliver: test.deliver})
			a.expect(time.Minute, "0:Leased@0 1:Leased@0")
			c.unhandled.Store(true)
			for range 10 {
				time.Sleep(DefaultTimeout / 2)
				c.must(test.write(c, a))
			}
			synctest.Wait()
			if stays := len(a.ended) == 0; stays != test.stays {
				t.Errorf("%s: the member stays: %v", what, stays)
			}
			silent := time.Now()
			c.wantError("the member", <-a.ended, ErrRemoved)
			if took := time.Since(silent); took > DefaultTimeout+moment {
				t.Errorf("%s: it was removed after %v", what, took)
			}
		})
	}
}

// TestRareMessagesNeedNoRenewal matters because each renewal costs a write.
func TestRareMessagesNeedNoRenewal(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		a := c.join(c.leader, "a", nil)
		a.expect(time.Minute, "0:Leased@0")
		c.unhandled.Store(true)
		a.expect(time.Second, "")
		c.unhandled.Store(false)
		_, err := a.commit(c.leader, 0, 0, 1, false)
		c.must(err)
		a.expect(time.Minute, "")
		c.unhandled.Store(true)
		arrived := time.Now()
		c.wantError("the member", <-a.ended, ErrRemoved)
		if took := time.Since(arrived); took < DefaultTimeout || took > DefaultTimeout+moment {
			t.Errorf("it was removed %v after a message that it didn't handle", took)
		}
	})
}

// TestSilentMemberCannotHideBehindErrors is about a node that can't read the slot with the member's rights.
func TestSilentMemberCannotHideBehindErrors(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		c.unreadable.Store(true)
		a := c.join(c.leader, "a", nil)
		a.expect(2*DefaultTimeout, "0:Leased@0 0:Renew")
		c.wantError("the member", <-a.ended, ErrRemoved)
	})
}

func TestSlotIsTakenFromMemberThatDoesNotRelease(t *testing.T) {
	inCluster(t, 2, func(c *cluster) {
		a := c.join(c.leader, "a", nil)
		a.expect(moment, "0:Leased@0 1:Leased@0")
		b := c.join(c.follower, "b", nil)
		b.expect(DefaultTimeout/2, "")
		_, err := a.commit(c.leader, 1, 0, 3, false) // commits don't extend the time
		c.must(err)
		b.expect(DefaultTimeout/2+moment, "1:Leased@3")
		a.expect(0, "1:Release 1:Lost")
	})
}

func TestJoinAgain(t *testing.T) {
	inCluster(t, 3, func(c *cluster) {
		old := c.join(c.leader, "a", nil)
		old.expect(moment, "0:Leased@0 1:Leased@0 2:Leased@0")
		a := c.join(c.follower, "a", map[int]uint64{0: old.leases[0], 1: 999})
		a.expect(moment, "1:Lost 1:Leased@0 2:Leased@0")
		c.wantError("the old call", <-old.ended, ErrRemoved)
		old.Close(c.t.Context(), true) // must not remove the member
		a.expect(moment, "")
		_, err := old.commit(c.leader, 0, 0, 1, false)
		c.must(err)
	})
}

func TestCallerHangsUpDuringJoin(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		ctx, hangUp := context.WithCancel(c.t.Context())
		write := func(ctx context.Context, entries []message.Entry) (raftfsm.Outcome, error) {
			o, _ := c.write(ctx, entries)
			hangUp()
			return o, ctx.Err()
		}
		if m, err := c.follower.Join(ctx, write, anybody, Join{Group: name, Timeout: DefaultTimeout}); err == nil {
			_ = m.Run(ctx)
			m.Close(ctx, true)
		}
		c.join(c.leader, "next", nil).expect(moment, "0:Leased@0")
	})
}

// TestAbandonedJoinLosesToTheNextOne lets a member give up on a slow node, and join at another one.
func TestAbandonedJoinLosesToTheNextOne(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		ctx, hangUp := context.WithCancel(c.t.Context())
		var a *client
		slow := func(ctx context.Context, entries []message.Entry) (raftfsm.Outcome, error) {
			if a == nil {
				hangUp()
				a = c.join(c.follower, "a", nil)
				a.expect(moment, "0:Leased@0")
			}
			return c.write(ctx, entries)
		}
		_, err := c.leader.Join(ctx, slow, anybody, Join{Group: name, ID: "a", Timeout: DefaultTimeout})
		c.wantError("the abandoned join", err, context.Canceled)
		a.expect(time.Minute, "")
		if len(a.ended) > 0 {
			t.Errorf("the member got %v", <-a.ended)
		}
	})
}

func TestSweep(t *testing.T) {
	for what, nodeIsDead := range map[string]bool{"dead node": true, "ended call": false} {
		t.Run(what, func(t *testing.T) {
			inCluster(t, 1, func(c *cluster) {
				a := c.join(c.follower, "a", nil)
				a.expect(moment, "0:Leased@0")
				b := c.join(c.leader, "b", nil)
				a.hangUp(false)
				sweeper := map[bool]*Groups{true: c.leader, false: c.follower}[nodeIsDead]
				go sweeper.Sweep(c.t.Context(), func() func(string) bool { return func(string) bool { return nodeIsDead } })
				b.expect(orphanWait, "")
				b.expect(sweepEvery+moment, "0:Leased@0")
				b.hangUp(true)
				for id := range c.leader.State().sessions() {
					t.Errorf("session %s is left", id)
				}
			})
		})
	}
}

// TestCrowdJoins checks that the work doesn't grow with the square of the members.
func TestCrowdJoins(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		var joins sync.WaitGroup
		for i := range MaxMembers {
			joins.Go(func() {
				_, err := c.follower.Join(c.t.Context(), c.write, anybody, Join{Group: name, ID: fmt.Sprint(i)})
				c.wantError("a join", err, nil)
			})
		}
		joins.Wait()
		_, err := c.leader.Join(c.t.Context(), c.write, anybody, Join{Group: name})
		c.wantError("one too many", err, ErrFull)
		if entries := c.state.View().Index; entries > 2*MaxMembers {
			t.Errorf("%d entries", entries)
		}
	})
}
