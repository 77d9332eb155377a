package repair

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/segments"
	"chorale/segments/files"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// peer is a node that has files, and how it misbehaves.
type peer struct {
	has    func(h segments.Hash) bool
	fails  func() bool           // asked before each write
	flips  func() bool           // whether a write has a wrong bit
	delay  time.Duration         // before each write
	stalls bool                  // it never answers
	asked  map[segments.Hash]int // number of requests
}

// fetchTest has some files, some nodes that have them, and a node that needs them.
type fetchTest struct {
	t     *testing.T
	fsys  *disk.Mem
	files []segments.FileMeta
	bytes map[segments.Hash][]byte
	order []raft.ServerID
	rate  int64
	retry time.Duration
	now   atomic.Pointer[fetcher] // replaced at each restart

	mu    sync.Mutex
	nodes map[raft.ServerID]*peer
	sent  map[segments.Hash]int64 // bytes that arrived
	bad   map[segments.Hash]int   // damaged copies that arrived
	busy  int                     // requests in progress
	most  int                     // highest busy
}

// writeBytes is how much a peer sends at once.
const writeBytes = 16 << 10

func newFetchTest(t *testing.T, seed uint64, sizes ...int) *fetchTest {
	w := &fetchTest{
		t: t, fsys: disk.NewMem(seed), bytes: make(map[segments.Hash][]byte), nodes: make(map[raft.ServerID]*peer),
		sent: make(map[segments.Hash]int64), bad: make(map[segments.Hash]int), rate: 1 << 20, retry: 100 * time.Millisecond,
	}
	rng := rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8)})
	for i, n := range sizes {
		b := make([]byte, n)
		rng.Read(b)
		m := segments.FileMeta{First: uint64(i*10 + 1), Last: uint64(i*10 + 10), Bytes: int64(n), Hash: sha256.Sum256(b)}
		w.files, w.bytes[m.Hash] = append(w.files, m), b
	}
	w.must(w.fsys.MkdirAll("done"))
	return w
}

func (w *fetchTest) must(err error) {
	w.t.Helper()
	must.OK(w.t, err)
}

// add adds a node that has all files and sends them.
func (w *fetchTest) add(id raft.ServerID) *peer {
	never := func() bool { return false }
	n := &peer{
		has: func(segments.Hash) bool { return true }, fails: never, flips: never, asked: make(map[segments.Hash]int),
	}
	w.order, w.nodes[id] = append(w.order, id), n
	return n
}

// Others implements Peers. It takes the fetcher's lock, so a fetcher that calls it with the lock held
// hangs.
func (w *fetchTest) Others() []raft.ServerID {
	w.now.Load().Counts()
	return w.order
}

// Fetch implements Peers.
func (w *fetchTest) Fetch(
	ctx context.Context, from raft.ServerID, h segments.Hash, offset, length int64, to io.Writer,
) error {
	w.mu.Lock()
	n := w.nodes[from]
	n.asked[h]++
	w.busy++
	w.most = max(w.most, w.busy)
	w.mu.Unlock()
	defer func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.busy--
	}()
	if n.stalls {
		<-ctx.Done()
		return ctx.Err()
	}
	if !n.has(h) {
		return segments.ErrNotHere
	}
	all := w.bytes[h]
	end := min(offset+length, int64(len(all)))
	for at := offset; at < end; at += writeBytes {
		select {
		case <-time.After(n.delay):
		case <-ctx.Done():
			return ctx.Err()
		}
		w.mu.Lock()
		fails, flips := n.fails(), n.flips()
		w.mu.Unlock()
		if fails {
			return errors.New("connection lost")
		}
		b := bytes.Clone(all[at:min(at+writeBytes, end)])
		if flips {
			b[0] ^= 1
		}
		w.mu.Lock()
		w.sent[h] += int64(len(b))
		w.mu.Unlock()
		if _, err := to.Write(b); err != nil {
			return err
		}
	}
	return nil
}

