package recovery_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/node/recovery"
)

// This file lets whole groups catch up in virtual time. One of its messages stands for 32 KiB of a real backlog.

const (
	backlog    = 8000     // messages
	batchBytes = 512      // about 5 messages
	publishing = 15       // messages per second, in the scenarios that have publishers
	passBytes  = 24 << 10 // about 256 messages
	never      = 24 * time.Hour
)

// member is a client that handles the messages of its slots one at a time.
type member struct {
	perMessage time.Duration
	// With flow control, each slot buffers four times burst messages, and asks for more whenever it has handled a burst.
	burst int

	mu        sync.Mutex
	busyUntil time.Time
	worked    time.Duration
}

// handle returns when the member will have handled one more message.
func (m *member) handle() time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.worked += m.perMessage
	m.busyUntil = time.Now().Add(max(time.Until(m.busyUntil), 0) + m.perMessage)
	return m.busyUntil
}

// slot says how the client of a slot behaves, and records what happens to it.
type slot struct {
	*member
	arrives time.Duration
	after   uint64
	// The client takes nothing for hangsFor once it has passed the seq hangsAt. If it crashes, it then starts again.
	hangsAt  uint64
	hangsFor time.Duration
	crashes  bool
	faulty   bool // it isn't expected to go live
	slow     bool // it doesn't count as healthy
	// turnTakes is how long the slot waits for the node before each read.
	turnTakes time.Duration
	// restartsAt is when the slot loses what it has buffered, and starts again after what it has handled.
	restartsAt time.Duration

	got      []uint64    // the seqs of its messages
	handled  []time.Time // when the member will have handled each of them
	position uint64
	examined int64
	live     time.Duration // when it had reached the tip, and handled all that it had got
}

// shape returns the slot of message i of a backlog.
type shape func(i, slots int, r *rand.Rand) int

// committed returns the seq of the last message that was handled a second ago.
func (p *slot) committed() uint64 {
	n, _ := slices.BinarySearchFunc(p.handled, time.Now().Add(-time.Second), time.Time.Compare)
	if n == 0 {
		return 0
	}
	return p.got[n-1]
}

// scenario is a group that catches up. It can run only once.
type scenario struct {
	slots       []*slot
	groups      int           // each has an equal part of the slots
	shape       shape         // nil mixes many topics evenly
	published   int           // messages per second
	busy        bool          // the node
	noAllowance bool          // other groups have used it up
	readTakes   time.Duration // for each step of a read of the files

	// The results end when the last slot that isn't faulty is live.
	took         time.Duration
	backlogBytes float64 // what one reader of everything examines
	decoded      float64 // the examined bytes, for each group, relative to those of one reader of everything
}

// newScenario gives each member the same number of slots. Together, the members handle 80 messages per second if all
// have a speed of 1, so they need 100 s for the backlog.
func newScenario(slots int, speeds ...float64) *scenario {
	s := &scenario{groups: 1}
	for _, speed := range speeds {
		m := &member{perMessage: time.Duration(float64(len(speeds)) / 80 / speed * float64(time.Second))}
		for range slots / len(speeds) {
			s.slots = append(s.slots, &slot{member: m})
		}
	}
	return s
}

// parallelSlots gives each slot its own handler, and the buffers that it has in a Go member.
func parallelSlots(slots int, perMessage time.Duration, shape shape) *scenario {
	s := &scenario{groups: 1, shape: shape}
	for range slots {
		s.slots = append(s.slots, &slot{member: &member{perMessage: perMessage, burst: min(64, 384/slots)}})
	}
	return s
}

// inGroups repeats the slots, so that there are n equal groups.
func (s *scenario) inGroups(n int) *scenario {
	s.groups = n
	for _, p := range slices.Repeat(s.slots, n-1) {
		s.slots = append(s.slots, &slot{member: &member{perMessage: p.perMessage, burst: p.burst}})
	}
	return s
}

func (s *scenario) slotsPerGroup() int { return len(s.slots) / s.groups }

func equalMembers() *scenario   { return newScenario(16, 1, 1, 1, 1, 1, 1, 1, 1) }
func unequalMembers() *scenario { return newScenario(16, 1.5, 0.6, 1.3, 0.9, 1.1, 0.5, 1.4, 0.7) }

// each changes all slots.
func (s *scenario) each(change func(number int, p *slot)) *scenario {
	for number, p := range s.slots {
		change(number, p)
	}
	return s
}

func (s *scenario) withBursts(messages int) *scenario {
	return s.each(func(_ int, p *slot) { p.burst = messages })
}

// withLongBursts lets a member with two slots and a speed of 1 pause for 45 s at a time.
func (s *scenario) withLongBursts() *scenario {
	return s.withBursts(25).each(func(_ int, p *slot) { p.perMessage *= 3 })
}

