package offload

import (
	"context"
	"fmt"
	"io"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/segments"
	"chorale/segments/format"
	"chorale/segments/manifest"
	"chorale/segments/objects"
	"chorale/segments/objects/cold"
	"chorale/segments/objects/faulty"
)

// slowStore takes a while for each read, and records its key.
type slowStore struct {
	faulty.Store
	mu   sync.Mutex
	keys []string
}

const latency = 30 * time.Millisecond

func (s *slowStore) Get(ctx context.Context, key string, off, n int64) (io.ReadCloser, error) {
	s.mu.Lock()
	s.keys = append(s.keys, key)
	s.mu.Unlock()
	time.Sleep(latency)
	return s.Store.Get(ctx, key, off, n)
}

// take returns the keys of the reads since its last call.
func (s *slowStore) take() (keys []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	keys, s.keys = s.keys, nil
	return keys
}

// tiered is a node that keeps no history on its disk. Its five files have objects, but the manifest has none yet.
type tiered struct {
	*fixture
	*Offloader
	store   *slowStore
	cache   *disk.Mem
	uploads []manifest.Upload
}

// inTiered runs f in virtual time, with a node whose cache has the given size.
func inTiered(t *testing.T, cacheBytes int64, f func(*testing.T, *tiered)) {
	synctest.Test(t, func(t *testing.T) {
		n := &tiered{store: new(slowStore), cache: disk.NewMem(3)}
		n.store.Store.Store = objects.Dir{FS: disk.NewMem(2)}
		client := must.Get(cold.New(n.store, n.cache, cacheBytes, 1<<20))
		t.Cleanup(func() {
			client.Close()
			time.Sleep(time.Minute) // for requests in flight
		})

		n.fixture = newFixture(t, client)
		n.Offloader = n.offloader(client)
		begun := make(chan struct{})
		close(begun)
		n.o.CaughtUp, n.o.MayDeleteFiles = begun, begun
		n.o.Local.Bytes = 1

		for _, file := range n.files {
			source, _, err := n.log.OpenFile(file.Hash)
			n.must(err)
			o := must.Get(client.Upload(t.Context(), manifest.Bucket{}.Key(cluster, file), file, source))
			n.must(source.Close())
			n.uploads = append(n.uploads, manifest.NewUpload(file, o))
		}
		n.store.take()
		f(t, n)
	})
}

// run starts a task, which ends with the test.
func (n *tiered) run(task func(context.Context) error) {
	var running sync.WaitGroup
	running.Go(func() { _ = task(n.t.Context()) })
	n.t.Cleanup(running.Wait)
}

// makeCold evicts the oldest files, whose uploads are given, without CacheIndexes. The node then is like one that has
// just started.
func (n *tiered) makeCold(uploads []manifest.Upload) {
	n.must(n.log.InstallObjectEdit(segments.ObjectEdit{Add: uploads}))
	n.UpdateLocalFrom()
	for i, u := range uploads {
		n.log.Evict(n.files[i], u.Key)
	}
	n.build()
}

// read reads a topic that has two messages in each file, and returns the number of requests for that.
func (n *tiered) read() (requests int) {
	n.store.take()
	n.log.ClearCache()
	r := n.log.NewReader(topic.NewSelection(n.topics, must.Get(topic.ParseFilters("a/b/t1"))), 0)
	defer r.Close()

	messages := 0
	for p := (message.Progress{}); p.Scanned < n.log.End(); {
		n.must(r.Wait(n.t.Context()))
		records, progress, err := r.Read(nil, 1<<20)
		n.must(err)
		for range message.Records(records) {
			messages++
		}
		p = progress
	}
	must.Equal(n.t, messages, 2*len(n.files))
	return len(n.store.take())
}

// indexed returns the positions in n.files of the files that have an index file.
func (n *tiered) indexed() (positions []int) {
	for i, f := range n.files {
		if _, err := n.cache.ReadFile(indexFile(f)); err == nil {
			positions = append(positions, i)
		}
	}
	return positions
}

func indexFile(f segments.FileMeta) string {
	return fmt.Sprintf("%s/%x.index", cold.CacheDir, f.Hash[:])
}

// indexBytes returns the size of the indexes of file i.
func (n *tiered) indexBytes(i int) int64 {
	f := n.files[i]
	return f.Bytes - must.Get(n.uploads[i].Open(f)).Footer.Blocks - format.HeaderBytes - format.FooterBytes
}