// restart returns a new fetcher on the files of the last one.
func (w *fetchTest) restart() *fetcher {
	fsys := w.fsys.Mount()
	downloads, err := files.OpenDownloads(fsys, "downloads")
	w.must(err)
	f := newFetcher(w, downloads, func(p *files.Download) error {
		err := p.Finish()
		if errors.Is(err, segments.ErrBadCopy) {
			w.mu.Lock()
			w.bad[p.Meta.Hash]++
			w.mu.Unlock()
		}
		if err != nil {
			return err
		}
		return p.MoveTo("done/" + p.Meta.Name())
	}, w.rate, hclog.NewNullLogger())
	w.now.Store(f)
	return f
}

func (w *fetchTest) done(m segments.FileMeta) bool {
	b, err := w.fsys.ReadFile("done/" + m.Name())
	if err == nil && !bytes.Equal(b, w.bytes[m.Hash]) {
		w.t.Fatalf("%s has wrong bytes", m.Name())
	}
	return err == nil
}

// run fetches four files at a time until all are here or ctx ends. It returns how many were missing at
// the start.
func (w *fetchTest) run(ctx context.Context, f *fetcher) (missing int) {
	var workers sync.WaitGroup
	slots := make(chan bool, 4)
	for _, m := range w.files {
		if w.done(m) {
			continue
		}
		missing++
		workers.Go(func() {
			slots <- true
			defer func() { <-slots }()
			for bad := 0; ctx.Err() == nil; time.Sleep(w.retry) {
				err := f.fetch(ctx, m, bad)
				if err == nil {
					return
				}
				if errors.Is(err, segments.ErrBadCopy) {
					bad++
				}
			}
		})
	}
	workers.Wait()
	return missing
}

// TestParallel: files come from all nodes, and each byte is sent once.
func TestParallel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFetchTest(t, 1, 900_000, 900_000, 900_000, 900_000, 1, 0, 900_000, 900_000)
		w.rate = 0
		for _, id := range []raft.ServerID{"a", "b", "c"} {
			w.add(id).delay = time.Millisecond
		}
		f := w.restart()
		w.run(t.Context(), f)
		var sum int64
		for _, m := range w.files {
			if sum += m.Bytes; !w.done(m) || w.sent[m.Hash] != m.Bytes {
				t.Errorf("%s: got %d bytes, want %d", m.Name(), w.sent[m.Hash], m.Bytes)
			}
		}
		for id, n := range w.nodes {
			if len(n.asked) == 0 {
				t.Errorf("node %s was not asked", id)
			}
		}
		if c := f.Counts(); w.most != 4 || c.Received != sum || c.Dropped != 0 || c.Files != 8 || c.Active != 0 {
			t.Errorf("%d requests at the same time, want 4; %+v, want %d bytes", w.most, c, sum)
		}
	})
}

// TestRate: the rate limit applies to all files together.
func TestRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFetchTest(t, 1, 1<<20, 1<<20, 1<<20, 1<<20, 1<<20, 1<<20)
		w.add("a")
		w.add("b")
		begun := time.Now()
		w.run(t.Context(), w.restart())
		if took := time.Since(begun); took < 5*time.Second || took > 7*time.Second {
			t.Errorf("6 MiB at 1 MiB/s took %v, want about 6s", took)
		}
	})
}

// TestChangesNode: if a node is slow, fails, stalls or lacks the file, another node sends the rest of it.
func TestChangesNode(t *testing.T) {
	for what, poor := range map[string]func(n *peer){
		"slow":    func(n *peer) { n.delay = time.Second },
		"fails":   func(n *peer) { count := 0; n.fails = func() bool { count++; return count > 9 } },
		"stalls":  func(n *peer) { n.stalls = true },
		"nothing": func(n *peer) { n.has = func(segments.Hash) bool { return false } },
	} {
		t.Run(what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newFetchTest(t, 1, 5_000_000, 5_000_000, 5_000_000)
				w.rate = 64 << 20
				poor(w.add("poor"))
				w.add("good").delay = time.Millisecond
				begun := time.Now()
				w.run(t.Context(), w.restart())
				if took := time.Since(begun); took > 90*time.Second {
					t.Errorf("it took %v, want at most 90s", took)
				}
				for _, m := range w.files {
					if w.sent[m.Hash] != m.Bytes {
						t.Errorf("%s: got %d bytes, want %d", m.Name(), w.sent[m.Hash], m.Bytes)
					}
				}
			})
		})
	}
}

