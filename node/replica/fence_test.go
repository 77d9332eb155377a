package replica

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/internal/access"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/node/replica/offload"
	"chorale/raftfsm"
	"chorale/segments/objects/cold"
	"chorale/segments/objects/faulty"
	"chorale/segments/objects/fence"
)

func (c *cluster) succeeds(err error) {
	c.t.Helper()
	must.OK(c.t, err)
}

// eraseNow erases a filter, and waits until the files are rewritten.
func (c *cluster) eraseNow(filter string) {
	r := c.leader().replica
	removed, err := r.AsLeader().Delete(c.t.Context(),
		raftfsm.Delete{By: access.Root.Credential(), Filter: filter, AsOf: r.State().End(), Erase: true})
	c.succeeds(errors.Join(err, r.AsLeader().BeginErasures(c.t.Context())))
	c.until("the files are rewritten", func() bool {
		e, _ := r.State().Erasures()
		return e.BatchOf(removed.Erasure).Index != 0
	})
}

// left counts the keys that the store still has.
func (c *cluster) left(store *faulty.Store, keys []string) int {
	return len(slices.DeleteFunc(keysOf(c.t, store), func(key string) bool { return !slices.Contains(keys, key) }))
}

func (c *cluster) objectProblems() string {
	return fmt.Sprint(c.leader().replica.Status().Objects.Problems)
}

// TestFence checks that a cluster owns its objects through rolling reboots, but not if all nodes are at new sites.
// It is then the same as a copy whose original is stopped, and must change no object until it takes them over.
func TestFence(t *testing.T) {
	inBubble(t, 3, tiering, func(c *cluster) {
		store, ctx := newBucket(), c.t.Context()
		c.useStore(store)
		c.evicted(c.nodes...)
		allOwn := func() bool {
			return !slices.ContainsFunc(c.nodes, func(n *testNode) bool { return n.replica.Offloader().CheckOwner(ctx) != nil })
		}
		c.until("the leader has listed the members", allOwn)
		for _, n := range c.nodes {
			n.boots++
			n.restartWith(store, offload.LocalHistory{})
			c.until("the node is an owner", allOwn)
		}
		c.settled()
		for _, n := range c.nodes {
			c.succeeds(n.stop())
			n.boots++
		}
		before := keysOf(t, store)
		c.succeeds(store.Delete(ctx, before[0])) // as the original's erasure would
		for _, n := range c.nodes {
			n.start()
		}
		c.traffic(c.leader(), 3)
		c.rule(retention.Rule{Filter: "part0/**", Age: int64(time.Second)})
		pass(90 * time.Second)
		c.eraseNow("part1/**")
		if _, err := c.leader().replica.Offloader().Inventory(ctx, true); !errors.Is(err, offload.ErrFenced) {
			t.Errorf("deleting orphans: %v", err)
		}
		added := slices.DeleteFunc(keysOf(t, store), func(key string) bool { return slices.Contains(before[1:], key) })
		if len(added) == 0 || slices.ContainsFunc(added, func(key string) bool { return !strings.HasSuffix(key, "_2") }) {
			t.Errorf("the new keys are %q, want only keys with the site", added)
		}
		if c.left(store, before) != len(before)-1 || !strings.Contains(c.objectProblems(), "--take-over") {
			t.Errorf("%d of %d objects are left; problems: %s", c.left(store, before), len(before)-1, c.objectProblems())
		}
		if problems := fmt.Sprint(c.leader().replica.Status().Problems); !strings.Contains(problems, "is fenced, so") {
			t.Errorf("no summary says that the cluster is fenced: %s", problems)
		}
		c.succeeds(c.follower().replica.Offloader().TakeOver(ctx))
		c.until("all nodes are owners", func() bool {
			return allOwn() && !strings.Contains(c.objectProblems(), "--take-over")
		})
		_, err := c.leader().replica.Offloader().Inventory(ctx, true)
		if err != nil || c.left(store, before) == len(before)-1 {
			t.Errorf("nothing was deleted after the takeover: %v", err)
		}
	})
}

// TestPins checks that retention never deletes a pinned object, and that an erasure does so only after its deadline.
func TestPins(t *testing.T) {
	inBubble(t, 1, tiering, func(c *cluster) {
		store, n, ctx := newBucket(), c.nodes[0], c.t.Context()
		client := cold.Uncached(store)
		defer client.Close()
		c.traffic(n, 4)
		c.useStore(store)
		c.evicted(n)
		keys := keysOf(t, store)
		c.succeeds(fence.Pin{Name: "backup-1", PinnedBy: "a backup", Keys: keys}.Replace(ctx, client))
		c.rule(retention.Rule{Filter: "part0/**", Age: int64(time.Second)},
			retention.Rule{Filter: "part1/topic1", Age: int64(time.Second)})
		c.until("objects are retired", func() bool { return n.replica.Status().Objects.RetiredBytes > 0 })
		pass(2 * time.Minute)
		c.until("the old pin is reported", func() bool { return strings.Contains(c.objectProblems(), "--unpin backup-1") })
		c.eraseNow("part1/**")
		purge := func() error { return n.replica.Offloader().PurgeObjects(ctx) }
		_ = purge()
		pass(40 * time.Second)
		n.restartWith(store, n.settings.LocalHistory) // which doesn't move the deadline
		x, err := n.replica.Offloader().Inventory(ctx, true)
		if !errors.As(purge(), new(*offload.PinnedError)) || err != nil || len(x.Pins) != 1 ||
			c.left(store, keys) != len(keys) || !strings.Contains(c.objectProblems(), "backup-1") {
			t.Fatalf("%d of %d objects are left: %v, %v, %s", c.left(store, keys), len(keys), x, err, c.objectProblems())
		}
		if strings.Contains(c.objectProblems(), "a backup") {
			t.Errorf("all tenants can see the place of the backup: %s", c.objectProblems())
		}
		c.until("the erasure has deleted the objects", func() bool { return purge() == nil })
		if c.left(store, keys) == len(keys) || c.objectProblems() != "[]" {
			t.Errorf("%d of %d objects are left; problems: %s", c.left(store, keys), len(keys), c.objectProblems())
		}
	})
}