func (s *scenario) withPublishers() *scenario {
	s.published = publishing
	return s
}

// hang lets a slot's client take no messages for a while.
func (s *scenario) hang(number int, at uint64, d time.Duration) *scenario {
	p := s.slots[number]
	p.hangsAt, p.hangsFor, p.faulty = at, d, d == never
	return s
}

// crash lets a slot's client hang at a seq, and start again at the beginning, for ever.
func (s *scenario) crash(number int, at uint64, after time.Duration) {
	s.slots[number] = &slot{member: &member{}, hangsAt: at, hangsFor: after, crashes: true, faulty: true}
}

// slowDown gives slots to a member that handles only a part of what is published for them.
func (s *scenario) slowDown(part float64, numbers ...int) {
	published := float64(publishing*len(numbers)) / float64(len(s.slots))
	m := &member{perMessage: time.Duration(float64(time.Second) / published / part), burst: s.slots[0].burst}
	for _, number := range numbers {
		s.slots[number] = &slot{member: m, faulty: true}
	}
}

// publish writes the backlog.
func (s *scenario) publish(g *group) {
	if s.shape == nil {
		g.grow(backlog, 60)
		return
	}

	slots := s.slotsPerGroup()
	names := make([]string, slots)
	for i := 0; slices.Contains(names, ""); i++ {
		name := fmt.Sprint("a/b/", i)
		names[topic.SlotOf(name, slots, 0)] = name
	}

	r := rand.New(rand.NewPCG(1, 2))
	for i := range backlog {
		g.publish([]string{names[s.shape(i, slots, r)]}, func() int { return 60 })
		g.build()
		g.install()
	}
}

// run also checks that each slot gets exactly its messages.
func (s *scenario) run(t *testing.T) *scenario {
	defer recovery.SetFanOutBytes(recovery.SetFanOutBytes(batchBytes))
	defer recovery.SetPassBytes(recovery.SetPassBytes(passBytes))
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 8000)
		g.busy = s.busy
		if s.noAllowance {
			g.sharedScans.SpendAllowance()
		}
		s.publish(g)
		source := g.source()
		source.Lifetimes = nil // the model isn't safe for concurrent use
		source.Owner.Yield = func() error { time.Sleep(s.readTakes); return nil }
		filters, slots := g.parsed("a/**"), s.slotsPerGroup()

		began := time.Now()
		ctx, stop := context.WithTimeout(t.Context(), never/2)
		var others, healthy sync.WaitGroup
		for number, p := range s.slots {
			open := func(after uint64) *recovery.Cursor {
				c := recovery.NewCursor(source, filters.InSlot(topic.Slot{Number: number % slots, Count: slots}), after)
				c.Share(&g.sharedScans, recovery.Sharing{
					Key: number / slots, AheadBytes: 2 * batchBytes, Memory: g, Committed: p.committed,
				})
				return c
			}

			running := &healthy
			if p.faulty {
				running = &others
			}
			running.Go(func() {
				sleep(ctx, p.arrives)
				after := p.after
				if p.restartsAt > 0 {
					after = p.catchUpUntilRestart(ctx, t, open(after), source)
				}
				p.catchUp(ctx, t, open(after), source)
				for p.crashes && ctx.Err() == nil {
					p.got, p.handled = nil, nil
					p.catchUp(ctx, t, open(after), source)
				}
				p.live = time.Since(began)
			})
		}

		others.Go(func() {
			for s.published > 0 && time.Since(began) < time.Hour && sleep(ctx, time.Second/3) {
				synctest.Wait()
				g.grow(s.published/3, 60)
			}
		})

		healthy.Wait()
		s.took = time.Since(began)
		stop()
		others.Wait()
		must.Equal(t, g.charged.Load(), 0)
		s.count(t, g)
	})

	t.Logf("decoded %.2f times in %v", s.decoded, s.took.Round(time.Second))
	return s
}

// catchUpUntilRestart returns the seq of the last message that was handled before the restart.
func (p *slot) catchUpUntilRestart(
	ctx context.Context, t *testing.T, c *recovery.Cursor, source recovery.Source,
) (after uint64) {
	ctx, cancel := context.WithTimeout(ctx, p.restartsAt)
	defer cancel()
	p.catchUp(ctx, t, c, source)

	lost := max(time.Until(p.busyUntil), 0) / p.perMessage
	p.got = p.got[:len(p.got)-int(lost)]
	p.handled = p.handled[:len(p.got)]
	p.busyUntil = p.busyUntil.Add(-lost * p.perMessage)
	p.worked -= lost * p.perMessage
	return p.got[len(p.got)-1]
}

