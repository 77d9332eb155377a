package sim

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"chorale/client"
	"chorale/internal/wait"
	"chorale/jepsen/check/model"
	"chorale/jepsen/consumers"
	"chorale/jepsen/history"
)

// newWork lets the group read topics that all other clients use too.
// The topics below secrets get erased during the run. NextSlots and Added are the layout that upgraded members request.
// With Impatient, erasures wait so briefly that the group can miss their deadline.
func newWork(rng *rand.Rand) history.Work {
	inputs := pick(rng, []string{"app/orders/filled", "app/users/**"},
		[]string{"app/prices/**", "app/rare/*", secrets + "**"},
		[]string{"app/*/created", "sys/**", secrets + "**"}, []string{"app/users/**", "app/prices/a"})
	return history.Work{
		Inputs: append(inputs, consumers.Probes), Slots: pick(rng, 1, 3, 4), KeyLevels: pick(rng, 2, 3),
		NextSlots: pick(rng, 2, 3), Added: pick(rng, nil, []string{"x/**"}),
		FailOneIn: pick[uint32](rng, 60, 200, 1000), AcceptsGaps: rng.IntN(4) == 0, Impatient: rng.IntN(6) == 0,
	}
}

// consumerSet is the members of a cluster's consumer group, and an operator who seeks the group and skips its failures.
type consumerSet struct {
	c          *cluster
	client     *client.Client
	all        []*consumer
	harm, care sync.WaitGroup // the goroutines that inject faults and seeks, and the one that skips failures
	stopCaring context.CancelFunc
}

// startConsumers starts the consumers, and injects faults into them until ctx ends.
func (c *cluster) startConsumers(ctx context.Context, count int) *consumerSet {
	c.rec.Work(c.plan.work)
	caring, stop := context.WithCancel(context.Background())
	t := &consumerSet{c: c, client: c.dialAll(), stopCaring: stop}
	for i := range count {
		name := fmt.Sprintf("%s-c%d", c.site, i+1)
		k := &consumer{c: c, name: name, rng: c.rng(name, 0), leased: wait.NewSignal()}
		for _, other := range t.all {
			k.others, other.others = append(k.others, other), append(other.others, k)
		}
		t.all = append(t.all, k)
	}

	for _, k := range t.all {
		t.harm.Go(func() { k.run(ctx) })
	}
	t.harm.Go(func() { t.seek(ctx) })
	t.care.Go(func() { t.keepSkipping(caring) })
	return t
}

// keepSkipping calls skipFailures until ctx ends. After the faults, it hurries for as long as it finds failures. A slot
// can have hundreds of bad inputs in its backlog, and must get past them all within settleWithin.
func (t *consumerSet) keepSkipping(ctx context.Context) {
	const usual, hurried = 2 * operatorPause, operatorPause / 8
	var lastFound time.Time
	for pause := usual; wait.Sleep(ctx, pause); {
		if found, _ := t.skipFailures(ctx); found { // after an error, it tries again
			lastFound = time.Now()
		}

		pause = usual
		if lastFound.After(t.c.stormEnd) && time.Since(lastFound) < usual {
			pause = hurried
		}
	}
}

// skipFailures records the skips so far, and skips whatever holds up the group. It reports whether it has found such a
// failure. The checkers decide later whether the skip should have been necessary.
func (t *consumerSet) skipFailures(ctx context.Context) (found bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, operatorWait)
	defer cancel()
	for g, err := range t.client.Groups(ctx, client.DescribeOptions{}) {
		if err != nil {
			return found, err
		}

		note := func(s client.Skip) {
			t.c.rec.Skip(history.Skip{Seq: s.Seq, GapThrough: s.GapThrough, End: s.End})
		}
		for _, s := range g.Skips {
			note(s)
		}

		for _, s := range g.Slots {
			if s.Failure == nil {
				continue
			}

			preview, err := t.client.PreviewSkip(ctx, g.Name, 0)
			if strings.Contains(preview.Reason, "hasn't returned yet") { // a paused member must get on by itself
				continue
			}
			if err == nil {
				found = true
				note(preview.Skip) // a seek can drop it before the next look
				_, err = t.client.Skip(ctx, g.Name, preview.Skip)
			}
			t.c.note("skip in %s: %+v, %v", g.Name, preview, err)
		}
	}
	return found, nil
}

