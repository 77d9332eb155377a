package groups

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"chorale/internal/topic"
	"chorale/internal/verify"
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
// when it was first asked for.
func TestWatermarks(t *testing.T) {
	choices := [][]string{{"a/**"}, {"a/**", "b/**"}, {"*/1/*"}, {"b/*/x"}, {"**"}, {"a/1/x", "c/**"}}
	for seed := range uint64(300) {
		r, now := rand.New(rand.NewPCG(seed, 0)), time.Hour
		g, slots := Group{Filters: choices[0], Assigned: []string{""}}, make([]Slot, 1)
		asked, stream, owed := slices.Clone(g.Filters), []string{""}, map[string][]uint64{}
		matches := func(filters []string, name string) bool {
			return slices.ContainsFunc(filters, func(f string) bool { return topic.Covers(f, name) })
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
				}
			}
		}
		change := func(next Layout, finish bool) {
			if err := g.prepareWatermarks(slots, next, uint64(len(stream)-1), now); err != nil {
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

func TestSeekIdlesNoMember(t *testing.T) {
	first := func(Group) (verify.Position, error) { return verify.Position{}, nil }
	inCluster(t, 1, func(c *cluster) {
		for _, passive := range []bool{false, true} {
			member := c.joinWith(c.leader, Join{ID: "a", Layout: Layout{Filters: filters}, KeepLayout: passive})
			for _, start := range []func(Group) (verify.Position, error){nil, first} {
				for _, other := range []string{"**", "orders/1"} {
					err := c.leader.Seek(c.t.Context(), c.write, anybody, name, []string{other}, start)
					c.wantError(other, err, ErrFixedFilters)
				}
				c.must(c.leader.Seek(c.t.Context(), c.write, anybody, name, filters, start))
			}
			member.hangUp(true)
		}
	})
}