func TestEvictionKeepsTheIndexes(t *testing.T) {
	inTiered(t, 1<<20, func(t *testing.T, n *tiered) {
		n.must(n.o.Client.Verify(t.Context(), n.uploads[0].Key, n.files[0]))
		toVerify := len(n.store.take())

		n.run(n.Evict)
		n.run(n.CacheIndexes)
		n.must(n.log.InstallObjectEdit(segments.ObjectEdit{Add: n.uploads}))
		time.Sleep(time.Minute)
		must.Equal(t, n.log.Stats().ColdBytes, n.log.Stats().Bytes)
		must.Equal(t, len(n.store.take()), toVerify*len(n.files)) // and none for the indexes
		must.Equal(t, n.read(), len(n.files))
	})
}

func TestNewNodeFetchesTheNewestIndexesFirst(t *testing.T) {
	inTiered(t, 1<<20, func(t *testing.T, n *tiered) {
		n.makeCold(n.uploads)
		atStart := n.Status().UncachedIndexes
		n.run(n.CacheIndexes)
		synctest.Wait()
		if atStart == 0 || n.Status().UncachedIndexes != atStart {
			t.Error("the node reports no uncached indexes before it has fetched them")
		}

		time.Sleep(time.Minute)
		var want []string
		for _, u := range slices.Backward(n.uploads) {
			want = append(want, u.Key)
		}
		must.Equal(t, n.store.take(), want)
		must.Equal(t, n.Status().UncachedIndexes, 0)
		must.Equal(t, n.read(), len(n.files))
	})
}

func TestIndexesWaitUntilTheNodeIsReady(t *testing.T) {
	inTiered(t, 1<<20, func(t *testing.T, n *tiered) {
		n.makeCold(n.uploads[:4])
		newest := n.uploads[4]
		n.must(n.disk.Remove("segments/" + n.files[4].Name()))
		if _, _, err := n.log.OpenFile(newest.Hash); err == nil || n.log.Readable() {
			t.Fatal("the node doesn't miss its newest file")
		}

		n.run(n.CacheIndexes)
		time.Sleep(time.Minute)
		must.Equal(t, n.store.take(), nil)

		newest.Key = n.log.Manifest().Bucket.Key(cluster, n.files[4])
		n.must(n.log.InstallObjectEdit(segments.ObjectEdit{Version: 1, Add: []manifest.Upload{newest}}))
		time.Sleep(time.Second)
		must.Equal(t, n.indexed(), []int{0, 1, 2, 3})
	})
}

func TestIndexesOfFilesThatAreNotCopiedYet(t *testing.T) {
	inTiered(t, 1<<20, func(t *testing.T, n *tiered) {
		// All files are within the local history, but the node lacks one.
		n.must(n.log.InstallObjectEdit(segments.ObjectEdit{Add: n.uploads}))
		n.log.Evict(n.files[3], n.uploads[3].Key)
		n.build()

		n.run(n.CacheIndexes)
		time.Sleep(time.Second)
		must.Equal(t, n.indexed(), []int{3})
	})
}

// TestSmallCacheKeepsTheNewestIndexes reads far more than the cache holds.
func TestSmallCacheKeepsTheNewestIndexes(t *testing.T) {
	var cacheBytes int64
	inTiered(t, 1<<20, func(_ *testing.T, n *tiered) {
		cacheBytes = 2 * (n.indexBytes(3) + n.indexBytes(4))
	})

	inTiered(t, cacheBytes, func(t *testing.T, n *tiered) {
		n.makeCold(n.uploads)
		n.read() // the slabs have all the space at first
		n.run(n.CacheIndexes)
		for range 3 {
			time.Sleep(time.Minute)
			var onDisk int64
			for _, e := range must.Get(n.cache.List(cold.CacheDir)) {
				onDisk += e.Size()
			}
			if onDisk > cacheBytes || onDisk != n.Status().CacheBytes {
				t.Errorf("a cache of %d bytes has %d, and reports %d", cacheBytes, onDisk, n.Status().CacheBytes)
			}

			n.read()
			must.Equal(t, n.indexed(), []int{3, 4})
			time.Sleep(time.Minute)
			must.Equal(t, n.store.take(), nil)
		}
	})
}

// TestIndexesAreNotFetchedInALoop lets the store or the disk fail for an hour.
func TestIndexesAreNotFetchedInALoop(t *testing.T) {
	for name, fail := range map[string]func(*tiered){
		"damaged objects": func(n *tiered) { n.store.Set(faulty.Damaged) },
		"full disk":       func(n *tiered) { n.must(n.cache.Fault("on write *.index fail ENOSPC")) },
	} {
		t.Run(name, func(t *testing.T) {
			inTiered(t, 1<<20, func(t *testing.T, n *tiered) {
				n.makeCold(n.uploads)
				fail(n)
				n.run(n.CacheIndexes)
				time.Sleep(time.Hour)
				if requests := len(n.store.take()); requests > 10*len(n.files) || n.indexed() != nil {
					t.Errorf("after %d requests, the files %v have index files", requests, n.indexed())
				}

				n.store.Set(faulty.None)
				n.cache.ClearFaults()
				time.Sleep(maxIndexPause)
				must.Equal(t, n.read(), len(n.files))
			})
		})
	}
}

