package groups

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/status/failure"
)

func TestRollingDeploy(t *testing.T) {
	v1, v2 := Layout{Filters: filters, Slots: 1}, Layout{Filters: []string{"orders/**", "refunds/**"}, Slots: 2}
	inCluster(t, 1, func(c *cluster) {
		old := c.joinWith(c.leader, Join{ID: "old", Layout: v1})
		old.expect(moment, "0:Leased@0")
		c.end.Store(9)
		next := c.joinWith(c.follower, Join{ID: "next", Layout: v2})
		old.expect(time.Second, "0:Release")
		_, err := old.commit(c.leader, 0, 0, 5, true)
		c.must(err)
		next.expect(time.Second, "0:Leased@5 1:Leased@5")

		old.hangUp(true) // neither its restart nor a tool changes anything
		old = c.joinWith(c.leader, Join{ID: "old", Layout: v1})
		c.joinWith(c.leader, Join{ID: "tool", Layout: Layout{KeyLevels: 1}, KeepLayout: true})
		old.expect(time.Minute, "")
		next.expect(0, "")

		next.hangUp(true) // a rollback
		old.expect(time.Second, "0:Leased@5")
		_, err = next.commit(c.leader, 1, 5, 6, false)
		c.wantError("a slot that no longer exists", err, ErrLeaseLost)
		_, err = old.commit(c.leader, 0, 5, 20, false)
		c.must(err)

		c.jump.Store(int64(2 * keepDropped))
		c.end.Store(30) // the refunds since seq 9 have waited, and the old member hangs
		next = c.joinWith(c.follower, Join{ID: "next", Layout: v2})
		next.expect(DefaultTimeout+time.Second, "0:Leased@9 1:Leased@9")
		old.expect(0, "0:Release 0:Lost")
	})
}

// TestWatermarks changes the layout at random while the slots lag. Each topic must be handled once and in order, from
// when it was first asked for, or from its first message.
func TestWatermarks(t *testing.T) {
	choices := [][]string{{"a/**"}, {"a/**", "b/**"}, {"*/1/*"}, {"b/*/x"}, {"**"}, {"a/1/x", "c/**"}}
	for seed := range uint64(300) {
		r, now := rand.New(rand.NewPCG(seed, 0)), time.Hour
		g, slots := Group{Filters: choices[0], Assigned: []string{""}}, make([]Slot, 1)
		asked, stream, owed := slices.Clone(g.Filters), []string{""}, map[string][]uint64{}
		matches := func(filters []string, name string) bool {
			return slices.ContainsFunc(filters, func(f string) bool { return topic.Covers(f, name) })
		}
		find := func([]string) (verify.Position, error) { return verify.Position{Seq: uint64(len(stream) - 1)}, nil }
		if fromFirst := seed%2 == 1; fromFirst {
			asked, find = []string{"**"}, nil
		}
		work := func(number, count int) {
			watermarks, p := verify.NewWatermarks(g.WatermarksAfter(slots[number])), &slots[number].Position
			for ; count > 0 && int(p.Seq)+1 < len(stream); count-- {
				p.Seq++
				if name := stream[p.Seq]; matches(g.Filters, name) && g.Topics(number).Has(name) && !watermarks.Has(name, p.Seq) {
					if slices.Index(owed[name], p.Seq) != 0 {
						t.Fatalf("seed %d: got seq %d of %s, want %v", seed, p.Seq, name, owed[name])
					}
					owed[name] = owed[name][1:]
					if g.formerWatermarks(0).Has(name, p.Seq) {
						t.Fatalf("seed %d: a commit would refuse the outputs of seq %d", seed, p.Seq)
					}
				}
			}
		}
		change := func(next Layout, finish bool) {
			if err := g.prepareWatermarks(slots, next, find, now); err != nil {
				t.Fatal(err)
			}
			asked = append(asked, next.Filters...)
			work(0, 5)
			if finish {
				g.raiseWatermark(slots, now)
				g.Filters, g.KeyLevels, g.Assigned = next.Filters, next.KeyLevels, make([]string, next.Slots)
				slots = slices.Repeat([]Slot{{Position: g.startAfter(slots)}}, next.Slots)
			}
		}
		for range maxWatermarks - 3 {
			for range 20 {
				name := fmt.Sprintf("%c/%d/%c", 'a'+r.IntN(3), r.IntN(3), 'x'+r.IntN(2))
				if matches(asked, name) {
					owed[name] = append(owed[name], uint64(len(stream)))
				}
				stream = append(stream, name)
			}
			for number := range slots {
				work(number, r.IntN(80))
			}
			change(Layout{Filters: choices[r.IntN(len(choices))], Slots: 1 + r.IntN(3), KeyLevels: 2 * r.IntN(2)}, r.IntN(5) > 0)
		}
		change(Layout{Filters: []string{"**"}, Slots: 1}, true)
		work(0, len(stream))
		for name, seqs := range owed {
			if len(seqs) > 0 {
				t.Fatalf("seed %d: the seqs %v of %s are lost", seed, seqs, name)
			}
		}
		change(Layout{Filters: choices[0], Slots: 1}, true)
		if len(g.Watermarks) != 2 {
			t.Fatalf("seed %d: %d watermarks are left", seed, len(g.Watermarks))
		}
	}
}

