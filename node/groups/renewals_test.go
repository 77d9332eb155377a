package groups

import (
	"context"
	"errors"
	"testing"

	"chorale/internal/message"
	"chorale/node/replica/registers"
	"chorale/raftfsm"
)

func (k *client) renew(at *Groups, slot int) error {
	_, err := at.Commit(k.c.t.Context(), k.c.write, anybody, Commit{Group: name, Slot: slot, Lease: k.leases[slot]})
	return err
}

// TestRenewalOvertakesCommit stores a renewal through another node while a commit is on its way to the log.
func TestRenewalOvertakesCommit(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		a := c.join(c.leader, "a", nil)
		a.expect(moment, "0:Leased@0")

		overtaken := false
		slowWrite := func(ctx context.Context, entries []message.Entry) (raftfsm.Outcome, error) {
			if overtaken {
				return raftfsm.Outcome{}, errors.New("the commit needs a second attempt")
			}
			overtaken = true
			c.must(a.renew(c.follower, 0))
			return c.write(ctx, entries)
		}

		_, err := c.leader.Commit(c.t.Context(), slowWrite, anybody, Commit{
			Group: name, Lease: a.leases[0], Position: new(position(1)), After: new(uint64(0)),
			Messages: []message.Entry{{Topic: "out"}},
		})
		c.must(err)
		c.wantOutputs(1)
	})
}

// TestRenewalOfEndedLease renews at a node that doesn't know yet that the lease has ended.
func TestRenewalOfEndedLease(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		a := c.join(c.follower, "a", nil)
		a.expect(moment, "0:Leased@0")

		_, err := a.commit(c.leader, 0, 0, 1, true)
		c.must(err)
		c.wantError("the renewal", a.renew(c.follower, 0), ErrLeaseLost)
	})
}

func TestRenewalsAreDeletedWithTheirGroup(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		a := c.join(c.leader, "a", nil)
		a.expect(moment, "0:Leased@0")
		c.must(a.renew(c.leader, 0))

		_, err := c.leader.Delete(c.t.Context(), c.write, anybody, name)
		c.must(err)
		for key := range c.state.Registers().Below(registers.Slots) {
			t.Errorf("the register %s is left", key)
		}
	})
}
