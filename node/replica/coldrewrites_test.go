package replica

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chorale/internal/access"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/internal/wait"
	"chorale/node/replica/offload"
	"chorale/raftfsm"
	"chorale/segments/objects"
	"chorale/segments/objects/faulty"
)

// coldCluster is a cluster whose history is in the object store, and is several times as large as smallDisk.
type coldCluster struct {
	*cluster
	bucket *faulty.Store
	links  map[*testNode]*link
	// small is the node whose disk has only smallDisk bytes for further files. The other disks are large.
	small *testNode
}

const smallDisk = 48 << 10

// link is one node's connection to the bucket. It can hold up the transfers of new objects, while the cold files stay
// readable, so that rewrites could go on.
type link struct {
	objects.Store
	oldKeys                    atomic.Pointer[[]string]
	uploadsHang, downloadsHang atomic.Bool
}

func (l *link) Put(ctx context.Context, key string, r io.ReadSeeker, size int64) error {
	if err := l.await(ctx, key, &l.uploadsHang); err != nil {
		return err
	}
	return l.Store.Put(ctx, key, r, size)
}

func (l *link) Get(ctx context.Context, key string, off, n int64) (io.ReadCloser, error) {
	if err := l.await(ctx, key, &l.downloadsHang); err != nil {
		return nil, err
	}
	return l.Store.Get(ctx, key, off, n)
}

// await blocks the transfer of a new data file for as long as hangs is set.
func (l *link) await(ctx context.Context, key string, hangs *atomic.Bool) error {
	if hangs.Load() && strings.Contains(key, ".seg") && !slices.Contains(*l.oldKeys.Load(), key) {
		wait.Until(ctx, time.Second, func() bool { return !hangs.Load() })
	}
	return ctx.Err()
}

func coldTiering(s *Settings) {
	tiering(s)
	s.SegmentBytes = 16 << 10
	s.Compaction.RangeBytes = 32 << 10
	s.Compaction.StoreBytes = 8 << 10
}

// newColdCluster publishes the history. Each store gets three kinds of topics: an address for an erasure, quotes of
// which retention keeps only the last, and trades that stay.
func newColdCluster(c *cluster) *coldCluster {
	cc := &coldCluster{cluster: c, bucket: newBucket(), links: map[*testNode]*link{}}
	for _, n := range c.nodes {
		cc.links[n] = &link{Store: cc.bucket}
		n.restartWith(cc.links[n], n.settings.LocalHistory)
	}

	leader := c.leader()
	for i := range 96 {
		account := fmt.Sprint("accounts/", i%3)
		leader.mustPublish(account+"/address", "x")
		leader.mustPublish(account+"/quotes", incompressible(4<<10))
		leader.mustPublish(fmt.Sprint(account, "/trades/", i), incompressible(2<<10))
	}
	c.evicted(c.nodes...)

	oldKeys := keysOf(c.t, cc.bucket)
	for _, l := range cc.links {
		l.oldKeys.Store(&oldKeys)
	}
	return cc
}

func incompressible(size int) string {
	b := make([]byte, size)
	rand.Read(b)
	return string(b)
}

// shrink gives a node the small disk.
func (c *coldCluster) shrink(n *testNode) {
	c.small = n
	n.size.Store(n.used() + smallDisk)
}

// keepsSpace lets time pass until done returns true, or for at most limit. The small disk must keep its reserve.
func (c *coldCluster) keepsSpace(limit time.Duration, done func() bool) {
	c.t.Helper()
	for begin := time.Now(); time.Since(begin) < limit && !done(); pass(100 * time.Millisecond) {
		if space := c.small.replica.space.Measure(); space.Low {
			c.t.Fatalf("the disk of %s is full: %v", c.small.id, space)
		}
	}
}

// coldRewrite is a reason to rewrite all cold files.
type coldRewrite struct {
	begin func(*coldCluster)
	// waitReason returns what an operator sees.
	waitReason func(*coldCluster) string
	isDone     func(*coldCluster) bool
}

