package segments

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/segments/manifest"
	"chorale/segments/objects"
	"chorale/segments/objects/cold"
	"chorale/segments/objects/faulty"
	"chorale/segments/scan"
)

// distantStore takes 20 ms for each read, and counts the reads that overlap an earlier one.
type distantStore struct {
	faulty.Store
	mu       sync.Mutex
	requests int
	bytes    int64
	read     map[string][][2]int64
	repeated int
}

const distance = 20 * time.Millisecond

func (s *distantStore) Get(ctx context.Context, key string, off, n int64) (io.ReadCloser, error) {
	s.mu.Lock()
	if slices.ContainsFunc(s.read[key], func(r [2]int64) bool { return r[0] < off+n && off < r[1] }) {
		s.repeated++
	}
	s.read[key] = append(s.read[key], [2]int64{off, off + n})
	s.requests, s.bytes = s.requests+1, s.bytes+n
	s.mu.Unlock()
	time.Sleep(distance)
	return s.Store.Get(ctx, key, off, n)
}

func (s *distantStore) reset() {
	s.requests = 0
	s.bytes = 0
	s.repeated = 0
	s.read = map[string][][2]int64{}
}

type coldStream struct {
	*stream
	store  *distantStore
	disk   *disk.Mem
	client *cold.Client
}

// inCold runs f with a history of some ranges that are only in the object store. Each has 4 topics.
func inCold(t *testing.T, ranges int, cacheBytes int64, f func(*testing.T, coldStream)) {
	synctest.Test(t, func(t *testing.T) {
		s := coldStream{
			disk: disk.NewMem(1), store: &distantStore{Store: faulty.Store{Store: objects.Dir{FS: disk.NewMem(2)}}},
		}
		s.store.reset()
		client, err := cold.New(s.store, s.disk, cacheBytes, 1<<30)
		must.OK(t, err)
		defer time.Sleep(time.Minute) // for requests in flight
		defer client.Close()
		s.stream = newStream(t, s.disk)
		s.log.o.Cold, s.client = client, client
		s.log.scanner.Go = func(f func()) { go f() }
		for range ranges {
			for i := range 4 {
				s.publish(fmt.Sprintf("t%d/x", i), 9000)
			}
			s.log.Publish()
			must.OK(t, s.log.Cut())
			_, err := s.log.BuildOne()
			must.OK(t, err)
			m := s.log.Proposals()[0]
			must.OK(t, errors.Join(s.log.Install(Edit{Add: []FileMeta{m}})))
			s.evict(t, m)
		}
		s.store.reset()
		f(t, s)
	})
}

func (s coldStream) evict(t *testing.T, m FileMeta) {
	source, _, err := s.log.OpenFile(m.Hash)
	must.OK(t, err)
	store := s.log.Manifest().Bucket
	o, err := s.client.Upload(t.Context(), store.Key(strings.Repeat("c", 32), m), m, source)
	must.OK(t, errors.Join(err, source.Close()))
	s.log.RaiseLocalFrom(m.Last + 1)
	s.log.Evict(m, o.Key)
	if s.log.Files()[s.log.Manifest().Index(m)].Cold || s.log.Undurable() > 0 {
		t.Fatal("a file was evicted before the manifest had its object")
	}
	edit := ObjectEdit{Version: store.Version, Add: []manifest.Upload{manifest.NewUpload(m, o)}}
	must.OK(t, s.log.InstallObjectEdit(edit))

	mayDelete := make(chan struct{})
	s.log.o.MayDelete = mayDelete
	s.log.Evict(m, o.Key)
	close(mayDelete)
	s.log.Evict(m, o.Key+"0")
	if s.log.Files()[s.log.Manifest().Index(m)].Cold {
		t.Fatal("a file was evicted without permission, or for another object than the manifest's")
	}

	s.log.Evict(m, o.Key)
	_, err = s.log.BuildOne()
	left, _ := s.disk.List("data")
	if slices.ContainsFunc(left, func(e fs.FileInfo) bool { return e.Name() == m.Name() }) || err != nil {
		t.Fatalf("the file is still on the disk: %v", err)
	}
}

func (s coldStream) selection(filter string) *topic.Selection {
	f, err := topic.ParseFilters(filter)
	if err != nil {
		panic(err)
	}
	return topic.NewSelection(s.table, f)
}

