package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/node/recovery/subscription"
	"chorale/node/replica/offload"
	"chorale/raftfsm"
	"chorale/segments"
	"chorale/segments/objects"
	"chorale/segments/objects/faulty"
	"chorale/segments/objects/fence"
)

func newBucket() *faulty.Store {
	return &faulty.Store{Store: objects.Dir{FS: disk.NewMem(1), URL: "file:///bucket"}}
}

// tiering merges each two segments once, and keeps no settled file on the disk.
func tiering(s *Settings) {
	compacting(s)
	s.TipBytes = 8 << 10
	s.CompactRate = 64 << 20
	s.Compaction.RangeBytes = 1600
	s.LocalHistory = offload.LocalHistory{Bytes: 1}
	s.DeleteObjectsAfter = time.Minute
	s.ListObjectsEvery = 20 * time.Second
}

// restartWith restarts a node with another object store and policy.
func (n *testNode) restartWith(store objects.Store, local offload.LocalHistory) {
	n.c.t.Helper()
	if err := n.stop(); err != nil {
		n.c.t.Fatal(err)
	}
	n.objects, n.settings.LocalHistory = store, local
	n.start()
	n.c.until("the node is ready", func() bool { return n.replica.Readiness().Ready() })
}

// useStore restarts one node after the other with a store, and publishes in between.
func (c *cluster) useStore(store objects.Store) {
	for _, n := range c.nodes {
		c.traffic(c.leader(), 3)
		n.restartWith(store, n.settings.LocalHistory)
	}
}

// evicted waits until all settled files are in the store, and the nodes have only the other files.
func (c *cluster) evicted(nodes ...*testNode) {
	c.t.Helper()
	for _, n := range nodes {
		c.until(string(n.id)+" has evicted its old files", func() bool {
			m := n.replica.history.Manifest()
			job, _ := n.replica.fsm.Job()
			stored := len(m.Bucket.Objects)
			return job.Index == 0 && stored > 0 && stored == len(n.replica.planner.Settled(m)) &&
				len(n.folder()) == len(m.Files)-stored
		})
	}
}

func keysOf(t *testing.T, s *faulty.Store) []string {
	sizes, err := objects.Sizes(context.Background(), s.Store, ".")
	if err != nil {
		t.Fatal(err)
	}
	maps.DeleteFunc(sizes, func(key string, _ int64) bool { return strings.HasPrefix(key, fence.Dir) })
	return slices.Sorted(maps.Keys(sizes))
}

