package recovery_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/node/recovery"
)

// The following functions are shapes of a backlog. Each returns the slot of a message, out of so many.

func imported(i, slots int, _ *rand.Rand) int { return i * slots / backlog }

func mixed(_, slots int, r *rand.Rand) int { return r.IntN(slots) }

// hotKeyMoves gives half of the messages to one slot after the other.
func hotKeyMoves(i, slots int, r *rand.Rand) int {
	if r.IntN(2) == 0 {
		return imported(i, slots, r)
	}
	return mixed(i, slots, r)
}

// recordings has eight parts, like the logs of eight machines. Each part has its own three busy slots.
func recordings(i, slots int, r *rand.Rand) int { return (i*8/backlog*5 + r.IntN(3)) % slots }

func zipf(_, slots int, r *rand.Rand) int {
	return int(rand.NewZipf(r, 1.01, 1, 999).Uint64()) % slots
}

// commits is like zipf, but has runs of 40 messages, like changes to the files of one directory.
func commits(i, slots int, _ *rand.Rand) int {
	return zipf(i, slots, rand.New(rand.NewPCG(uint64(i/40), 1)))
}

func TestGroupCatchesUpAsFastAsItsSlotsCan(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		name  string
		group *scenario
		most  float64 // decoded bytes per delivered byte
	}{
		{"import", parallelSlots(8, 32*ms, imported), 1.5},
		{"import, small buffers", parallelSlots(8, 80*ms, imported).withBursts(2), 1.5},
		{"import, 64 slots", parallelSlots(64, 256*ms, imported), 4},
		{"a hot key moves", parallelSlots(8, 32*ms, hotKeyMoves), 8},
		{"a hot key moves, 20 groups", parallelSlots(4, 80*ms, hotKeyMoves).inGroups(20), 5},
		{"recordings", parallelSlots(16, 64*ms, recordings), 5},
		{"commits", parallelSlots(16, 32*ms, commits), 8},
		{"mixed", parallelSlots(8, 32*ms, mixed), 5},
		{"zipf", parallelSlots(32, 96*ms, zipf), 12},
		{"a member restarts every 10 s", parallelSlots(8, 32*ms, mixed).each(func(n int, p *slot) {
			p.restartsAt = time.Duration(1+n/2) * 10 * time.Second
		}), 5},
		{"two slots hang", parallelSlots(8, 48*ms, mixed).hang(0, 2000, 30*time.Second).hang(4, 4000, 30*time.Second), 5},
		{"two slots are slow", parallelSlots(8, 32*ms, mixed).each(func(n int, p *slot) {
			if n < 2 {
				p.perMessage *= 4
				p.slow = true
			}
		}), 5},
	} {
		t.Run(c.name, func(t *testing.T) {
			if testing.Short() && c.group.groups > 1 {
				t.Skip("slow")
			}
			s := c.group.run(t)
			s.checkTime(t, 1.3)
			s.checkMedianSlot(t, 1.5)
			s.checkDecoded(t, c.most)
		})
	}
}

// Here a member handles one message at a time, so the slowest member decides, and further passes gain nothing.
func TestGroupDecodesThreeTimesWhatItDelivers(t *testing.T) {
	for _, c := range []struct {
		name  string
		group *scenario
		most  float64
	}{
		{"equal members", equalMembers(), 3.5},
		{"unequal members", unequalMembers(), 3.5},
		{"long bursts", unequalMembers().withLongBursts(), 3.5},
		{"slots start far apart", unequalMembers().each(func(n int, p *slot) { p.after = uint64(n * 7 % 16 * 400) }), 3.5},
		// Here even a single pass costs more at times, because it reads for only a few of the slots.
		{"256 slots", newScenario(256, 1.5, 0.5, 1, 0.7), 5},
		{"slots arrive late", unequalMembers().each(func(n int, p *slot) {
			p.arrives = time.Duration(n) * 3 * time.Second
		}), 5},
	} {
		t.Run(c.name, func(t *testing.T) {
			c.group.noAllowance = true
			c.group.run(t).checkDecoded(t, c.most)
			c.group.checkTime(t, 1.3)
		})
	}
}

// These clients have work for minutes in their buffers, so most long waits of their slots cost them nothing.
// The order of goroutines lets the result vary from 6 to 9. It is 27 or more if each long wait gets the allowance.
func TestAllowanceIsOnlyForIdleSlots(t *testing.T) {
	unequalMembers().withLongBursts().run(t).checkDecoded(t, 14)
}

// However many groups want more passes, they share one allowance.
func TestBusyNodeKeepsSlotsTogether(t *testing.T) {
	s := newScenario(8, 9, 5, 8, 6, 7, 4, 10, 11).inGroups(10)
	s.busy = true
	s.run(t).checkDecoded(t, 1.25+s.allowance())
}