var coldRewrites = map[string]coldRewrite{
	"erasure": {
		begin: func(c *coldCluster) {
			r := c.leader().replica
			erase := raftfsm.Delete{
				By: access.Root.Credential(), Filter: "accounts/*/address", AsOf: r.State().End(), Erase: true,
			}
			must.Get(r.AsLeader().Delete(c.t.Context(), erase))
			c.succeeds(r.AsLeader().BeginErasures(c.t.Context()))
		},
		waitReason: func(c *coldCluster) string {
			return must.Get(c.leader().replica.AsLeader().Erasures(c.t.Context())).Problem
		},
		isDone: func(c *coldCluster) bool {
			e, _ := c.leader().replica.State().Erasures()
			return e.Rewritten().Number > 0
		},
	},
	"retention": {
		begin:      func(c *coldCluster) { c.rule(retention.Rule{Filter: "accounts/**", KeepLast: 1}) },
		waitReason: func(c *coldCluster) string { return c.leader().replica.Status().MergeWaitReason },
		isDone: func(c *coldCluster) bool {
			const publishedBytes = 96 * 6 << 10
			return c.leader().replica.history.Stats().Bytes < publishedBytes*6/10
		},
	},
}

// TestColdRewritesKeepDiskSpace rewrites a cold history while the new files can't leave a disk. The rewrites must wait
// before the disk is full, say why, and finish when the files can leave again.
func TestColdRewritesKeepDiskSpace(t *testing.T) {
	hangUploads := func(c *coldCluster) {
		for _, l := range c.links {
			l.uploadsHang.Store(true)
		}
	}

	for _, test := range []struct {
		name  string
		nodes int
		// before runs before the rewrites begin, and meanwhile when they wait.
		before, meanwhile func(*coldCluster)
		wantReason        string
	}{
		{
			name: "the bucket refuses uploads", nodes: 1, wantReason: "uploaded",
			before: func(c *coldCluster) {
				c.shrink(c.leader())
				c.bucket.Set(faulty.Full)
			},
		},
		{
			name: "uploads hang and the leader changes", nodes: 3, wantReason: "uploaded",
			before: func(c *coldCluster) {
				c.shrink(c.follower())
				hangUploads(c)
			},
			meanwhile: func(c *coldCluster) {
				old := c.leader()
				old.restartWith(c.links[old], old.settings.LocalHistory)
			},
		},
		{
			name: "only the small follower evicts files", nodes: 3, wantReason: "uploaded",
			before: func(c *coldCluster) {
				c.shrink(c.follower())
				for _, n := range c.nodes {
					if n != c.small {
						n.restartWith(c.links[n], offload.LocalHistory{})
					}
				}
				hangUploads(c)
			},
		},
		{
			name: "a new leader hasn't heard from the small follower", nodes: 3, wantReason: "verified",
			before: func(c *coldCluster) {
				c.shrink(c.follower())
				c.links[c.small].downloadsHang.Store(true)
			},
			meanwhile: func(c *coldCluster) {
				old := c.leader()
				c.small.mute()
				old.restartWith(c.links[old], old.settings.LocalHistory)
				c.keepsSpace(20*time.Second, func() bool { return false })
				c.small.connect()
			},
		},
		{
			name: "a follower can't verify the objects", nodes: 3, wantReason: "verified",
			before: func(c *coldCluster) {
				c.shrink(c.follower())
				c.links[c.small].downloadsHang.Store(true)
			},
		},
	} {
		for cause, rewrite := range coldRewrites {
			t.Run(test.name+"/"+cause, func(t *testing.T) {
				inBubble(t, test.nodes, coldTiering, func(plain *cluster) {
					c := newColdCluster(plain)
					isDone := func() bool { return rewrite.isDone(c) }

					test.before(c)
					rewrite.begin(c)
					c.keepsSpace(30*time.Second, isDone)
					if test.meanwhile != nil {
						test.meanwhile(c)
						c.keepsSpace(15*time.Second, isDone)
					}
					if reason := rewrite.waitReason(c); !strings.Contains(reason, test.wantReason) {
						t.Errorf("the reason for the wait is %q", reason)
					}

					c.bucket.Set(faulty.None)
					for _, l := range c.links {
						l.uploadsHang.Store(false)
						l.downloadsHang.Store(false)
					}
					c.keepsSpace(5*time.Minute, isDone)
					if !isDone() {
						t.Errorf("the rewrites haven't finished: %q", rewrite.waitReason(c))
					}
				})
			})
		}
	}
}
