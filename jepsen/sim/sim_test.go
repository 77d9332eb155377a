package sim

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"hash/fnv"
	"os"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/jepsen/sim/fixed"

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

// realTime is how long one history may take.
const realTime = 5 * time.Minute

// spoiled is a pool that overwrites each buffer that it gets back, so that a buffer that was returned too early is found.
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

// TestSim runs histories with consecutive seeds, each in its own process with a deterministic runtime. Each finding prints the
// command that repeats it.
func TestSim(t *testing.T) {
	binary, err := fixed.Build(t.TempDir(), ".", nil)
	switch {
	case errors.Is(err, fixed.ErrRuntime):
		t.Logf("a seed repeats traffic and faults, but not the order of goroutines: %v", err)
	case err != nil:
		t.Fatal(err)
	case *seed == 0:
		t.Run("repeats", func(t *testing.T) { repeats(t, binary) })
	}
	if *seed != 0 {
		out, err := execute(t.Context(), binary, *seed, "-log")
		t.Log(out)
		if err != nil {
			t.Error(err)
		}
		return
	}
	var all seen
	t.Run("seed", func(t *testing.T) {
		for i := range uint64(*histories) {
			s := *from + i
			t.Run(fmt.Sprint(s), func(t *testing.T) {
				t.Parallel()
				all.note(child(t, binary, s))
			})
		}
	})
	for _, e := range events {
		if *histories >= 100 && !strings.Contains(all.text, e) {
			t.Errorf("this never happened: %s", e)
		}
	}
}

// seen collects the events of all histories.
type seen struct {
	mu   sync.Mutex
	text string
}

func (s *seen) note(out string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for line := range strings.Lines(out) {
		if _, list, ok := strings.Cut(line, seenPrefix); ok {
			s.text += list
		}
	}
}

// execute runs one history in its own process.
func execute(ctx context.Context, binary string, seed uint64, more ...string) (string, error) {
	args := append([]string{"-test.run", "TestHistory$", "-test.v", "-history", fmt.Sprint(seed)}, more...)
	return fixed.Run(ctx, binary, seed, realTime, args...)
}

func child(t *testing.T, binary string, seed uint64) (out string) {
	out, err := execute(context.Background(), binary, seed)
	if err != nil {
		t.Errorf("%v; to repeat it: go test ./jepsen/sim -run 'TestSim$' -count=1 -v -seed %d\n%s", err, seed, out)
	} else {
		t.Log(out)
	}
	return out
}

// repeats runs a seed twice and checks that the histories are identical.
func repeats(t *testing.T, binary string) {
	digest := regexp.MustCompile(`digest [0-9a-f]+`)
	first, err := execute(t.Context(), binary, *from, "-digest")
	if err != nil {
		t.Fatalf("%v\n%s", err, first)
	}
	again, err := execute(t.Context(), binary, *from, "-digest")
	if a, b := digest.FindString(first), digest.FindString(again); err != nil || a == "" || a != b {
		t.Errorf("%v\n%s\n%s", err, first, again)
	}
}

// TestHistory runs the history that TestSim asks for. Without TestSim it runs a few, for the race detector.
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
	t.Logf("seed %d: %v, %d units, %d attempts, %d faults, %d messages", o.Seed, r.Virtual.Round(time.Millisecond),
		len(r.History.Units), len(r.History.Attempts), len(r.History.Faults), len(r.Stream))
	t.Logf("%s%s", seenPrefix, r.Seen)
	for _, f := range r.Findings {
		t.Error(f)
	}
}

// raftLeaves has the functions that hashicorp/raft v1.8.0 can leave running forever: a transfer of leadership and its callers, and the
// reader of a pipeline's answers if the log fails while an entry is sent. The process of a real node ends soon after that.
var raftLeaves = regexp.MustCompile(`raft\.\(\*Raft\)\.(leadershipTransfer|leaderLoop\.func|pipelineDecode)|replica\.\(\*Replica\)\.stopRaft|voters\.\(\*Voters\)\.(End|callRaft)`)

// leftByRaft runs a bubble. It returns true if only raftLeaves are left at the end. Other leftover goroutines cause a panic.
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

// seenPrefix starts the line with the events of a history.
const seenPrefix = "seen: "
