package sim

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"chorale/client/admin"
	"chorale/internal/wait"
	"chorale/jepsen/consumers"
	"chorale/node/replica"
	"chorale/node/replica/offload"
	"chorale/node/status"
	"chorale/raftfsm"
	"chorale/segments/manifest"
	"chorale/segments/objects"
	"chorale/segments/objects/cold"
	"chorale/segments/objects/faulty"
	"chorale/segments/objects/fence"
)

// This file covers the runs in which old files move to an object store (plan.stored). It injects faults into the store,
// and checks that a copy of the cluster can't delete the original's objects.
//
// c.store injects the faults, such as an empty listing, and c.store.Store is the working store behind it. Machines
// outside mainSite belong to a copied or a restored cluster. c.sawIf only notes that a run has reached a situation.

// useStore configures the object store for one start of a machine. Each start gets a new random policy. One machine
// sometimes starts without the store, as during a rolling restart that adds or removes the flag.
func (m *machine) useStore(s *replica.Settings) objects.Store {
	rng := m.c.rng("store of "+m.name, m.starts)
	if !m.c.plan.stored || (m.c.site == mainSite && m.index == 0 && rng.IntN(4) == 0) {
		return nil
	}

	s.LocalHistory = pick(rng, offload.LocalHistory{Bytes: 1}, offload.LocalHistory{Bytes: 1},
		offload.LocalHistory{Bytes: 8 << 10}, offload.LocalHistory{Age: time.Second}, offload.LocalHistory{})
	s.ObjectCacheBytes = pick(rng, int64(4<<10), 1<<20)
	s.ListObjectsEvery = 5 * time.Second
	s.DeleteObjectsAfter = pick(rng, 3*time.Second, 10*time.Second)
	if m.c.site != mainSite { // it should soon delete whatever it believes that it may
		s.LocalHistory = offload.LocalHistory{Bytes: 1}
		s.DeleteObjectsAfter = time.Millisecond
	}
	return storeOf{m.c.store, m}
}

// storeOf is the object store as one machine sees it.
type storeOf struct {
	*faulty.Store
	m *machine
}

// List implements objects.Store. It hides objects only from a node that knows of at least one. Another node can't tell
// that from an empty store, and would report an erasure as done. That is a known limitation.
func (s storeOf) List(ctx context.Context, dir, token string) (objects.Page, error) {
	page, err := s.Store.List(ctx, dir, token)
	looksEmpty := err == nil && len(page.Sizes) == 0
	if p := s.m.process(); looksEmpty && p != nil && p.replica.Offloader().Status().Objects == 0 {
		return s.Store.Store.List(ctx, dir, token)
	}
	return page, err
}

// harmStore makes the object store misbehave from time to time, until ctx ends. In half of the runs, single requests
// also fail in between. harmStore also lets random nodes delete orphans.
func (c *cluster) harmStore(ctx context.Context) {
	if !c.plan.stored {
		return
	}
	rng := c.rng("store", 0)
	pause := func(limit time.Duration) bool { return wait.Sleep(ctx, time.Duration(rng.Int64N(int64(limit)))) }
	usual := pick(rng, faulty.None, faulty.Flaky)
	c.store.Set(usual)
	defer c.store.Set(faulty.None)

	for pause(3 * time.Second) {
		if p := c.machines[rng.IntN(nodes)].process(); p != nil {
			c.deleteOrphans(ctx, p)
		}

		fault := pick(rng, faulty.Faults...)
		c.fault("the object store is %s", fault)
		c.store.Set(fault)
		pause(pick(rng, 3*time.Second, 3*time.Second, 20*time.Second)) // only after 8 s does a store count as down
		c.note("the object store works again")
		c.store.Set(usual)
	}
}