// TestSlowNode checks that a node which is just fast enough for pieceTimeout delays only a few pieces.
func TestSlowNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFetchTest(t, 1, slices.Repeat([]int{3 * pieceBytes}, 12)...)
		w.rate = 0
		w.add("slow").delay = pieceTimeout / 2 / (pieceBytes / writeBytes)
		w.add("good").delay = time.Millisecond

		begun := time.Now()
		w.run(t.Context(), w.restart())
		if took := time.Since(begun); took > pieceTimeout {
			t.Errorf("it took %v, want about one slow piece", took)
		}
	})
}

// TestSlowNodesWithDamage checks that the pieces of a damaged copy don't spoil every attempt if all nodes are slow.
func TestSlowNodesWithDamage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFetchTest(t, 1, 2*pieceBytes)
		w.add("damaged").flips = func() bool { return true }
		w.add("intact")
		for _, n := range w.nodes {
			n.delay = 2 * slowPiece / (pieceBytes / writeBytes)
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		w.run(ctx, w.restart())
		if !w.done(w.files[0]) {
			t.Errorf("the file is missing after %d damaged copies", w.bad[w.files[0].Hash])
		}
	})
}

// TestStalledNode: a node that doesn't answer delays only a few files.
func TestStalledNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sizes := make([]int, 100)
		for i := range sizes {
			sizes[i] = 1 << 20
		}
		w := newFetchTest(t, 1, sizes...)
		w.rate = 4 << 20
		w.add("a").delay = time.Millisecond
		w.add("down").stalls = true
		begun := time.Now()
		w.run(t.Context(), w.restart())
		asked := 0
		for _, n := range w.nodes["down"].asked {
			asked += n
		}
		if took := time.Since(begun); took > 40*time.Second || asked > 6 {
			t.Errorf("the stalled node was asked %d times, want at most 6; it took %v, want about 25s", asked, took)
		}
	})
}

// TestInterrupted: connections are lost and the node is killed again and again. Every file arrives, and
// each byte is sent once.
func TestInterrupted(t *testing.T) {
	for seed := range uint64(25) {
		synctest.Test(t, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 7))
			w := newFetchTest(t, seed, rng.IntN(300_000), rng.IntN(300_000), rng.IntN(300_000), rng.IntN(300_000),
				rng.IntN(300_000))
			for _, id := range []raft.ServerID{"a", "b", "c"}[:1+rng.IntN(3)] {
				n := w.add(id)
				fails := rng.IntN(40)
				has := rng.IntN(4)
				n.fails = func() bool { return rng.IntN(100) < fails }
				n.has = func(h segments.Hash) bool { return id == "a" || int(h[0])%4 >= has }
				n.delay = time.Duration(rng.IntN(50)) * time.Millisecond
			}
			starts := 0
			for left := 1; left > 0; starts++ {
				if starts > 2000 {
					t.Fatalf("seed %d: files are missing after 2000 starts", seed)
				}
				ctx, kill := context.WithTimeout(t.Context(), time.Duration(1+rng.IntN(1500))*time.Millisecond)
				left = w.run(ctx, w.restart())
				kill()
			}
			for _, m := range w.files {
				if !w.done(m) || w.sent[m.Hash] != m.Bytes || w.bad[m.Hash] > 0 {
					t.Fatalf("seed %d: %s of %d bytes: got %d in %d starts", seed, m.Name(), m.Bytes, w.sent[m.Hash], starts)
				}
			}
		})
	}
}

// TestBadPeers: if some nodes send wrong bytes and one is intact, a few copies are enough.
func TestBadPeers(t *testing.T) {
	for seed := range uint64(25) {
		synctest.Test(t, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 7))
			w := newFetchTest(t, seed, rng.IntN(300_000), rng.IntN(300_000), rng.IntN(300_000))
			bad := 1 + rng.IntN(2)
			for i, id := range []raft.ServerID{"a", "b", "c"} {
				n, flips := w.add(id), 20+rng.IntN(80)
				n.delay = time.Duration(rng.IntN(20)) * time.Millisecond
				if i < bad {
					n.flips = func() bool { return rng.IntN(100) < flips }
				}
			}
			f := w.restart()
			w.run(t.Context(), f)
			var sum, sent int64
			for _, m := range w.files {
				sum += m.Bytes
				sent += w.sent[m.Hash]
				if !w.done(m) || w.bad[m.Hash] > bad+1 || w.sent[m.Hash] != int64(1+w.bad[m.Hash])*m.Bytes {
					t.Fatalf("seed %d: %s of %d bytes: got %d, and %d damaged copies",
						seed, m.Name(), m.Bytes, w.sent[m.Hash], w.bad[m.Hash])
				}
			}
			if c := f.Counts(); c.Received != sent || c.Dropped != sent-sum {
				t.Errorf("seed %d: got %d bytes for files of %d: %+v", seed, sent, sum, c)
			}
		})
	}
}

