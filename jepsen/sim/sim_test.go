package sim

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"hash/fnv"
	"maps"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/internal/installed"
	"chorale/jepsen/check"
	"chorale/jepsen/sim/deterministic"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/mem"
)

var (
	histories = flag.Int("histories", 100, "number of simulated histories")
	from      = flag.Uint64("from", 1, "first seed")
	seed      = flag.Uint64("seed", 0, "run this one seed and print the nodes' logs")
	one       = flag.Uint64("history", 0, "for TestHistory: the seed")
	verbose   = flag.Bool("log", false, "with -history: print the nodes' logs")
	first     = flag.Bool("first", false, "with -history: stop at the first finding")
	digested  = flag.Bool("digest", false, "with -history: print a checksum of the history")
)

// realTime is how long one history may take. make test-all runs histories at a low priority.
const realTime = 15 * time.Minute

// longRun is the number of histories in which each pair of features must meet.
const longRun = 500

// repeated is how many seeds run twice. One isn't enough, because each history has only some of the faults.
const repeated = 5

// spoiled is a pool that overwrites each buffer that it gets back, so that a buffer that was
// returned too early is found.
type spoiled struct{ mem.BufferPool }

var garbage = bytes.Repeat([]byte{0xdd}, 4096)

// Put implements mem.BufferPool.
func (p spoiled) Put(b *[]byte) {
	for rest := (*b)[:cap(*b)]; len(rest) > 0; {
		rest = rest[copy(rest, garbage):]
	}
	p.BufferPool.Put(b)
}

func TestMain(m *testing.M) {
	api.Buffers = spoiled{api.Buffers}
	m.Run()
}

// TestSim runs histories with consecutive seeds, each in its own process with a deterministic runtime. Each finding
// prints the command that repeats it.
func TestSim(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	binary, err := deterministic.Build(t.TempDir(), ".", nil)
	switch {
	case errors.Is(err, deterministic.ErrRuntime) && installed.Required():
		t.Fatalf("%v. REQUIRE_PROGRAMS is set, so adapt the patches in jepsen/sim/deterministic/runtime.go", err)
	case errors.Is(err, deterministic.ErrRuntime):
		t.Logf("a seed repeats traffic and faults, but not the order of goroutines: %v", err)
	case err != nil:
		t.Fatal(err)
	case *seed == 0:
		t.Run("repeats", func(t *testing.T) {
			for i := range uint64(repeated) {
				repeats(t, binary, *from+i)
			}
		})
	}
	if *seed != 0 {
		out, err := execute(t.Context(), binary, *seed, "-log")
		t.Log(out)
		if err != nil {
			t.Error(err)
		}
		return
	}
	all := runAll(t, binary)
	t.Log(all)
	for _, e := range slices.Sorted(maps.Keys(all.events)) {
		t.Logf("in %d histories, %s", all.events[e], e)
	}
	for _, e := range events {
		if *histories >= 100 && all.events[e] == 0 {
			t.Errorf("this never happened: %s", e)
		}
	}
	t.Logf("in how many histories two features met at the same message:\n%v", all.met)
	if missing := all.met.Missing(); *histories >= longRun && len(missing) > 0 {
		t.Errorf("these features never met: %v", missing)
	}
}

// runAll runs the histories on all processors, and reports its progress once a minute.
func runAll(t *testing.T, binary string) *totals {
	all, progress := &totals{events: map[string]int{}, met: check.Meetings{}}, time.Tick(time.Minute)
	var running errgroup.Group
	running.SetLimit(runtime.GOMAXPROCS(0))
	for i := range uint64(*histories) {
		running.Go(func() error {
			out, err := execute(t.Context(), binary, *from+i)
			all.add(out)
			if err != nil {
				t.Errorf("%v; to repeat it: go test ./jepsen/sim -run 'TestSim$' -count=1 -v -seed %d\n%s",
					err, *from+i, out)
			}
			return nil
		})
		select {
		case <-progress:
			t.Log(all)
		default:
		}
	}
	_ = running.Wait()
	return all
}

// Each history prints its counts and its events in these formats.
const (
	countsFormat = "seed %d: %d s, %d atomic batches, %d attempts, %d reads, %d faults, %d messages"
	seenPrefix   = "seen: "
	metPrefix    = "met: "
)

// totals adds up the output of histories. It is safe for concurrent use.
type totals struct {
	mu                                           sync.Mutex
	histories, attempts, reads, faults, messages int
	events                                       map[string]int // how many histories had each event
	met                                          check.Meetings
}