// TestOutputsOfCoveredInputs names the input of each output. A commit must refuse those that a commit of this or of a
// former layout has covered, and no others.
func TestOutputsOfCoveredInputs(t *testing.T) {
	var inSlot [2]string // a topic of each slot
	for i := range 10 {
		input := fmt.Sprint("orders/", i)
		inSlot[topic.SlotOf(input, 2, 0)] = input
	}

	inCluster(t, 2, func(c *cluster) {
		commit := func(k *client, from, to uint64, input string, seq uint64) error {
			_, err := c.follower.Commit(c.t.Context(), c.write, anybody, Commit{
				Group: name, Lease: k.leases[0], Position: new(position(to)), After: &from,
				Messages: []message.Entry{{Topic: "out"}},
				Request:  &api.CommitRequest{Messages: []*api.Message{{InputTopic: input, InputSeq: seq}}},
			})
			return err
		}

		old := c.joinWith(c.leader, Join{ID: "old", Layout: Layout{Filters: filters, Slots: 2}})
		old.expect(moment, "0:Leased@0 1:Leased@0")
		c.must(commit(old, 0, 10, inSlot[0], 10))
		c.must(commit(old, 0, 10, inSlot[0], 10)) // a repeat
		c.wantError("the last input again", commit(old, 10, 12, inSlot[0], 10), failure.ErrInvalid)
		c.wantError("an input without its topic", commit(old, 10, 12, "", 3), failure.ErrInvalid)

		// The input 11 is deleted while the member handles it, so the leader advances the slot. A planned layout then
		// takes that position into a watermark.
		g, slots, err := c.leader.State().WithSlots(name)
		c.must(err)
		c.must(c.leader.Advance(c.t.Context(), g, slots[:1], 15))
		c.end.Store(100)
		next := c.joinWith(c.leader, Join{ID: "next", Layout: Layout{Filters: filters, Slots: 1}})
		old.expect(time.Second, "0:Release 1:Release")
		c.must(commit(old, 10, 20, inSlot[0], 11))

		_, err = old.commit(c.leader, 1, 0, 90, false)
		c.must(err)
		old.hangUp(true)
		next.expect(time.Second, "0:Leased@20")
		c.wantError("an input of the former slot 1", commit(next, 20, 95, inSlot[1], 90), failure.ErrInvalid)
		c.must(commit(next, 20, 30, inSlot[0], 21))
		c.must(commit(next, 30, 95, inSlot[1], 91))

		first := func(Group) (verify.Position, error) { return position(0), nil }
		c.must(c.leader.Seek(c.t.Context(), c.write, anybody, name, nil, first, nil))
		next.expect(time.Second, "0:Lost 0:Leased@0")
		c.must(commit(next, 0, 5, inSlot[1], 1))
		c.wantOutputs(6)
	})
}

