package sim

import (
	"context"
	"errors"
	"path"
	"time"

	"chorale/internal/disk"
	"chorale/membership"
	"chorale/membership/voters"
	"chorale/node/replica"
)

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

// copyDirectory copies a node's data directory and starts a second process on the copy while the original node runs.
// The second process must exit by itself, and the cluster must keep working. This happens only if c.plan.copied is set.
//
// Two processes with one ID could vote twice in a term. So each start of a node has a start ID, which it saves in
// its directory and registers with the leader. The copy lacks the original's newest start ID.
func (c *cluster) copyDirectory() {
	if !c.plan.copied {
		return
	}

	// In the end, publish through each node, with publisher IDs from 200. The deadline limits c.insist, which retries a
	// call on the leader.
	defer c.publishOnEachNode(firstPublisherAfterCopy)
	c.setDeadline(time.Now().Add(settleWithin))
	rng := c.rng("copy", 0)
	m := c.machines[rng.IntN(nodes)]

	m.stop()
	twin := &machine{
		c:        c,
		index:    m.index,
		name:     m.name,
		disk:     disk.NewMem(c.seed),
		starting: make(chan struct{}, 1),
		copied:   true,
		starts:   m.starts + 1,
	}
	twin.incarnation.Store(m.incarnation.Load())
	twin.features.Store(m.features.Load())
	if err := copyOf(twin.disk, m.disk, "."); err != nil {
		c.found("copy", "the disk of %s can't be copied: %v", m.name, err)
		return
	}

	// Once the original has registered a new start ID, the leader can tell that the copy is outdated.
	m.start()
	if !c.insist("registration of "+m.name, func(_ context.Context, e *replica.Replica) error {
		record, _ := e.State().Members().Find(m.name)
		if p := m.process(); p == nil || record.StartID != p.Identity().StartID() {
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
		if refused, ok := errors.AsType[*membership.NotMemberError](p.err); !ok || refused.Reason != voters.ReasonCopy {
			c.found("copy", "a copy of %s exited before the leader refused it: %v", m.name, p.err)
		}
		c.saw("a copied data directory was refused")
	case <-time.After(settleWithin):
		c.found("copy", "%s and a copy of its data directory run side by side", m.name)
		p.kill()
		<-p.ended
	}
}