// readTopic reads a topic, and returns an error unless it gets exactly the published messages.
func (s coldStream) readTopic(i int) error {
	r := s.log.NewReader(s.selection(fmt.Sprintf("t%d/**", i)), 0)
	defer r.Close()
	for p := (message.Progress{}); p.Scanned < s.log.End(); {
		_ = r.Wait(context.Background())
		records, progress, err := r.Read(nil, 64<<10)
		for got := range message.Records(records) {
			if !slices.Equal(got, s.all[i]) {
				return fmt.Errorf("message %d is wrong", i+1)
			}
			i += 4
		}
		if p = progress; err != nil {
			return err
		}
	}
	if i < len(s.all) {
		return fmt.Errorf("message %d is missing", i+1)
	}
	return nil
}

// forgetMemory empties the caches of indexes and decoded blocks.
func (s coldStream) forgetMemory() { s.log.scanner.Cache = scan.NewCache(DefaultCacheBytes) }

// TestColdReadersShareRequests also checks that requests overlap, and that Explain predicts them. Time is virtual.
func TestColdReadersShareRequests(t *testing.T) {
	const ranges = 150
	inCold(t, ranges, 1<<20, func(t *testing.T, s coldStream) {
		var readers sync.WaitGroup
		begin := time.Now()
		for range 8 {
			readers.Go(func() {
				if err := s.readTopic(1); err != nil {
					t.Error(err)
				}
			})
		}
		readers.Wait()
		if took := time.Since(begin); s.store.requests != 4*ranges || s.store.repeated > 0 || took > 24*distance {
			t.Errorf("%d requests, %d repeated, in %v", s.store.requests, s.store.repeated, took)
		}
		var requests, bytes uint64
		must.OK(t, s.log.Explain(s.selection("t2/**"), TrimPoints{}, 0, s.log.End(), func(p Plan) error {
			requests, bytes = requests+p.Requests, bytes+p.Fetched
			return nil
		}))
		s.store.reset()
		s.forgetMemory()
		must.OK(t, errors.Join(s.readTopic(1), s.readTopic(2)))
		if uint64(s.store.requests) != requests || uint64(s.store.bytes) != bytes || requests != ranges {
			t.Errorf("%d requests for %d bytes, but Explain said %d and %d", s.store.requests, s.store.bytes, requests, bytes)
		}
	})
}

// TestWrongBytesAreNotCached reads wrong bytes from the store, and then from the cache.
func TestWrongBytesAreNotCached(t *testing.T) {
	inCold(t, 3, 1<<20, func(t *testing.T, s coldStream) {
		for _, fault := range []faulty.Fault{faulty.Damaged, faulty.Empty} {
			s.store.Set(fault)
			if err := s.readTopic(0); !errors.Is(err, ErrNotHere) || errors.Is(err, ErrCorrupt) ||
				s.client.Stats().CacheBytes > 0 {
				t.Errorf("%s: got %v, and %d bytes are cached", fault, err, s.client.Stats().CacheBytes)
			}
		}
		s.store.Set(faulty.None)
		must.OK(t, s.readTopic(0))
		for bit := range s.client.Stats().CacheBytes {
			must.OK(t, s.disk.FlipBit("cache/1.slab", 8*bit))
		}
		s.forgetMemory()
		must.OK(t, s.readTopic(0))
		must.OK(t, s.disk.Fault("on write *.slab fail ENOSPC"))
		must.OK(t, s.readTopic(1))
		if problem := s.client.Stats().Problem; problem != "" {
			t.Error(problem)
		}
	})
}

// TestCacheKeepsWhatIsUsed reads one range again and again, while the others pass through a small cache.
func TestCacheKeepsWhatIsUsed(t *testing.T) {
	const ranges, limit = 120, 8 << 10
	inCold(t, ranges, limit, func(t *testing.T, s coldStream) {
		for i := range uint64(ranges) {
			for _, after := range []uint64{0, 4 * i} {
				s.forgetMemory()
				r := s.log.NewReader(s.selection("**"), after)
				r.StopAt(after + 4)
				for p := (message.Progress{}); p.Scanned < after+4; {
					var err error
					must.OK(t, r.Wait(t.Context()))
					_, p, err = r.Read(nil, 1<<20)
					must.OK(t, err)
				}
				r.Close()
			}
		}
		var onDisk int64
		slabs, _ := s.disk.List(cold.CacheDir)
		for _, e := range slabs {
			onDisk += e.Size()
		}
		if s.store.repeated > 0 || s.store.bytes < 2*limit || onDisk > limit {
			t.Errorf("%d bytes fetched, %d repeated, %d on the disk", s.store.bytes, s.store.repeated, onDisk)
		}
	})
}