// deleteOrphans lets a node delete the orphans of the object store. Faults rarely interrupt an upload at the right
// moment, so it first adds what such an upload leaves behind.
func (c *cluster) deleteOrphans(ctx context.Context, p *process) {
	if p.replica.Offloader().Status().Objects > 0 {
		key := manifest.Bucket{}.Key(fmt.Sprintf("%x", p.replica.State().Cluster()), manifest.FileMeta{})
		_ = c.store.Store.Put(ctx, key, strings.NewReader("x"), 1) // it bypasses the faults
	}

	x, err := p.replica.Offloader().Inventory(ctx, true)
	c.sawIf(err == nil && len(x.Orphans) > 0, "an orphan was deleted from the object store")
}

// runCopy runs a copy of the cluster with the same object store, as in a drill with disk snapshots. The copy has the
// original's ID, state and files on one node, but another site. It is fresh, and the original can't reach the store
// meanwhile, so the copy acts first. It erases everything, and must delete no object that the original needs.
func (c *cluster) runCopy() error {
	// The copy is made from a backup that leaves the files in the store. Restoring it with the zero ID keeps the old ID.
	a, err := c.leaveIn()
	if err != nil {
		return err
	}

	c.store.Set(faulty.Unreachable)
	defer c.store.Set(faulty.None)
	ctx, store := context.Background(), cold.Uncached(c.store.Store)
	defer store.Close()
	pins, err := fence.Pins(ctx, store)
	for _, p := range pins { // the backup has pinned the objects, and a disk snapshot doesn't
		_, failed := fence.Unpin(ctx, store, p.Name)
		err = errors.Join(err, failed)
	}
	if err != nil || len(pins) == 0 {
		return err
	}

	twin, err := c.restore(a, "copy", raftfsm.ClusterID{}, faulty.None)
	if err != nil {
		return err
	}
	if err := twin.eraseAll(); err != nil {
		return err
	}

	sizes, err := store.List(ctx, ".")
	for _, key := range pins[0].Keys {
		if err == nil && sizes[key] == 0 {
			return fmt.Errorf("a copy of the cluster has deleted the original's object %s", key)
		}
	}
	return err
}

// eraseAll erases all topics of a copy, gives its node time to purge, has it delete orphans, and stops it.
func (c *cluster) eraseAll() error {
	defer c.machines[0].stop()
	c.publishOnEachNode(restoredPublisher)
	ctx, cancel := context.WithTimeout(context.Background(), 2*settleWithin)
	defer cancel()
	cl := c.dialAll()
	defer cl.Close()

	// Otherwise the erasure would wait for the group, which has no members here.
	if _, err := cl.DeleteGroup(ctx, consumers.Group); err != nil {
		return fmt.Errorf("delete the group of the copy: %w", err)
	}
	removed, err := admin.New(cl).EraseForgotten(ctx, "**")
	if err != nil {
		return fmt.Errorf("erase in the copy: %w", err)
	}

	node := c.machines[0].newest.Load().replica
	wait.Until(ctx, time.Second, func() bool {
		_ = beginErasures(ctx, node)
		h := node.Health()
		return h.Erased >= removed.Erasure || strings.Contains(h.Erasing, offload.ErrFenced.Error())
	})

	_, err = node.Offloader().Inventory(context.Background(), true)
	c.sawIf(errors.Is(err, offload.ErrFenced), "a copy of the cluster was fenced")
	return nil
}

// isStored reports whether the object store has a file. Nodes then decide for themselves whether they keep it.
func (c *cluster) isStored(name string) bool {
	sizes, _ := objects.Sizes(context.Background(), c.store, ".")
	for key := range sizes {
		if strings.Contains(key, name) {
			return true
		}
	}
	return false
}

// lookAtStore records what a node has done with the object store.
func (c *cluster) lookAtStore(s status.Status) {
	c.sawIf(s.History.ColdBytes > 0 && s.Objects.Needed > 0, "a node read files that only the object store had")
	c.sawIf(s.Objects.Errors > 0, "a request to the object store failed")
}
