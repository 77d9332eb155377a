package sim

import (
	"context"
	"errors"
	"math"
	"path"
	"time"

	"chorale/internal/disk"
	"chorale/membership/voters"
	"chorale/node/replica"
	"chorale/raftfsm/members"
)

// directory returns the membership state that a real node keeps in its data directory.
func (m *machine) directory() members.Directory {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.remembers
}

// began records a start of the node and gives it a unique run number. Real nodes use random run numbers.
func (m *machine) began() members.Directory {
	m.mu.Lock()
	defer m.mu.Unlock()
	if i := members.Incarnation(m.incarnation.Load()); m.remembers.Incarnation != i {
		m.remembers = members.Directory{Incarnation: i}
	}
	run := 1 + 2*(m.starts*nodes+m.index)
	if m.copied {
		run++
	}
	m.remembers = m.remembers.Started(members.Run(run))
	return m.remembers
}

// join asks the leader to register this start of the node. If the leader detects a copied disk, the process is killed.
func (p *process) join(ctx context.Context, e *replica.Replica, hasData bool) error {
	h, d := p.replica.Health(), p.m.directory()
	q := voters.JoinRequest{
		ID: serverID(p.m.name), Incarnation: h.Incarnation, Runs: d.Runs, LogEnd: math.MaxUint64, Features: h.Features, Voter: true, HasData: hasData,
	}
	registered, err := e.Voters().Join(ctx, q)
	if refused, ok := errors.AsType[*voters.Refusal](err); ok && refused.Reason == voters.ReasonCopy {
		p.m.c.note("%s: %v", p.m.name, err)
		p.refused.Store(true)
		p.kill()
	}
	if err == nil && registered > 0 {
		p.m.mu.Lock()
		defer p.m.mu.Unlock()
		if p.m.remembers.Run() == d.Run() {
			p.m.remembers = p.m.remembers.Register(registered)
		}
	}
	return err
}

// copyOf copies a directory to another disk.
func copyOf(to, from *disk.Mem, dir string) error {
	if err := to.MkdirAll(dir); err != nil {
		return err
	}
	infos, err := from.List(dir)
	if err != nil {
		return err
	}
	for _, info := range infos {
		name := path.Join(dir, info.Name())
		if info.IsDir() {
			err = copyOf(to, from, name)
		} else if b, failed := from.ReadFile(name); failed != nil {
			err = failed
		} else {
			err = to.PutFile(name, b)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// copyDirectory copies a node's data directory and starts a second process on the copy while the original node runs. The
// second process must exit by itself, and the cluster must keep working. This happens only if c.plan.copied is set.
func (c *cluster) copyDirectory() {
	if !c.plan.copied {
		return
	}
	defer c.settle(200)
	c.setDeadline(time.Now().Add(settleWithin))
	rng := c.rng("copy", 0)
	m := c.machines[rng.IntN(nodes)]
	m.stop()
	twin := &machine{c: c, index: m.index, name: m.name, disk: disk.NewMem(c.seed), starting: make(chan struct{}, 1), copied: true, starts: m.starts + 1}
	twin.incarnation.Store(m.incarnation.Load())
	twin.joined.Store(m.joined.Load())
	twin.admitted.Store(m.admitted.Load())
	twin.features.Store(m.features.Load())
	twin.remembers = m.directory()
	if err := copyOf(twin.disk, m.disk, "."); err != nil {
		c.found("copy", "the disk of %s can't be copied: %v", m.name, err)
		return
	}
	m.start()
	if !c.insist("registration of "+m.name, func(_ context.Context, e *replica.Replica) error {
		if r, _ := e.Members().Find(m.name); r.Run != m.directory().Run() {
			return errNotYet
		}
		return nil
	}) {
		return
	}
	c.note("a copy of the data directory of %s is started next to it", m.name)
	p, err := twin.boot()
	if err != nil {
		c.found("copy", "a copy of %s doesn't start: %v", m.name, err)
		return
	}
	select {
	case <-p.ended:
		if !p.refused.Load() {
			c.found("copy", "a copy of %s exited before the leader refused it: %v", m.name, p.err)
		}
		c.saw("a copied data directory was refused")
	case <-time.After(settleWithin):
		c.found("copy", "%s and a copy of its data directory run side by side", m.name)
		p.kill()
		<-p.ended
	}
}
