package sim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"time"

	"chorale/internal/disk"
	"chorale/internal/wait"
	"chorale/membership"
	"chorale/membership/voters"
	"chorale/node/replica/datadir"
	"chorale/node/replica/joining"
	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/raft"
)

// This file and gossip.go let a process form or join the cluster with package joining, as a real node does.
//
// The identity is what a data directory says about its node. Its incarnation tells a machine's disks apart, and its
// start IDs are those since the last one that the leader has registered. They reveal an emptied or a copied directory.
// c.found reports a finding, and c.sawIf only notes that the simulation has reached a situation.

const identityFile = "identity.json"

// beginStart reads the data directory, saves a new start ID in it, and returns the first state of membership.Step.
// A machine with its first disk bootstraps the cluster with the others. A machine with a later disk joins, although
// its settings are the same.
func (p *process) beginStart(snapshots raft.SnapshotStore) (s membership.State, err error) {
	m := p.m
	s.Settings = membership.Settings{
		ID:         m.name,
		Expect:     len(m.c.machines),
		Features:   m.version(),
		NewCluster: raftfsm.ClusterID{m.c.number, byte(m.c.seed), byte(p.start)},
	}

	if err := p.log.UndoBootstrap(); err != nil {
		return s, err
	}
	s.HasData, s.LogEnd, err = joining.ReadLog(p.log, snapshots)
	if err != nil {
		return s, err
	}

	id, err := p.readIdentity()
	if err != nil {
		return s, err
	}
	if id.NeedsLog() && !s.HasData {
		return s, fmt.Errorf("its Raft log seems lost: %+v", id)
	}

	m.c.sawIf(id.Bootstrapping() && !s.HasData, "an initial member restarted before it had data")
	m.c.sawIf(id.Joining, "a node restarted while it was joining")

	startID := members.StartID(1 + 2*(p.start*drillNodes+m.index)) // real nodes use random numbers
	if m.copied {
		startID++
	}
	return s, p.SaveIdentity(id.WithStartID(m.name, startID, ""))
}

// readIdentity returns the identity on the disk, or a new one if the disk is empty.
func (p *process) readIdentity() (id membership.Identity, err error) {
	err = disk.ReadFile(p.drive, identityFile, func(r io.Reader) error {
		b, err := io.ReadAll(r)
		if err == nil {
			id, err = datadir.DecodeIdentity(b)
		}
		return err
	})
	if errors.Is(err, fs.ErrNotExist) {
		id.Incarnation = members.Incarnation(p.m.incarnation.Load())
		return id, nil
	}
	return id, err
}

// Identity implements joining.Host.
func (p *process) Identity() membership.Identity { return *p.identity.Load() }

// SaveIdentity implements joining.Host.
func (p *process) SaveIdentity(id membership.Identity) error {
	if err := disk.WriteBytes(p.drive, ".", identityFile, datadir.EncodeIdentity(id)); err != nil {
		return err
	}
	p.identity.Store(&id)
	return nil
}

// WithSpace implements joining.Host.
func (p *process) WithSpace(write func() error) error {
	for {
		if err := write(); !disk.IsShortage(err) {
			return err
		}
		if !wait.Sleep(p.life, time.Second) {
			return context.Canceled
		}
	}
}

// runMember runs the replica once the node may, and stops it if the joiner fails. It doesn't wait for the joiner, which
// may hang in a write.
func (p *process) runMember() error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	failed := make(chan error, 1)
	go func() {
		if err := p.joiner.Run(ctx); err != nil && p.life.Err() == nil {
			failed <- err
			p.kill()
		}
	}()

	if wait.For(p.life, p.joiner.Formed()) {
		if err := p.replica.Run(p.life); err != nil {
			return err
		}
	}

	select {
	case err := <-failed:
		return err
	default:
		return nil
	}
}

// awaitFormation waits until all machines have data.
func (c *cluster) awaitFormation() {
	ctx, cancel := context.WithTimeout(context.Background(), settleWithin)
	defer cancel()
	for _, m := range c.machines {
		if p := m.process(); p == nil || !wait.Until(ctx, time.Millisecond, p.replica.Raft().HasLog) {
			c.found("stuck", "%s doesn't become part of a cluster, although there are no faults", m.name)
		}
	}
}

// interruptJoin cuts the power of a machine with a new disk while it joins, and starts it again.
func (o *operator) interruptJoin(m *machine) {
	p := m.process()
	if p == nil {
		return
	}
	select {
	case <-p.joiner.Formed():
	case <-time.After(time.Duration(o.rng.Int64N(int64(40 * time.Millisecond)))):
	}
	o.c.fault("crash %s while it joins", m.name)
	m.crash(true)
	m.start()
}

// checkIdentities waits until each node has saved that it is a registered member of the same cluster, and has
// finished bootstrapping or joining.
func (c *cluster) checkIdentities() {
	ctx, cancel := context.WithTimeout(context.Background(), settleWithin)
	defer cancel()
	for _, m := range c.machines {
		if err := wait.Retry(ctx, operatorPause, m.checkIdentity); err != nil {
			c.found("wrong-identity", "%s: %v", m.name, err)
		}
	}
}

func (m *machine) checkIdentity() error {
	p := m.process()
	if p == nil {
		return errors.New("it is down")
	}

	id := p.Identity()
	record, _ := p.replica.State().Members().Find(m.name)
	registered := record.StartID == id.StartID() && len(id.StartIDs) == 1
	finished := id.Cluster == p.replica.State().Cluster() && !id.Joining && !id.Bootstrapping()
	joined := id.Incarnation > 1
	if !registered || !finished || (joined && id.JoinIndex == 0) {
		return fmt.Errorf("its identity is %+v, and the member list has %+v", id, record)
	}
	return nil
}

// wasRemoved reports whether a node ended because it is no member. That is a finding unless an operator is removing it.
func (m *machine) wasRemoved(err error) bool {
	_, removed := errors.AsType[*voters.RemovedError](err)
	refusal, refused := errors.AsType[*membership.NotMemberError](err)
	if !removed && !refused {
		return false
	}

	// An initial member that is removed before it has data is refused before it starts Raft, so its error has no reason.
	otherReason := refused && refusal.Reason != voters.ReasonRemoved && refusal.Reason != ""
	if otherReason || !m.leaving.Load() {
		m.c.found("removed", "%s ended although nobody removed it: %v", m.name, err)
	}
	m.c.sawIf(refused, "a node learned of its removal by asking")
	return true
}
