package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/membership/voters"
	"chorale/node/replica"
	"chorale/node/service"
	"chorale/raftfsm/members"

	"github.com/hashicorp/raft"
)

const (
	// steady is how long a node must stay caught up before it becomes a voter.
	steady = 500 * time.Millisecond
	// operatorPause is the time between two attempts. operatorWait is the timeout of each attempt.
	operatorPause = 200 * time.Millisecond
	operatorWait  = 3 * time.Second
)

// operator replaces machines while faults happen. It removes a node, gives the machine an empty disk, and lets the node
// join again. It brings every removed machine back. It also empties disks without telling the cluster.
//
// While m.leaving is set, the node's exit is no finding. m.keptDown keeps other faults from booting the machine, and
// m.starting is the lock for booting it. The incarnation counts its disks, and so tells the new member from the old.
type operator struct {
	c   *cluster
	rng *rand.Rand
}

func (o *operator) run(ctx context.Context) {
	for wait.Sleep(ctx, time.Duration(o.rng.Int64N(int64(4*time.Second)))) {
		if m := o.c.machines[o.rng.IntN(nodes)]; o.rng.IntN(3) == 0 {
			o.loseDisk(m)
		} else {
			o.replace(ctx, m)
		}
	}
}

type leaderCall = func(context.Context, *replica.Replica) error

// lead calls a function with the leader's replica. It fails if there is no leader.
func (c *cluster) lead(call leaderCall) error {
	ctx, cancel := context.WithTimeout(context.Background(), operatorWait)
	defer cancel()
	for _, m := range c.machines {
		if p := m.process(); p != nil {
			if _, leads := p.replica.Raft().Leader(); leads {
				return call(ctx, p.replica)
			}
		}
	}
	return errors.New("nobody leads")
}

// insist retries a call on the leader until the call succeeds. It gives up and returns false at the clients' deadline.
func (c *cluster) insist(what string, call leaderCall) bool {
	for {
		err := c.lead(call)
		if err == nil {
			return true
		}
		if c.expired() {
			c.found("stuck", "%s: %v", what, err)
			return false
		}
		time.Sleep(operatorPause)
	}
}

var errNotYet = errors.New("not yet")

// has reports whether a node is in the leader's configuration.
func has(e *replica.Replica, name string) bool {
	return slices.ContainsFunc(e.Raft().Servers(), func(s raft.Server) bool { return s.ID == serverID(name) })
}

// replace removes a node from the cluster, and lets it join again with an empty disk.
func (o *operator) replace(ctx context.Context, m *machine) {
	m.leaving.Store(true)
	defer m.leaving.Store(false)
	replacing, replaced := context.WithCancel(context.Background())
	defer replaced()
	go m.readWhileRemoved(replacing)

	remove := func(ctx context.Context, e *replica.Replica) error { return e.Voters().Remove(ctx, serverID(m.name)) }
	for err := o.c.lead(remove); err != nil; err = o.c.lead(remove) {
		if refused, ok := errors.AsType[*voters.Refusal](err); ok && refused.Reason == voters.ReasonRemoved {
			break // an earlier attempt was committed, but its answer was lost
		}
		if ctx.Err() != nil {
			break
		}
		time.Sleep(operatorPause)
	}

	// Even a failed attempt may have been committed, so ask the current leader whether the node was removed.
	gone := false
	if !o.c.insist("removal of "+m.name, func(ctx context.Context, e *replica.Replica) error {
		if _, err := e.AsLeader().Producer(ctx, message.ProducerID{1}); err != nil {
			return err // e.AsLeader().Producer confirms the leadership; without that, the member list may be stale
		}
		r, _ := e.State().Members().Find(m.name)
		if gone = r.Removed; gone && has(e, m.name) {
			return errNotYet
		}
		return nil
	}) {
		return
	}
	if !gone {
		return
	}

	o.c.fault("%s is removed and gets an empty disk", m.name)
	o.wipe(m)
	o.c.saw("a machine was replaced")
}

// loseDisk empties the disk of a member. The cluster must take the node back by itself.
func (o *operator) loseDisk(m *machine) {
	// The other two are only a majority once both know that they vote.
	if o.c.lead(func(ctx context.Context, e *replica.Replica) error {
		return e.Voters().MayRemove(ctx, serverID(m.name))
	}) != nil {
		return
	}

	time.Sleep(time.Duration(o.rng.Int64N(int64(2 * time.Second)))) // so that other faults can begin
	o.c.fault("%s loses its disk", m.name)
	o.wipe(m)
	o.c.saw("a member that had lost its disk was taken back")
}