// seek moves the group to a recent seq now and then, until ctx ends. That is ahead of a slot that lags.
func (t *consumerSet) seek(ctx context.Context) {
	for rng := t.c.rng("seeks", 0); wait.Sleep(ctx, upTo(rng, t.c.plan.storm*5/4)); {
		g, err := t.client.Group(ctx, consumers.Group, client.DescribeOptions{})
		if err != nil {
			continue
		}

		// The checkers must know which inputs the seek may repeat or pass: it moves the slots from From or later to To.
		// It takes effect between the seqs Earliest and Latest. After an error, it may still do so at any time.
		end := t.c.acknowledged()
		back := rng.Uint64N(min(end, pick[uint64](rng, 200, 2000)) + 1)
		s := history.Seek{From: math.MaxUint64, To: end - back, Earliest: end}
		if n := len(g.Skips); n > 0 && g.Skips[n-1].GapThrough == 0 { // give the bad input another try
			s.To = min(s.To, g.Skips[n-1].Seq-1)
		}
		for _, slot := range g.Slots {
			s.From = min(s.From, slot.Position.Seq())
			s.Unverified = s.Unverified || slot.Position.UncertainUntil(client.CauseExpired) > slot.Position.Seq()
		}

		_, err = t.client.SeekGroup(ctx, consumers.Group, client.AfterSeq(s.To))
		t.c.note("seek to %d: %v", s.To, err)
		t.c.sawIf(err == nil, "a seek ended the leases of a group")
		s.Latest = t.c.horizon()
		if err != nil {
			s.Latest = math.MaxUint64
		}
		t.c.rec.Seek(s)
	}
}

// await waits until the consumers have caught up. Call it when all inputs are stored.
func (t *consumerSet) await() {
	t.harm.Wait()
	var running []string
	for _, k := range t.all {
		running = append(running, k.member)
	}

	ctx, cancel := context.WithTimeout(context.Background(), settleWithin)
	defer cancel()
	if err := consumers.Await(ctx, t.client, &t.c.rec, t.c.plan.work, running); err != nil {
		t.c.found("stuck", "the consumers haven't caught up %v after all faults ended: %v", settleWithin, err)
	}
}

// end stops the consumers.
func (t *consumerSet) end() {
	defer t.client.Close()
	t.stopCaring()
	t.care.Wait()

	ctx, cancel := context.WithTimeout(context.Background(), settleWithin)
	defer cancel()
	recordSkips := func() error {
		_, err := t.skipFailures(ctx)
		return err
	}
	if err := wait.Retry(ctx, operatorPause, recordSkips); err != nil {
		t.c.found("stuck", "list the groups: %v", err)
	}

	for _, k := range t.all {
		k.end()
	}
}

// lookAtWork records the events among what the consumers have done.
// An event is a situation that some runs must reach, not a finding. For each input, a member publishes a Copy, which
// names the member and the slot.
func (c *cluster) lookAtWork(h *history.History, stream []history.Message) {
	owners, slots := map[int]string{}, map[string]int{}
	for _, m := range stream {
		c.sawIf(m.DeadLetter() != 0, "an input became a dead letter")
		c.sawIf(m.DeadLetter() != 0 && m.Erased != 0, "a dead letter was erased")
		output, _ := m.Copy()
		if in := model.At(stream, output.Input); in != nil {
			slot, known := slots[in.Topic]
			c.sawIf(owners[output.Slot] != "" && owners[output.Slot] != output.Member, "a member took over a slot")
			c.sawIf(known && slot != output.Slot, "a topic moved to another slot")
			c.sawIf(!h.Work.Upgraded && model.Match(h.Work.Added, in.Topic), "the filters of a group were rolled back")
			owners[output.Slot] = output.Member
			slots[in.Topic] = output.Slot
		}
	}

	for _, s := range h.Skips {
		c.sawIf(s.GapThrough == 0, "a group skipped a message")
		c.sawIf(s.GapThrough != 0, "a group skipped a gap")
	}
}