// tryRead is like read, but returns the messages before an error together with the error.
func (n *testNode) tryRead() (seqs uint64, err error) {
	s, err := n.replica.Stream().Subscribe(context.Background(),
		subscription.Request{Filters: []string{"**"}, UntilTip: true})
	if err != nil {
		return 0, err
	}
	defer s.Close()
	for err == nil {
		_, _, err = s.Next(context.Background(), nil, 4<<10)
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return s.Position(), err
}

// TestToTheStoreAndBack gives a running cluster a store, and then takes it away again.
func TestToTheStoreAndBack(t *testing.T) {
	inBubble(t, 3, tiering, func(c *cluster) {
		store := newBucket()
		c.traffic(c.leader(), 4)
		before := c.sameEverywhere()
		c.useStore(store)
		c.evicted(c.nodes...)
		if got := c.sameEverywhere(); !slices.Equal(got[:len(before)], before) {
			t.Error("the messages have changed")
		}
		if got, want := len(keysOf(t, store)), len(c.leader().replica.history.Manifest().Bucket.Objects); got != want {
			t.Errorf("%d objects for %d files", got, want)
		}
		c.nodes[0].restartWith(nil, offload.LocalHistory{}) // copies the files through the other nodes
		for _, n := range c.nodes[1:] {
			n.restartWith(store, offload.LocalHistory{})
			c.traffic(c.leader(), 1)
		}
		c.settled()
		store.Set(faulty.Unreachable)
		c.useStore(nil)
		c.settled()
		c.sameEverywhere()
	})
}

// TestJobWaitsForTheStore checks that a job continues soon after its input is readable again, although
// nothing else changes.
func TestJobWaitsForTheStore(t *testing.T) {
	for _, fault := range []faulty.Fault{faulty.Unreachable, faulty.Damaged, faulty.Empty} {
		t.Run(string(fault), func(t *testing.T) {
			inBubble(t, 1, tiering, func(c *cluster) {
				store, n := newBucket(), c.nodes[0]
				c.traffic(n, 4)
				c.useStore(store)
				c.evicted(n)
				n.restartWith(store, n.settings.LocalHistory) // empties the caches
				pass(time.Second)
				store.Set(fault)
				var job segments.Job
				for _, f := range n.replica.history.Manifest().Ranges()[0].Files {
					job.Inputs = append(job.Inputs, f.Hash)
				}
				if result, err := n.replica.raft.Commit(context.Background(), raftfsm.Encode(job)); err != nil ||
					result.Err != nil {
					t.Fatal(err, result.Err)
				}
				pass(5 * time.Second)
				waiting, _ := n.replica.fsm.Job()
				store.Set(faulty.None)
				pass(repairWait / 2)
				got := n.replica.builds.Result(waiting.Index)
				if waiting.Index == 0 || got.Job < waiting.Index || got.Failed != nil {
					t.Errorf("job %d was waiting; the last result is %+v", waiting.Index, got)
				}
			})
		})
	}
}

// TestFinishedJobStopsWaitingForTheStore has one node that can't reach the store, while the others complete a job.
func TestFinishedJobStopsWaitingForTheStore(t *testing.T) {
	inBubble(t, 3, tiering, func(c *cluster) {
		store := newBucket()
		c.traffic(c.leader(), 4)
		c.useStore(store)
		c.evicted(c.nodes...)

		cutOff := c.nodes[(slices.Index(c.nodes, c.leader())+1)%len(c.nodes)]
		unreachable := &faulty.Store{Store: store.Store}
		cutOff.restartWith(unreachable, cutOff.settings.LocalHistory)
		pass(time.Minute) // a job waits only for a store that has answered before
		unreachable.Set(faulty.Unreachable)

		leader := c.leader().replica
		store.Set(faulty.Slow)                              // so the job is still active when the last node begins it
		job := segments.Job{Cuts: []string{"part0/topic3"}} // so the outputs differ from the inputs
		for _, f := range leader.history.Manifest().Ranges()[0].Files {
			job.Inputs = append(job.Inputs, f.Hash)
		}
		if result, err := leader.raft.Commit(context.Background(), raftfsm.Encode(job)); err != nil || result.Err != nil {
			t.Fatal(err, result.Err)
		}
		pass(time.Minute)

		output := cutOff.replica.history.Manifest().Files[0]
		if slices.Contains(job.Inputs, output.Hash) {
			t.Fatal("the other nodes haven't completed the job")
		}
		if cutOff.replica.builds.IsBuilding(output) {
			t.Error("the node is still waiting for the store")
		}
	})
}

// TestStoreFaults checks for each fault that no node deletes a file that the store can't supply, that nothing wrong is
// served, and that the cluster catches up afterwards.
func TestStoreFaults(t *testing.T) {
	readable := []faulty.Fault{
		faulty.Slow, faulty.Throttling, faulty.Flaky, faulty.Full, faulty.Forgetful, faulty.Garbling,
	}
	for _, fault := range faulty.Faults {
		t.Run(string(fault), func(t *testing.T) {
			inBubble(t, 1, tiering, func(c *cluster) {
				store, n := newBucket(), c.nodes[0]
				c.traffic(n, 4)
				c.useStore(store)
				c.evicted(n)
				want := c.sameEverywhere()
				store.Set(fault)
				n.restartWith(store, n.settings.LocalHistory) // empties the caches
				pass(time.Second)
				stored := n.replica.Status().History.ColdBytes
				c.traffic(c.leader(), 6)
				pass(30 * time.Second)
				uploadsSucceed := []faulty.Fault{faulty.Slow, faulty.Throttling, faulty.Flaky, faulty.Garbling}
				if s := n.replica.Status(); !slices.Contains(uploadsSucceed, fault) {
					if s.History.ColdBytes != stored || !strings.Contains(fmt.Sprint(s.Objects.Problems), "since 2000-01-01T") ||
						s.Backlog > 0 {
						t.Errorf("%d bytes are cold, before %d; backlog %d; problems: %q",
							s.History.ColdBytes, stored, s.Backlog, s.Objects.Problems)
					}
				}
				if len(n.read(uint64(len(want)), "**")) != 120 {
					t.Error("new messages are missing")
				}
				_, err := n.tryRead()
				switch text := fmt.Sprint(err); {
				case slices.Contains(readable, fault) && err != nil:
					t.Error(err)
				case slices.Contains(readable, fault):
				case !errors.Is(err, segments.ErrNotHere) || !strings.Contains(text, "are in the object store") ||
					!strings.Contains(text, "since 2000-01-01T"):
					t.Errorf("got %v", err)
				}
				store.Set(faulty.None)
				pass(3 * time.Minute)
				c.evicted(n)
				if got := c.sameEverywhere(); !slices.Equal(got[:len(want)], want) {
					t.Error("the messages have changed")
				}
				if problems := n.replica.Status().Objects.Problems; len(problems) > 0 {
					t.Error(problems)
				}
			})
		})
	}
}

// TestObjectsChangeAfterUpload loses and damages objects while the nodes still have the files.
func TestObjectsChangeAfterUpload(t *testing.T) {
	inBubble(t, 1, func(s *Settings) {
		tiering(s)
		s.LocalHistory = offload.LocalHistory{Age: time.Hour}
	}, func(c *cluster) {
		store, n := newBucket(), c.nodes[0]
		c.traffic(n, 3)
		c.useStore(store)
		pass(time.Minute)
		want, keys := c.sameEverywhere(), keysOf(t, store)
		sizes, _ := objects.Sizes(context.Background(), store, ".")
		if err := errors.Join(store.Delete(context.Background(), keys[0]),
			store.Put(context.Background(), keys[1], bytes.NewReader(make([]byte, sizes[keys[1]])),
				sizes[keys[1]])); err != nil {
			t.Fatal(err)
		}
		pass(time.Minute)
		if got := keysOf(t, store); !slices.Equal(got, keys) || n.replica.Status().History.ColdBytes > 0 {
			t.Errorf("the store has %q, want %q; %d bytes are cold", got, keys, n.replica.Status().History.ColdBytes)
		}
		pass(time.Hour)
		c.evicted(n)
		n.restartWith(store, offload.LocalHistory{}) // copies the files back from the store
		c.settled()
		if !slices.Equal(c.sameEverywhere(), want) {
			t.Error("the messages have changed")
		}
	})
}

// TestWrongBucket gives one node a store in which it can neither find nor put the objects. The node
// must keep its files.
func TestWrongBucket(t *testing.T) {
	inBubble(t, 3, tiering, func(c *cluster) {
		store, wrong := newBucket(), newBucket()
		wrong.Set(faulty.Full)
		c.useStore(store)
		odd := c.follower()
		odd.restartWith(wrong, odd.settings.LocalHistory)
		c.traffic(c.leader(), 6)
		c.evicted(c.leader())
		pass(time.Minute)
		m, here := odd.replica.history.Manifest(), odd.folder()
		keeps := slices.ContainsFunc(m.Files, func(f segments.FileMeta) bool {
			_, stored := m.Bucket.Objects[f.Hash]
			return stored && slices.Contains(here, f.Name())
		})
		if problems := odd.replica.Status().Objects.Problems; !keeps || len(problems) == 0 {
			t.Errorf("keeps files that the others have evicted: %v; files: %q; problems: %q", keeps, here, problems)
		}
	})
}

// TestObjectsAreDeletedLate checks that retention deletes objects only after the delay, even if the leader changes. It
// also rewrites cold ranges, and checks that only orphans of this cluster are cleaned up.
func TestObjectsAreDeletedLate(t *testing.T) {
	inBubble(t, 3, tiering, func(c *cluster) {
		store := newBucket()
		c.useStore(store)
		c.evicted(c.nodes...)
		before := keysOf(t, store)
		own, name, _ := strings.Cut(before[0], "/")
		name = name[:strings.LastIndex(name, ".")]
		orphan := own + "/1-2-ff.seg.0"
		others := []string{strings.Repeat("f", 32) + "/" + name + ".0", own + "/" + name + ".999999", own + "/notes"}
		for _, key := range append(others, orphan) {
			if err := store.Put(context.Background(), key, strings.NewReader("x"), 1); err != nil {
				t.Fatal(err)
			}
		}
		c.rule(retention.Rule{Filter: "part0/**", Age: int64(time.Second)},
			retention.Rule{Filter: "part1/topic1", Age: int64(time.Second)})
		c.until("objects are retired", func() bool { return c.leader().replica.Status().Objects.RetiredBytes > 0 })
		old := c.leader()
		old.restartWith(store, old.settings.LocalHistory)
		x, err := c.follower().replica.Offloader().Inventory(context.Background(), true)
		if err != nil || len(x.Lost) > 0 || x.Orphans[orphan] != 1 || len(x.Foreign) != 1 {
			t.Errorf("got %+v, %v", x, err)
		}
		pass(45 * time.Second)
		for _, key := range slices.Concat(before, others) {
			if keys := keysOf(t, store); !slices.Contains(keys, key) || slices.Contains(keys, orphan) {
				t.Fatalf("the store has %q, want %s and not %s", keys, key, orphan)
			}
		}
		want := len(c.leader().read(0, "part1/topic3"))
		pass(5 * time.Minute)
		if _, err := c.leader().replica.Offloader().Inventory(context.Background(), true); err != nil {
			t.Fatal(err)
		}
		for _, o := range c.leader().replica.history.Manifest().Bucket.Objects {
			others = append(others, o.Key)
		}
		slices.Sort(others)
		if !slices.Equal(keysOf(t, store), others) {
			t.Errorf("the store has %q, want %q", keysOf(t, store), others)
		}
		if got := len(c.follower().read(0, "part1/topic3")); got != want || want != 18 {
			t.Errorf("%d messages are left of %d", got, want)
		}
	})
}

// slowListing is a store whose pages have one object each, and take a second.
type slowListing struct{ objects.Store }

func (s slowListing) List(ctx context.Context, dir, token string) (objects.Page, error) {
	all, err := s.Store.List(ctx, dir, "")
	if err != nil || len(all.Sizes) == 0 || strings.HasPrefix(dir, fence.Dir) {
		return all, err
	}

	pass(time.Second)
	keys := append(slices.Sorted(maps.Keys(all.Sizes)), "")
	i, _ := slices.BinarySearch(keys[:len(all.Sizes)], token)
	return objects.Page{Sizes: map[string]int64{keys[i]: all.Sizes[keys[i]]}, Next: keys[i+1]}, nil
}

// TestInventoryReportsProgress also checks that the store is listed only once.
func TestInventoryReportsProgress(t *testing.T) {
	inBubble(t, 1, tiering, func(c *cluster) {
		store, n := newBucket(), c.nodes[0]
		c.useStore(slowListing{store})
		c.evicted(n)
		count := len(must.Get(objects.Sizes(c.t.Context(), store, ".")))
		listed := func() uint64 { return n.replica.Status().ObjectStore().ListedObjects }

		begin := time.Now()
		time.AfterFunc(2500*time.Millisecond, func() {
			if got := listed(); got != 2 {
				c.t.Errorf("%d objects are listed after 2.5 s", got)
			}
		})
		must.Get(n.replica.Offloader().Inventory(c.t.Context(), false))

		must.Equal(c.t, time.Since(begin), time.Duration(count)*time.Second)
		must.Equal(c.t, listed(), 0)
	})
}

// TestLatestFromTheStore reads values that are spread over cold and local ranges. While the store hangs, the read must
// fail instead of leaving out values.
func TestLatestFromTheStore(t *testing.T) {
	inBubble(t, 1, tiering, func(c *cluster) {
		store, n := newBucket(), c.nodes[0]
		for i := range 8 {
			n.mustPublish(fmt.Sprintf("rare/%d", i), "old", "value")
			c.traffic(n, 1)
		}
		latest := func() (records []byte, err error) {
			s, err := n.replica.Stream().Subscribe(context.Background(),
				subscription.Request{Filters: []string{"**"}, FromLatest: true, UntilTip: true})
			if err != nil {
				return nil, err
			}
			defer s.Close()
			for err == nil {
				var more []byte
				more, _, err = s.Next(context.Background(), nil, 4<<10)
				records = append(records, more...)
			}
			return records, err
		}
		want, _ := latest()
		n.restartWith(store, n.settings.LocalHistory)
		c.evicted(n)
		store.Set(faulty.Hanging)
		n.restartWith(store, n.settings.LocalHistory) // empties the caches
		if got, err := latest(); !errors.Is(err, segments.ErrNotHere) || !bytes.HasPrefix(want, got) {
			t.Errorf("got %d bytes and %v", len(got), err)
		}
		store.Set(faulty.None)
		pass(time.Minute)
		got, err := latest()
		if !errors.Is(err, io.EOF) || !bytes.Equal(got, want) || bytes.Count(got, []byte("value")) != 8 {
			t.Errorf("got %q, %v, want %q", got, err, want)
		}
	})
}