// wipe restarts a machine with an empty disk, and waits until it votes.
func (o *operator) wipe(m *machine) {
	m.keptDown.Store(true)
	m.starting <- struct{}{}
	incarnation := members.Incarnation(m.incarnation.Add(1))
	m.crash(true)
	m.disk.Wipe()
	// Install the newest version, because the feature level may rise before the node is a member again.
	m.features.Store(uint32(m.c.plan.latest))
	m.bootNow()
	m.keptDown.Store(false)
	<-m.starting

	if o.c.storming() && o.rng.IntN(3) == 0 {
		o.interruptJoin(m)
	}

	// Wait until the node is a voter again before removing the next node. Otherwise a single voter could remain and commit
	// entries alone.
	o.c.insist("return of "+m.name, func(_ context.Context, e *replica.Replica) error {
		record, _ := e.State().Members().Find(m.name)
		if record.Incarnation != incarnation || !slices.Contains(e.Raft().Servers(), raft.Server{
			ID: serverID(m.name), Address: raft.ServerAddress(m.name), Suffrage: raft.Voter,
		}) {
			return errNotYet
		}
		return nil
	})
}

// readWhileRemoved checks that a node serves no reader once it has applied its own removal. It returns when ctx ends.
func (m *machine) readWhileRemoved(ctx context.Context) {
	incarnation := members.Incarnation(m.incarnation.Load())
	for wait.Sleep(ctx, 20*time.Millisecond) && members.Incarnation(m.incarnation.Load()) == incarnation {
		p := m.process()
		if p == nil {
			continue
		}
		if self, _ := p.replica.State().Members().Find(m.name); !self.Removed || self.Incarnation != incarnation {
			continue
		}

		q := &api.SubscribeRequest{Filters: []string{"**"}, AllowStale: rand.IntN(2) == 0}
		session, err := p.service.Authenticate(ctx, service.Credentials{}, service.Subscribe)
		if err == nil {
			err = service.Subscribe.Do(ctx, session, q, func(*api.Frame) error {
				m.c.found("removed", "%s serves a reader although it knows that it was removed", m.name)
				return io.EOF
			})
		}
		refusal, ok := errors.AsType[*service.Error](err)
		m.c.sawIf(ok && refusal.Kind == service.Unavailable, "a removed node refused a reader")
	}
}

// replaceLeaderOfTwo makes one node a non-voter, which leaves two voters. It then removes the leader from the cluster
// and replaces its disk. Meanwhile, the network drops the old leader's responses for a while. That node must keep
// answering vote requests, or the other voter can't win an election. This runs without other faults, because a random
// restart could hide a stuck election.
func (c *cluster) replaceLeaderOfTwo() {
	o := &operator{c, c.rng("parting", 0)}
	c.setDeadline(time.Now().Add(settleWithin))
	readOnly := o.rng.IntN(nodes)
	name := c.machines[readOnly].name
	vote := func(voter bool) {
		c.insist(fmt.Sprintf("vote of %s: %v", name, voter), func(ctx context.Context, e *replica.Replica) error {
			suffrage := raft.Nonvoter
			if voter {
				suffrage = raft.Voter
			}
			if slices.ContainsFunc(e.Raft().Servers(), func(s raft.Server) bool {
				return s.ID == serverID(name) && s.Suffrage == suffrage
			}) {
				return nil
			}
			return cmp.Or(e.Voters().SetVoter(ctx, serverID(name), voter), errNotYet)
		})
	}

	vote(false)
	defer vote(true)
	leader := c.leader(o.rng)
	if leader == readOnly {
		return
	}

	c.note("%s leaves, its answers are lost", c.machines[leader].name)
	c.net.LoseAnswers(leader, true)
	lost := time.Duration(o.rng.Int64N(int64(3 * time.Second)))
	c.endAfter(lost, func() { c.net.LoseAnswers(leader, false) })

	ctx, cancel := context.WithTimeout(context.Background(), settleWithin)
	defer cancel()
	o.replace(ctx, c.machines[leader])
	c.booting.Wait()
	c.saw("the leader of two voters left")
}