// TestSeekKeepsDroppedFilters rolls back a version that has handled refunds up to seq 9, and deploys it again after a
// seek. The refunds must not begin anew, but a seek to an earlier seq repeats them too.
func TestSeekKeepsDroppedFilters(t *testing.T) {
	v1, v2 := Layout{Filters: filters, Slots: 1}, Layout{Filters: []string{"orders/**", "refunds/**"}, Slots: 1}
	for to, want := range map[uint64]string{20: "0:Leased@9", 7: "0:Leased@7"} {
		inCluster(t, 1, func(c *cluster) {
			c.end.Store(9)
			first := c.joinWith(c.leader, Join{ID: "first", Layout: v1})
			first.expect(moment, "0:Leased@0")
			_, err := first.commit(c.leader, 0, 0, 9, false)
			c.must(err)
			first.hangUp(true)
			for _, layout := range []Layout{v2, v1} {
				member := c.joinWith(c.leader, Join{ID: "a", Layout: layout})
				member.expect(time.Second, "0:Leased@9")
				member.hangUp(true)
			}

			c.end.Store(30)
			start := func(Group) (verify.Position, error) { return verify.Position{Seq: to}, nil }
			c.must(c.leader.Seek(c.t.Context(), c.write, anybody, name, nil, start, nil))

			c.joinWith(c.leader, Join{ID: "next", Layout: v2}).expect(time.Second, want)
		})
	}
}

// TestSeekKeepsFiltersThatItDrops removes the refunds with the seek itself, after they were handled up to seq 9.
func TestSeekKeepsFiltersThatItDrops(t *testing.T) {
	both := Layout{Filters: []string{"orders/**", "refunds/**"}, Slots: 1}
	for to, want := range map[uint64]string{20: "0:Leased@9", 7: "0:Leased@7"} {
		inCluster(t, 1, func(c *cluster) {
			c.end.Store(9)
			first := c.joinWith(c.leader, Join{ID: "first", Layout: Layout{Filters: filters, Slots: 1}})
			first.expect(moment, "0:Leased@0")
			_, err := first.commit(c.leader, 0, 0, 9, false)
			c.must(err)
			first.hangUp(true)
			second := c.joinWith(c.leader, Join{ID: "second", Layout: both})
			second.expect(time.Second, "0:Leased@9")
			second.hangUp(true)

			c.end.Store(30)
			start := func(Group) (verify.Position, error) { return verify.Position{Seq: to}, nil }
			c.must(c.leader.Seek(c.t.Context(), c.write, anybody, name, filters, start, nil))

			c.joinWith(c.leader, Join{ID: "next", Layout: both}).expect(time.Second, want)
		})
	}
}

// TestSeeksLimitWatermarks replaces the filter with each seek, so each one leaves a watermark.
func TestSeeksLimitWatermarks(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		c.end.Store(9)
		first := c.joinWith(c.leader, Join{ID: "first", Layout: Layout{Filters: filters, Slots: 1}})
		first.expect(moment, "0:Leased@0")
		first.hangUp(true)

		start := func(Group) (verify.Position, error) { return verify.Position{Seq: 9}, nil }
		for i := range 2 * maxWatermarks {
			allowed := func(g Group) error {
				if len(g.Watermarks) > maxWatermarks {
					return fmt.Errorf("the group has %d watermarks after %d seeks", len(g.Watermarks), i)
				}
				return nil
			}
			c.must(c.leader.Seek(c.t.Context(), c.write, allowed, name, []string{fmt.Sprint("shop/", i)}, start, nil))
		}
	})
}

// TestSeekKeepsUnverifiedRanges checks that a seek hides no gap of a dropped filter before its position.
func TestSeekKeepsUnverifiedRanges(t *testing.T) {
	g := Group{Filters: []string{"a/**"}}
	g.keepAfterSeek([]Watermark{{
		Layout: Layout{Filters: []string{"b/**"}, Slots: 1}, Seqs: []uint64{50},
		Unverified: []UnverifiedRange{{Filter: "b/**", After: 10, Last: 30}, {Filter: "b/**", After: 20, Last: 40}},
	}}, 20)

	want := []UnverifiedRange{{Filter: "b/**", After: 10, Last: 20}}
	if got := g.Watermarks[0].Unverified; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestSeekIdlesNoMember(t *testing.T) {
	first := func(Group) (verify.Position, error) { return verify.Position{}, nil }
	inCluster(t, 1, func(c *cluster) {
		for _, passive := range []bool{false, true} {
			member := c.joinWith(c.leader, Join{ID: "a", Layout: Layout{Filters: filters}, KeepLayout: passive})
			for _, start := range []func(Group) (verify.Position, error){nil, first} {
				for _, other := range []string{"**", "orders/1"} {
					err := c.leader.Seek(c.t.Context(), c.write, anybody, name, []string{other}, start, nil)
					c.wantError(other, err, ErrFixedFilters)
				}
				c.must(c.leader.Seek(c.t.Context(), c.write, anybody, name, filters, start, nil))
			}
			member.hangUp(true)
		}
	})
}