// TestTornDownload: a power cut can tear an unfinished download. Then the file is fetched once more.
func TestTornDownload(t *testing.T) {
	for seed := range uint64(20) {
		synctest.Test(t, func(t *testing.T) {
			w := newFetchTest(t, seed, 500_000, 500_000)
			w.add("a")
			ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
			defer cancel()
			w.run(ctx, w.restart())
			w.fsys.Crash()
			w.run(t.Context(), w.restart())
			for _, m := range w.files {
				if !w.done(m) || w.bad[m.Hash] > 1 || w.sent[m.Hash] > 2*m.Bytes+1<<19 {
					t.Errorf("seed %d: got %d bytes and %d damaged copies", seed, w.sent[m.Hash], w.bad[m.Hash])
				}
			}
		})
	}
}

// TestReplacedFile: the fetch of a file ends when the manifest no longer names it.
func TestReplacedFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFetchTest(t, 1, 3_000_000)
		w.add("a")
		f := w.restart()
		ctx, cancel := context.WithCancelCause(t.Context())
		time.AfterFunc(2*time.Second, func() { cancel(errReplaced) })
		err := f.fetch(ctx, w.files[0], 0)
		if n, _ := f.downloads.Stats(); !errors.Is(err, errReplaced) || n != 0 {
			t.Errorf("got %v and %d unfinished downloads, want %v and none", err, n, errReplaced)
		}
		if c := f.Counts(); c.Dropped != c.Received || c.Received == 0 || c.Received > 2<<20 {
			t.Errorf("%+v", c)
		}
	})
}

// TestFullDisk: an error of this node's disk doesn't count as a failure of the other node.
func TestFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFetchTest(t, 1, 300_000)
		w.add("a")
		f := w.restart()
		w.must(w.fsys.Fault("on write *.part limit 100000 fail ENOSPC"))
		if err := f.fetch(t.Context(), w.files[0], 0); err == nil || strings.Contains(err.Error(), "node a") {
			t.Errorf("got %v, want an error of the disk", err)
		}
		w.fsys.ClearFaults()
		if err := f.fetch(t.Context(), w.files[0], 0); err != nil || !w.done(w.files[0]) {
			t.Error(err)
		}
		if sent := w.sent[w.files[0].Hash]; sent > 300_000+writeBytes {
			t.Errorf("got %d bytes for a file of 300,000", sent)
		}
	})
}

// TestNoPeer: the error says why no node sent the file.
func TestNoPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFetchTest(t, 1, 300_000)
		f := w.restart()
		says := func(want string) {
			t.Helper()
			if err := f.fetch(t.Context(), w.files[0], 0); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%v, want %q", err, want)
			}
		}
		says("no other node is known")
		w.add("a").fails = func() bool { return true }
		says("node a: connection lost")
		says("node a: connection lost") // from memory, without asking again
		if n := w.nodes["a"].asked[w.files[0].Hash]; n != 1 {
			t.Errorf("node a was asked %d times, want 1", n)
		}
	})
}

// TestSuspectHasIntactCopy checks that a node gets its turn after a damaged copy, even if it has failed
// a few seconds before.
func TestSuspectHasIntactCopy(t *testing.T) {
	for seed := range uint64(4) {
		synctest.Test(t, func(t *testing.T) {
			w := newFetchTest(t, seed, 1000)
			w.add("damaged").flips = func() bool { return true }
			w.add("intact")
			f := w.restart()
			f.fail("intact", errSlow)
			time.Sleep(maxNodePause)
			for badCopies := range 3 {
				if f.fetch(t.Context(), w.files[0], badCopies) == nil {
					return
				}
			}
			t.Errorf("seed %d: three attempts gave damaged copies", seed)
		})
	}
}
