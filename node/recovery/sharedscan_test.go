package recovery_test

import (
	"flag"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/node/recovery"
	"chorale/tip"

	"pgregory.net/rapid"
)

// group makes cursors that share their reads, and counts their memory.
type group struct {
	*world
	sharedScans recovery.SharedScans
	busy        bool // the node
	charged     atomic.Int64
}

func newGroup(t rapid.TB, target int64) *group {
	g := &group{world: newWorld(t, tip.MinBytes, target)}
	g.sharedScans = recovery.SharedScans{Now: time.Now, After: time.After, Busy: func() bool { return g.busy }}
	return g
}

func (g *group) ChargeMemory(bytes int64) error { g.charged.Add(bytes); return nil }
func (g *group) Release(bytes int64)            { g.charged.Add(-bytes) }

func (g *group) open(slot, slots, ahead int, after uint64) *subscriber {
	s := g.subscribe(g.parsed("a/**").InSlot(topic.Slot{Number: slot, Count: slots}), after)
	s.Share(&g.sharedScans, recovery.Sharing{Key: "group", AheadBytes: ahead, Memory: g})
	s.shares = true
	return s
}

// grow publishes messages to interleaved topics.
func (g *group) grow(messages, payload int) {
	for range messages {
		g.publish([]string{fmt.Sprint("a/b/", len(g.all)%499)}, func() int { return payload })
		g.build()
		g.install()
	}
}

// A pass begins when no further slot is expected, because that one could have a lower position.
func TestSharedScanWaitsBrieflyForMoreSlots(t *testing.T) {
	for name, c := range map[string]struct {
		slots, arriving int
		apart           time.Duration
		least, most     time.Duration
	}{
		"all are there":      {slots: 2, arriving: 2},
		"one is missing":     {slots: 2, arriving: 1, least: 30 * time.Millisecond, most: 100 * time.Millisecond},
		"many are missing":   {slots: 256, arriving: 1, least: 500 * time.Millisecond, most: time.Second},
		"they keep arriving": {slots: 256, arriving: 50, apart: time.Second / 10, least: time.Second, most: 3 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			g := newGroup(t, 50_000)
			g.grow(200, int(tip.MinBytes/100))

			var waited time.Duration
			var reader sync.WaitGroup
			began := time.Now()
			for slot := range c.arriving {
				s := g.open(slot, c.slots, 4096, 0)
				defer s.Close()
				_, _, err := s.Next(t.Context(), nil, 1)
				must.OK(t, err)

				if slot == 0 {
					reader.Go(func() {
						must.OK(t, s.AwaitReady(t.Context()))
						waited = time.Since(began)
					})
				}
				synctest.Wait()
				time.Sleep(c.apart)
			}

			reader.Wait()
			if waited < c.least || waited > c.most {
				t.Errorf("%s: the first slot waited for %v, want %v to %v", name, waited, c.least, c.most)
			}
		})
	}
}

// A client gives up if its slot is silent until all queues are full.
func TestSlotReturnsFromSlowFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 50_000)
		g.grow(1000, 1000)
		g.owner.Yield = func() error { time.Sleep(time.Second); return nil }
		s := g.open(0, 2, 1<<20, 0)
		defer s.Close()
		for s.pos == 0 {
			must.OK(t, s.AwaitReady(t.Context()))
			must.OK(t, g.next(t.Context(), s, 1<<20))
		}
		if s.pos > 500 {
			t.Errorf("one call read up to seq %d", s.pos)
		}
	})
}

func TestSharedScanIsLimited(t *testing.T) {
	g := newGroup(t, 50_000)
	g.grow(200, int(tip.MinBytes/100))
	readers := 0
	for range 2*topic.MaxSlots + 1 {
		s, before := g.open(0, 2, 1, 0), g.charged.Load()
		defer s.Close()
		must.OK(t, g.next(t.Context(), s, 1))
		if g.charged.Load() != before {
			readers++
		}
	}
	if readers != 2*topic.MaxSlots {
		t.Errorf("%d cursors share their reads", readers)
	}
}