// catchUp reads until the cursor is in the tip, and returns when the member has handled that.
func (p *slot) catchUp(ctx context.Context, t *testing.T, c *recovery.Cursor, source recovery.Source) {
	first := len(p.handled)
	for hangs := p.hangsFor > 0; c.Position() < source.Tip.First() && ctx.Err() == nil && c.AwaitReady(ctx) == nil; {
		if p.turnTakes > 0 {
			sleep(ctx, p.turnTakes)
		}
		records, _, err := c.Next(ctx, nil, batchBytes)
		if err != nil && ctx.Err() == nil {
			t.Error(err)
		}
		for r := range message.Records(records) {
			p.got = append(p.got, r.Seq())
			p.handled = append(p.handled, p.handle())
		}

		if hangs && c.Position() > p.hangsAt {
			hangs = false
			sleep(ctx, p.hangsFor)
			if p.crashes {
				break
			}
		}

		handled := p.handled[first:]
		awaited := len(handled)
		if p.burst > 0 {
			awaited = (len(handled)/p.burst - 3) * p.burst
		}
		if awaited > 0 {
			sleep(ctx, time.Until(handled[awaited-1]))
		}
	}

	c.Close()
	p.position = c.Position()
	p.examined += c.BytesExamined()
	if len(p.handled) > 0 {
		sleep(ctx, time.Until(p.handled[len(p.handled)-1]))
	}
}

// sleep reports whether ctx has lasted.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// count compares the messages of each slot with the stream, and sets s.decoded.
func (s *scenario) count(t *testing.T, g *group) {
	bySlot := make([][]uint64, s.slotsPerGroup())
	for _, r := range g.all {
		number := topic.SlotOf(g.table.Name(r.Topic()), len(bySlot), 0)
		bySlot[number] = append(bySlot[number], r.Seq())
	}

	alone := recovery.NewCursor(g.source(), g.parsed("a/**"), 0)
	defer alone.Close()
	for alone.Position()+1 < g.tip.First() {
		_, _, err := alone.Next(t.Context(), nil, 1<<20)
		must.OK(t, err)
	}

	s.backlogBytes = float64(alone.BytesExamined())

	for number, p := range s.slots {
		unread := func(seq uint64) bool { return seq <= p.after || seq > p.position }
		if want := slices.DeleteFunc(slices.Clone(bySlot[number%len(bySlot)]), unread); !slices.Equal(p.got, want) {
			t.Errorf("slot %d got the seqs %v, want %v", number, p.got, want)
		}
		s.decoded += float64(p.examined) / s.backlogBytes / float64(s.groups)
	}
}

// allowance returns the most that the node can have spared for each group, in the unit of s.decoded.
func (s *scenario) allowance() float64 {
	return recovery.SparePasses(s.took) * passBytes / s.backlogBytes / float64(s.groups)
}

func (s *scenario) checkDecoded(t *testing.T, most float64) {
	t.Helper()
	if s.decoded > most {
		t.Errorf("the node has decoded the stream %.2f times, want at most %.1f", s.decoded, most)
	}
}

// ideal returns when the slot would be live if it never waited for the node.
func (p *slot) ideal() time.Duration { return p.arrives + p.worked + p.hangsFor }

// checkTime compares the group's time with the ideal of its busiest slot.
func (s *scenario) checkTime(t *testing.T, most float64) {
	t.Helper()
	var ideal time.Duration
	s.each(func(_ int, p *slot) { ideal = max(ideal, p.ideal()) })

	ratio := float64(s.took) / float64(ideal)
	t.Logf("time / ideal: %.2f", ratio)
	if ratio > most {
		t.Errorf("the group took %v, and its ideal is %v: want at most %.1f times that", s.took, ideal, most)
	}
}

// checkMedianSlot compares the time of each healthy slot with its own ideal.
func (s *scenario) checkMedianSlot(t *testing.T, most float64) {
	t.Helper()
	var ratios []float64
	for _, p := range s.slots {
		if !p.slow && p.hangsFor == 0 && p.worked > 0 {
			ratios = append(ratios, float64(p.live)/float64(p.ideal()))
		}
	}

	slices.Sort(ratios)
	median := ratios[len(ratios)/2]
	t.Logf("median healthy slot: %.2f", median)
	if median > most {
		t.Errorf("the healthy slots took %.1f times their ideals, want a median of at most %.1f", ratios, most)
	}
}

// checkLive checks when a slot was live.
func (s *scenario) checkLive(t *testing.T, number int, latest time.Duration) {
	t.Helper()
	if live := s.slots[number].live; live > latest {
		t.Errorf("slot %d was live after %v, want at most %v", number, live, latest)
	}
}