// TestDamagedFileIsNotUploaded checks that a damaged copy can't replace a good object.
func TestDamagedFileIsNotUploaded(t *testing.T) {
	inCold(t, 1, 1<<20, func(t *testing.T, s coldStream) {
		m, client := s.log.Manifest().Files[0], s.client
		key := s.log.Manifest().Bucket.Objects[m.Hash].Key
		for _, size := range []int64{m.Bytes, m.Bytes - 1} {
			if _, err := client.Upload(t.Context(), key, m, strings.NewReader(strings.Repeat("x", int(size)))); !errors.Is(err,
				cold.ErrBadSource) {
				t.Errorf("got %v", err)
			}
		}
		must.OK(t, client.Verify(t.Context(), key, m))
	})
}

// oneTopic is the set of all messages of the first topic of a coldStream. It has one message in each file.
type oneTopic struct{ topic uint32 }

func (w oneTopic) Has(id uint32, _ uint64) bool { return id == w.topic }

func (w oneTopic) Within(id uint32, first, _ uint64) (uint64, bool) { return first, id == w.topic }

func (w oneTopic) Overlaps(_, _ uint64) bool { return true }

func (w oneTopic) Topics(_, _ uint64) *topic.Filters { return nil }

// TestSingleMessagesFromTheStore checks that a reader with Only reads ahead like any other. Time is virtual.
func TestSingleMessagesFromTheStore(t *testing.T) {
	const ranges = 150
	inCold(t, ranges, 1<<20, func(t *testing.T, s coldStream) {
		r := s.log.NewReader(s.selection("**"), 0)
		begin := time.Now()
		n := 0
		defer r.Close()
		r.Only(oneTopic{message.Record(s.all[0]).Topic()})
		for p := (message.Progress{}); p.Scanned < s.log.End(); {
			must.OK(t, r.Wait(t.Context()))
			records, progress, err := r.Read(nil, 64<<10)
			must.OK(t, err)
			for got := range message.Records(records) {
				if !slices.Equal(got, s.all[4*n]) {
					t.Fatalf("message %d is wrong", 4*n+1)
				}
				n++
			}
			p = progress
		}
		if took := time.Since(begin); n != ranges || took > 24*distance {
			t.Errorf("%d messages in %v", n, took)
		}
	})
}

// withPeer returns another node. Both nodes get the same two local segments.
func (s coldStream) withPeer(t *testing.T) *stream {
	other := newStream(t, disk.NewMem(3))
	for _, x := range []*stream{s.stream, other} {
		for range 2 {
			for i := range 4 {
				x.publish(fmt.Sprintf("t%d/x", i), 100)
			}
			x.log.Publish()
			must.OK(t, x.log.Cut())
			_, err := x.log.BuildOne()
			must.OK(t, errors.Join(err, errors.Join(x.log.Install(Edit{Add: x.log.Proposals()}))))
		}
	}
	return other
}

// TestLateBuildOutlivesAnEviction has two Files for one path. A builder has written the first, but is slow to add it.
// Meanwhile an edit finds the file on the disk, and the node evicts that second File.
func TestLateBuildOutlivesAnEviction(t *testing.T) {
	inCold(t, 0, 1<<20, func(t *testing.T, s coldStream) {
		s.withPeer(t)
		h := s.log
		found := h.view.Load().files[0]
		built := h.dir.New(found.File, found.Meta)
		found.Own()

		key := s.upload(t, s.stream, found.Meta)
		h.RaiseLocalFrom(found.Meta.Last + 1)
		h.Evict(found.Meta, key)

		h.mu.Lock()
		h.addFile(built)
		h.mu.Unlock()
		must.OK(t, h.deleteRemoved())

		if _, err := s.disk.ReadFile(built.Path); err != nil {
			t.Fatalf("the file is in use, but was deleted: %v", err)
		}
	})
}