// TestSharedScanCountsAndLimitsLargeRecords has slots that all wait for records that are larger than their queues.
func TestSharedScanCountsAndLimitsLargeRecords(t *testing.T) {
	const slots, messages, payload = 64, 120, 400 << 10
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 50_000)
		g.grow(messages, payload)
		var readers sync.WaitGroup
		most := make([]int64, slots)
		for slot := range slots {
			s := g.open(slot, slots, 4096, 0)
			readers.Go(func() {
				defer s.Close()
				for s.pos < messages {
					must.OK(t, s.AwaitReady(t.Context()))
					most[slot] = max(most[slot], g.charged.Load())
					time.Sleep(time.Millisecond)
					must.OK(t, g.next(t.Context(), s, 4096))
				}
			})
		}
		readers.Wait()

		// maxLargeBytes allows six records. The fan-outs' buffers and the records of the cursors that read come on top, and
		// how many of those coincide depends on the order of the goroutines. Without the limit, most slots would have one.
		t.Log(slices.Max(most))
		if n := slices.Max(most); n < 2*payload || n > slots/3*payload || g.charged.Load() != 0 {
			t.Errorf("the shared scan has counted up to %d bytes, and %d at its end", n, g.charged.Load())
		}
	})
}

// TestSharedScanAgainstModel lets slots stop, fall behind, start again and meet. Each must get exactly its messages.
func TestSharedScanAgainstModel(t *testing.T) {
	// Each round builds many files. A few must run with -short, because only then does the package get the race detector.
	if testing.Short() {
		before := flag.Lookup("rapid.checks").Value.String()
		must.OK(t, flag.Set("rapid.checks", "25")) // with -short, rapid runs a fifth of them
		defer func() { must.OK(t, flag.Set("rapid.checks", before)) }()
	}

	rapid.Check(t, func(rt *rapid.T) {
		// A small account makes the passes merge often.
		defer recovery.SetPassBytes(recovery.SetPassBytes(1 << rapid.IntRange(10, 23).Draw(rt, "pass")))
		rapid.SyncTest(rt, runSharedScan)
	})
}

func runSharedScan(rt *rapid.T) {
	g := newGroup(rt, rapid.Int64Range(5000, 30_000).Draw(rt, "target"))
	g.grow(200, int(tip.MinBytes/100))
	slots := rapid.IntRange(2, 6).Draw(rt, "slots")
	seq := func() uint64 { return rapid.Uint64Range(0, uint64(len(g.all))).Draw(rt, "seq") }
	open := func() *subscriber {
		return g.open(rapid.IntRange(0, slots-1).Draw(rt, "slot"), slots, 64<<rapid.IntRange(0, 7).Draw(rt, "ahead"), seq())
	}
	all := []*subscriber{open(), open(), open(), open(), open()}
	read := func(s *subscriber, limit int) {
		if s.pos < uint64(len(g.all)) {
			must.OK(rt, s.AwaitReady(rt.Context()))
			must.OK(rt, g.next(rt.Context(), s, limit))
		}
	}

	for range 60 {
		i := rapid.IntRange(0, len(all)-1).Draw(rt, "cursor")
		switch rapid.IntRange(0, 15).Draw(rt, "action") {
		case 8: // publish
			g.grow(20, rapid.IntRange(0, 1000).Draw(rt, "payload"))
		case 9: // expire
			g.rise(rapid.SampledFrom([]string{"a/**", "a/b/7/**", "a/b/50/**"}).Draw(rt, "expired"), seq()+1)
		case 10, 11: // replace a cursor
			all[i].Close()
			all[i] = open()
		case 12:
			time.Sleep(3 * time.Second)
		default:
			read(all[i], rapid.IntRange(1, 4000).Draw(rt, "limit"))
		}
	}

	for _, s := range all { // each must finish although the others hang
		for range 10 * len(g.all) {
			read(s, 4000)
		}
		if s.pos < uint64(len(g.all)) {
			rt.Fatalf("a slot is stuck at %d", s.pos)
		}
		s.Close()
	}

	if g.charged.Load() != 0 {
		rt.Fatalf("%d bytes are still counted", g.charged.Load())
	}
}