// These members keep up. Their slots have full queues only because they wait for the node, some longer than others.
func TestBusyNodeIsNoSlowClient(t *testing.T) {
	s := parallelSlots(8, time.Microsecond, mixed).each(func(n int, p *slot) {
		p.turnTakes = time.Duration(1+n) * 20 * time.Millisecond
	})
	s.busy = true
	s.run(t).checkDecoded(t, 1.05)
}

func TestFaultySlotDelaysTheOthersLittle(t *testing.T) {
	faults := map[string]func(*scenario){
		"stuck":                func(s *scenario) { s.hang(0, 500, never) },
		"stuck for a minute":   func(s *scenario) { s.hang(0, 500, time.Minute) },
		"half of them stuck":   func(s *scenario) { s.each(func(n int, _ *slot) { s.hang(n/2, uint64(n*100), never) }) },
		"crashes":              func(s *scenario) { s.crash(0, 50, 8*time.Second) },
		"a little too slow":    func(s *scenario) { s.slowDown(0.8, 0) },
		"slow at three speeds": func(s *scenario) { s.slowDown(0.1, 0); s.slowDown(0.4, 1); s.slowDown(0.7, 2) },
	}

	for _, busy := range []bool{false, true} {
		group := func() *scenario {
			s := equalMembers().withBursts(5).withPublishers()
			s.busy = busy
			return s
		}
		without := group().run(t).took
		for name, fault := range faults {
			t.Run(fmt.Sprintf("%s, busy=%t", name, busy), func(t *testing.T) {
				s := group()
				fault(s)
				s.run(t)
				for number, p := range s.slots {
					if p.hangsFor == 0 && !p.faulty {
						s.checkLive(t, number, without+30*time.Second)
					}
				}
			})
		}
	}
}

func TestRecoveredSlotLeavesTheSlowOnes(t *testing.T) {
	s := equalMembers().withPublishers()
	s.slowDown(0.3, 0)
	s.hang(1, 2000, time.Minute)
	s.run(t).checkLive(t, 1, s.slots[2].live+time.Minute)
}

func TestSlotNearTheEndDoesntWait(t *testing.T) {
	s := equalMembers()
	s.slots[0].after = backlog - 700
	s.run(t).checkLive(t, 0, 20*time.Second)
}

// If the disk limits a pass, its slots wait for that, and not for each other.
func TestPassOnASlowDiskDoesntSplit(t *testing.T) {
	s := parallelSlots(8, time.Millisecond, zipf)
	s.readTakes = 20 * time.Millisecond
	s.run(t).checkDecoded(t, 1.2)
}

// One slot has nearly all bytes of the stream. The other one must not pay for them.
func TestPassDecodesOnlyItsSlots(t *testing.T) {
	const messages = 2000
	var names [2]string // by slot
	for i := range 10 {
		name := fmt.Sprint("a/b/", i)
		names[topic.SlotOf(name, 2, 0)] = name
	}

	for name, c := range map[string]struct {
		after         uint64
		leaves, reads bool
	}{
		"it has left":     {leaves: true},
		"it is stuck":     {},
		"it is far ahead": {after: messages * 3 / 4, reads: true}, // if it didn't read, it would count as stuck
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, 100_000)
				for range messages / 2 {
					g.publish(names[:1], func() int { return 10 })
					g.publish(names[1:], func() int { return 4000 })
					g.build()
					g.install()
				}

				small, large := g.open(0, 2, 512, 0), g.open(1, 2, 512, c.after)
				defer small.Close()
				defer large.Close()
				must.OK(t, g.next(t.Context(), small, 512))
				must.OK(t, g.next(t.Context(), large, 512))
				if c.leaves {
					large.Close()
				}

				for small.pos < messages/2 {
					must.OK(t, small.AwaitReady(t.Context()))
					must.OK(t, g.next(t.Context(), small, 512))
					if c.reads {
						must.OK(t, g.next(t.Context(), large, 512))
					}
					time.Sleep(time.Second)
				}
				if n := small.BytesExamined() + large.BytesExamined(); n > 1<<20 {
					t.Errorf("the pass has examined %d bytes for the small slot", n)
				}
			})
		})
	}
}

// In a rebalance, many slots leave a pass within a moment. It must not decode its current blocks again for each one.
func TestPassOutlastsARebalance(t *testing.T) {
	const slots = 16
	defer recovery.SetFanOutBytes(recovery.SetFanOutBytes(batchBytes))
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 200_000)
		g.grow(backlog, 60)
		var all []*subscriber
		for number := range slots {
			all = append(all, g.open(number, slots, 2*batchBytes, 0))
		}
		read := func(some []*subscriber) {
			for _, s := range some {
				must.OK(t, g.next(t.Context(), s, 2*batchBytes))
			}
		}
		examined := func() (bytes int64) {
			for _, s := range all {
				bytes += s.BytesExamined()
			}
			return bytes
		}

		read(all)
		first := examined()
		for number, s := range all {
			read(all[number:])
			s.Close()
			time.Sleep(100 * time.Millisecond)
		}
		if total := examined(); total > 3*first {
			t.Errorf("the pass has examined %d bytes for its first messages, and %d in all", first, total)
		}
	})
}