// upload copies a file of the given node to the store, adds the object to the manifest of s, and
// returns the object's key.
func (s coldStream) upload(t *testing.T, from *stream, m FileMeta) string {
	source, _, err := from.log.OpenFile(m.Hash)
	must.OK(t, err)
	o, err := s.client.Upload(t.Context(), manifest.Bucket{}.Key(strings.Repeat("c", 32), m), m, source)
	must.OK(t, errors.Join(err, source.Close()))
	must.OK(t, s.log.InstallObjectEdit(ObjectEdit{Add: []manifest.Upload{manifest.NewUpload(m, o)}}))
	return o.Key
}

// TestSupersededRangeStaysWhole lets a node learn of a rewrite that changes one of two stores, but not build the
// result. The node must not evict the other store, because its readers still need the old range.
func TestSupersededRangeStaysWhole(t *testing.T) {
	inCold(t, 0, 1<<20, func(t *testing.T, s coldStream) {
		other := s.withPeer(t)
		merge := func(trim uint64, builders ...*stream) {
			m := s.log.Manifest()
			var stores []FileMeta
			for _, x := range builders {
				var err error
				stores, err = x.log.Merge(MergeOptions{
					Inputs: m.Files, Pace: func(int64) error { return nil },
					TrimPoint: func(_ uint32, name string) uint64 { return map[string]uint64{"t1/x": trim}[name] },
					Cuts:      []string{"t2/x"},
				})
				must.OK(t, err)
			}
			edit := m.Replace(1, []Hash{m.Files[0].Hash, m.Files[1].Hash}, stores)
			must.OK(t, errors.Join(errors.Join(other.log.Install(edit)), errors.Join(s.log.Install(edit))))
		}
		merge(0, s.stream, other)
		merge(4, other)
		files := s.log.Files()
		unchanged := files[slices.IndexFunc(files, func(f FileState) bool { return f.Here })].FileMeta
		key := s.upload(t, other, unchanged)
		s.log.RaiseLocalFrom(unchanged.Last + 1)
		if got := s.log.Evictable(); len(got) > 0 {
			t.Errorf("%v is evictable", got)
		}
		s.log.Evict(unchanged, key)
		_, err := s.log.BuildOne()
		if left, _ := s.disk.List("data"); len(left) != 2 || err != nil {
			t.Fatalf("%d files are left: %v", len(left), err)
		}
		must.OK(t, s.readTopic(0))
	})
}

// TestStoreDoesNotReplaceLocalHistory lets a node that keeps all files learn of a merge and of its upload, but not
// build the result. The node must keep and use the inputs, and must not count as complete.
func TestStoreDoesNotReplaceLocalHistory(t *testing.T) {
	inCold(t, 0, 1<<20, func(t *testing.T, s coldStream) {
		other := s.withPeer(t)
		inputs := s.log.Manifest().Files
		stores, err := other.log.Merge(MergeOptions{
			Inputs: inputs, TrimPoint: func(uint32, string) uint64 { return 0 }, Pace: func(int64) error { return nil },
		})
		must.OK(t, err)
		m := stores[0]
		edit := s.log.Manifest().Replace(1, []Hash{inputs[0].Hash, inputs[1].Hash}, stores)
		must.OK(t, errors.Join(errors.Join(other.log.Install(edit)), errors.Join(s.log.Install(edit))))
		s.upload(t, other, m)
		s.store.Set(faulty.Unreachable)
		onDisk := func() int {
			_, err := s.log.BuildOne()
			must.OK(t, errors.Join(err, s.log.DeleteUnneeded()))
			list, _ := s.disk.List("data")
			return len(list)
		}
		if files, undurable := onDisk(), s.log.Undurable(); files != 2 || undurable != 1 {
			t.Errorf("%d files are on the disk and %d are undurable, want 2 and 1", files, undurable)
		}
		if _, _, err := s.log.SeekTime(m.LastTime); err != nil {
			t.Error(err)
		}
		must.OK(t, s.readTopic(1))
		s.log.RaiseLocalFrom(m.Last + 1)
		if onDisk() > 0 || s.log.Undurable() > 0 {
			t.Error("the inputs stay although the range is cold")
		}
	})
}
