package groups

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"chorale/api"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/replica/registers"
)

const (
	maxFloors = 16
	// maxDoubtsBytes limits the doubts of a floor. Beyond it, one stands for all.
	maxDoubtsBytes = 6 << 10
	// keepDropped is how long a group remembers where it has stopped in topics that it no longer reads.
	keepDropped = 7 * 24 * time.Hour
)

// Floor says how far a group has got with one layout; see api.Floor.
type Floor struct {
	Layout Layout        `json:"layout"`
	Since  uint64        `json:"since,omitzero"`
	Seqs   []uint64      `json:"seqs"`
	Doubts []Doubt       `json:"doubts,omitempty"`
	Used   time.Duration `json:"used"` // the cluster's uptime when the group last had or planned the layout
}

func (f Floor) highest() uint64 { return max(f.Since, slices.Max(f.Seqs)) }

// lowest returns the seq up to which all slots have dealt with all messages and gaps.
func (f Floor) lowest() uint64 {
	seq := slices.Min(f.Seqs)
	for _, d := range f.Doubts {
		seq = min(seq, d.After)
	}
	return seq
}

// Doubt is a range in which a gap may be unreported; see api.Doubt.
type Doubt struct {
	Slot   *uint32 `json:"slot,omitzero"`
	Filter string  `json:"filter"`
	After  uint64  `json:"after"`
	Last   uint64  `json:"last"`
}

// merge returns a doubt that covers all.
func merge(doubts []Doubt) Doubt {
	all := doubts[0]
	all.Slot = nil
	for _, d := range doubts {
		all.After, all.Last = min(all.After, d.After), max(all.Last, d.Last)
		if d.Filter != all.Filter {
			all.Filter = retention.WholeStream
		}
	}
	return all
}

// useFloor returns the floor of a layout, which the caller may change. If there is none, it adds one.
func (g *Group) useFloor(l Layout, since uint64, now time.Duration) *Floor {
	g.Floors = slices.Clone(g.Floors)
	i := slices.IndexFunc(g.Floors, func(f Floor) bool { return f.Layout.equal(l) })
	if i < 0 {
		i = len(g.Floors)
		g.Floors = append(g.Floors, Floor{Layout: l, Since: since, Seqs: make([]uint64, l.Slots)})
	}
	g.Floors[i].Used = now
	return &g.Floors[i]
}

// raiseFloor records the positions of the slots in the floor of the group's layout, and returns it.
func (g *Group) raiseFloor(slots []Slot, now time.Duration) Floor {
	f := g.useFloor(g.layout(), 0, now)
	f.Seqs = slices.Clone(f.Seqs)
	f.Doubts = slices.DeleteFunc(slices.Clone(f.Doubts), func(d Doubt) bool {
		concerned := slots
		if d.Slot != nil {
			concerned = slots[*d.Slot:][:1]
		}
		return !slices.ContainsFunc(concerned, func(s Slot) bool { return s.Position.Checked() < d.Last })
	})
	for i, s := range slots {
		for _, span := range s.Position.Doubts() {
			if after := max(span.After, f.Seqs[i]); after < span.Last {
				f.Doubts = append(f.Doubts, Doubt{Slot: new(uint32(i)), Filter: span.Filter, After: after, Last: span.Last})
			}
		}
		f.Seqs[i] = max(f.Seqs[i], s.Position.Seq)
	}
	if len(registers.Encode(f.Doubts)) > maxDoubtsBytes {
		f.Doubts = []Doubt{merge(f.Doubts)}
	}
	return *f
}

// prepareFloors makes sure that the next layout has a floor, so that its new topics begin after the seq "end".
func (g *Group) prepareFloors(slots []Slot, next Layout, end uint64, now time.Duration) error {
	g.dropFloors(g.raiseFloor(slots, now), now)
	g.useFloor(next, end, now)
	if len(g.Floors) > maxFloors {
		return fmt.Errorf("%w: %s has had %d layouts without catching up: keep the layout, and see chorale groups show",
			ErrFull, g.Name, maxFloors)
	}
	return nil
}

// dropFloors drops what the current floor makes needless, once it is above all others. The floors with topics that the
// group no longer reads only go together: a lower one that stayed would repeat messages.
func (g *Group) dropFloors(current Floor, now time.Duration) {
	low := current.lowest()
	former := func(f Floor) bool { return !f.Layout.equal(current.Layout) }
	if current.Since > low || slices.ContainsFunc(g.Floors, func(f Floor) bool { return former(f) && f.highest() > low }) {
		return
	}
	dropped := func(filter string) bool {
		return !slices.ContainsFunc(g.Filters, func(own string) bool { return topic.Covers(own, filter) })
	}
	g.Floors = slices.DeleteFunc(g.Floors, func(f Floor) bool {
		return former(f) && !slices.ContainsFunc(f.Layout.Filters, dropped)
	})
	recent := func(f Floor) bool { return former(f) && now-f.Used < keepDropped }
	if len(g.Floors) >= maxFloors || !slices.ContainsFunc(g.Floors, recent) {
		g.Floors = []Floor{current}
	}
}

// startAfter returns the position at which all slots of a new layout begin.
func (g Group) startAfter(former []Slot) verify.Position {
	floors, seq := verify.NewPassed(&api.Passed{Floors: g.describeFloors()}), uint64(math.MaxUint64)
	for _, filter := range g.Filters {
		seq = min(seq, floors.Checked(filter))
	}
	p := slices.MinFunc(former, func(a, b Slot) int { return cmp.Compare(a.Position.Seq, b.Position.Seq) }).Position
	p.Spans = nil // the slots find them again
	return p.At(seq)
}

func (g Group) describeFloors() (out []*api.Floor) {
	for _, f := range g.Floors {
		one := &api.Floor{Filters: f.Layout.Filters, KeyLevels: uint32(f.Layout.KeyLevels), Since: f.Since, Seqs: f.Seqs}
		for _, d := range f.Doubts {
			one.Doubts = append(one.Doubts, &api.Doubt{Slot: d.Slot, Filter: d.Filter, After: d.After, Last: d.Last})
		}
		out = append(out, one)
	}
	return out
}

// Passed returns what the group has dealt with after the positions of the given slots, or nil.
func (g Group) Passed(slots ...Slot) *api.Passed {
	after := uint64(math.MaxUint64)
	for _, s := range slots {
		after = min(after, s.Position.Checked())
	}
	var out api.Passed
	if slices.ContainsFunc(g.Floors, func(f Floor) bool { return f.highest() > after }) {
		out.Floors = g.describeFloors()
	}
	for _, s := range g.Skips {
		if s.GapThrough > after || s.GapThrough == 0 && s.Seq > after {
			out.Skips = append(out.Skips, s.Describe())
		}
	}
	if out.Floors == nil && out.Skips == nil {
		return nil
	}
	return &out
}