func (all *totals) add(out string) {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.histories++
	for line := range strings.Lines(out) {
		_, text, _ := strings.Cut(strings.TrimSpace(line), ": ") // after the name of the file
		var unused, attempts, reads, faults, messages int
		if _, err := fmt.Sscanf(text, countsFormat, &unused, &unused, &unused, &attempts, &reads, &faults,
			&messages); err == nil {
			all.attempts += attempts
			all.reads += reads
			all.faults += faults
			all.messages += messages
		} else if list, ok := strings.CutPrefix(text, seenPrefix); ok {
			for e := range strings.SplitSeq(list, "; ") {
				all.events[e]++
			}
		} else if list, ok := strings.CutPrefix(text, metPrefix); ok {
			for pair := range strings.FieldsSeq(strings.Trim(list, "[]")) {
				all.met[check.Pair(pair)]++
			}
		}
	}
}

func (all *totals) String() string {
	all.mu.Lock()
	defer all.mu.Unlock()
	return fmt.Sprintf("%d histories: %d attempts to publish, %d reads, %d faults, %d stored messages",
		all.histories, all.attempts, all.reads, all.faults, all.messages)
}

// execute runs one history in its own process.
func execute(ctx context.Context, binary string, seed uint64, more ...string) (string, error) {
	args := append([]string{"-test.run", "TestHistory$", "-test.v", "-history", fmt.Sprint(seed)}, more...)
	return deterministic.Run(ctx, binary, seed, realTime, args...)
}

// repeats runs a seed twice and checks that the histories are identical.
func repeats(t *testing.T, binary string, seed uint64) {
	digest := regexp.MustCompile(`digest [0-9a-f]+`)
	first, err := execute(t.Context(), binary, seed, "-digest")
	if err != nil {
		t.Fatalf("%v\n%s", err, first)
	}
	again, err := execute(t.Context(), binary, seed, "-digest")
	if a, b := digest.FindString(first), digest.FindString(again); err != nil || a == "" || a != b {
		t.Errorf("%v\n%s\n%s", err, first, again)
	}
}

// TestHistory runs the history that TestSim asks for. Without TestSim it runs a few, for make test and the race
// detector.
func TestHistory(t *testing.T) {
	seeds := []uint64{1, 2, 3}
	if *one != 0 {
		seeds = []uint64{*one}
	}
	for _, s := range seeds {
		o := Options{Seed: s, FailFast: *first}
		if *verbose {
			o.Log = os.Stderr
		}
		judge(t, o)
	}
}

func judge(t *testing.T, o Options) {
	t.Helper()
	cryptotest.SetGlobalRandom(t, o.Seed) // for the IDs of members and producers
	var r Report
	left := leftByRaft(func() {
		synctest.Test(t, func(t *testing.T) { r = Run(o) })
	})
	if left {
		r.Seen = "raft never ended; " + r.Seen
	}
	if *digested {
		digest := fnv.New64a()
		if err := json.NewEncoder(digest).Encode(r.History); err != nil {
			t.Fatal(err)
		}
		t.Logf("digest %016x", digest.Sum64())
	}
	h := r.History
	t.Logf(countsFormat, o.Seed, r.Virtual/time.Second, len(h.AtomicBatches), len(h.Attempts), len(h.Reads), len(h.Faults),
		len(r.Stream))
	t.Logf("%s%s", seenPrefix, r.Seen)
	t.Logf("%s%v", metPrefix, r.FeaturePairs)
	for _, f := range r.Findings {
		t.Error(f)
	}
}

// raftLeaves has the functions that hashicorp/raft v1.8.0 can leave running forever: a transfer of leadership and its
// callers, the reader of a pipeline's answers if the log fails while an entry is sent, and the wait for an entry that
// was proposed during the shutdown. The process of a real node ends soon after that.
var raftLeaves = regexp.MustCompile(`raft\.\(\*Raft\)\.(leadershipTransfer|leaderLoop\.func|pipelineDecode)|` +
	`consensus\.\(\*Node\)\.Shutdown|consensus\.\(\*committer\)\.await\.func|consensus\.\(\*changes\)\.(end|run)`)

// leftByRaft runs a bubble. It returns true if only raftLeaves are left at the end. Other leftover
// goroutines cause a panic.
func leftByRaft(bubble func()) (left bool) {
	defer func() {
		p := recover()
		if p == nil {
			return
		}
		all := make([]byte, 1<<20)
		all = all[:runtime.Stack(all, true)]
		for g := range strings.SplitSeq(string(all), "\n\n") {
			if strings.Contains(g, "synctest bubble") && !raftLeaves.MatchString(g) {
				panic(p)
			}
		}
		left = true
	}()
	bubble()
	return false
}