// TestIdleNodeDoesntChooseIndexesAgain matters because a choice decodes the footer of every cold file, and the task
// wakes up at each change of the history.
func TestIdleNodeDoesntChooseIndexesAgain(t *testing.T) {
	inTiered(t, 1<<20, func(t *testing.T, n *tiered) {
		staysIdle := func() {
			time.Sleep(time.Minute) // for the work that is left
			choices := n.indexChoices.Load()
			time.Sleep(time.Hour)
			must.Equal(t, n.indexChoices.Load(), choices)
		}

		n.makeCold(n.uploads[:4])
		n.run(n.CacheIndexes)
		staysIdle()
		must.Equal(t, n.indexed(), []int{0, 1, 2, 3})

		// A further cold file ends the idleness.
		newest := n.uploads[4]
		newest.Key = n.log.Manifest().Bucket.Key(cluster, n.files[4])
		n.must(n.log.InstallObjectEdit(segments.ObjectEdit{Version: 1, Add: []manifest.Upload{newest}}))
		n.UpdateLocalFrom()
		staysIdle()
		must.Equal(t, n.indexed(), []int{0, 1, 2, 3, 4})
	})
}

func TestIndexesArriveSoonAfterAnOutage(t *testing.T) {
	inTiered(t, 1<<20, func(t *testing.T, n *tiered) {
		n.makeCold(n.uploads)
		n.store.Set(faulty.Unreachable)
		n.run(n.CacheIndexes)
		time.Sleep(6 * time.Minute)
		n.store.Set(faulty.None)
		time.Sleep(2 * ageEvery)
		must.Equal(t, n.read(), len(n.files))
	})
}

func TestDamagedIndexFileIsReplaced(t *testing.T) {
	inTiered(t, 1<<20, func(t *testing.T, n *tiered) {
		n.makeCold(n.uploads)
		n.run(n.CacheIndexes)
		time.Sleep(time.Second)

		name := indexFile(n.files[2])
		intact := must.Get(n.cache.ReadFile(name))
		n.must(n.cache.FlipBit(name, 8*int64(len(intact))-1))
		n.read()
		time.Sleep(time.Minute)
		must.Equal(t, must.Get(n.cache.ReadFile(name)), intact)
	})
}

func TestIndexFilesOutlastALackOfFileDescriptors(t *testing.T) {
	inTiered(t, 1<<20, func(t *testing.T, n *tiered) {
		n.makeCold(n.uploads)
		n.run(n.CacheIndexes)
		time.Sleep(time.Second)

		n.must(n.cache.Fault("on open *.index fail EMFILE"))
		n.read()
		n.cache.ClearFaults()
		must.Equal(t, n.indexed(), []int{0, 1, 2, 3, 4})
	})
}

// TestErasureReachesTheIndexes replaces one file whose indexes are cached, and one whose indexes are being fetched.
func TestErasureReachesTheIndexes(t *testing.T) {
	inTiered(t, 1<<20, func(t *testing.T, n *tiered) {
		n.makeCold(n.uploads)
		replaced := n.files[2:4]
		edit := segments.Edit{Job: 1, Remove: []segments.Hash{replaced[0].Hash, replaced[1].Hash}}
		edit.Add = must.Get(n.log.Merge(segments.MergeOptions{
			Inputs: replaced, TrimPoint: func(uint32, string) uint64 { return 0 }, Pace: func(int64) error { return nil },
		}))

		n.run(n.CacheIndexes)
		time.Sleep(2*latency + latency/2)
		must.Equal(t, n.indexed(), []int{3, 4})
		n.install(edit)
		n.must(n.PurgeCache())
		must.Equal(t, n.indexed(), []int{4})
		if unsynced := n.cache.Unsynced(); slices.Contains(unsynced, cold.CacheDir+"/") {
			t.Errorf("the deletion isn't durable: %v", unsynced)
		}

		time.Sleep(latency) // the late answer has arrived, and the task is busy with the next file
		must.Equal(t, n.indexed(), []int{4})
		time.Sleep(time.Minute)
		must.Equal(t, n.indexed(), []int{0, 1, 4})
	})
}
