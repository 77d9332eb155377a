package monitor

import (
	"cmp"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"sort"

	"chorale/api"
)

// This file builds the map of a subtree: its large entries at all depths. Summing up every entry would take memory in
// proportion to the topics. So a sample of the topics decides which areas the map has, and a second pass over all
// topics computes their exact sums.
//
// The console's topic browser draws the map. An entry is a child in the topic tree, with all topics below it. A branch
// holds the sums of some topics, and a weight is what the map shows as size: bytes, messages or topics.

const (
	// MaxAreas is the highest value of BrowseTopicsRequest.Areas.
	MaxAreas = 500

	samplesPerArea = 16
	maxMapDepth    = 8 // levels below the prefix
	// These sizes are multiples of the smallest entry that gets an area.
	rangeSize  = 6 // of a range of small entries, whose label has two names
	dividedMin = 3 // an area of this size shows its parts
)

// sample picks topics with a probability in proportion to their weight (priority sampling; Duffield, Lund and Thorup,
// 2007).
type sample struct {
	random *rand.Rand
	best   ranking[sampled]
}

type sampled struct {
	name             string
	weight, priority float64
}

func newSample(size int) *sample {
	return &sample{
		random: rand.New(rand.NewPCG(1, 2)), // a fixed seed keeps the map still between refreshes
		best: ranking[sampled]{
			limit: size + 1, compare: func(a, b sampled) int { return cmp.Compare(b.priority, a.priority) },
		},
	}
}

func (s *sample) add(name string, weight uint64) {
	s.best.add(sampled{name, float64(weight), float64(weight) / (1 - s.random.Float64())})
}

// topics returns the sample. Each weight includes the topic's share of those that weren't picked.
func (s *sample) topics() []sampled {
	list := s.best.sorted()
	if len(list) < s.best.limit {
		return list
	}

	list, cut := list[:len(list)-1], list[len(list)-1].priority
	for i := range list {
		list[i].weight = max(list[i].weight, cut)
	}
	return list
}

func weightOf(topics []sampled) (sum float64) {
	for _, t := range topics {
		sum += t.weight
	}
	return sum
}

// area is an entry of the map. If it is divided, each of its topics belongs to one large entry or to one range.
type area struct {
	branch
	large  map[string]*area
	ranges []nameRange // sorted; empty unless the area is divided
}

// nameRange sums up the small entries from start to the start of the next range.
type nameRange struct {
	start  string
	branch // has the name of the first entry
	last   string
}

// divide plans the parts of an area from the sample of its topics. An entry is large if it weighs at least least.
func (a *area) divide(topics []sampled, least float64, depth int) {
	entries := map[string][]sampled{}
	for _, t := range topics {
		child, _ := childOf(a.name, t.name)
		entries[child] = append(entries[child], t)
	}

	a.large = map[string]*area{}
	var small []string
	var smallWeight float64
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		weight := weightOf(entries[name])
		if weight < least {
			small = append(small, name)
			smallWeight += weight
			continue
		}
		a.large[name] = &area{branch: branch{name: name}}
		isTopic := len(entries[name]) == 1 && entries[name][0].name == name
		if weight >= dividedMin*least && depth > 1 && !isTopic {
			a.large[name].divide(entries[name], least, depth-1)
		}
	}

	// The small entries form ranges of about equal weight.
	a.ranges = []nameRange{{}}
	step, before := smallWeight/math.Ceil(smallWeight/(rangeSize*least)), 0.0
	for _, name := range small {
		if before >= step*float64(len(a.ranges)) {
			a.ranges = append(a.ranges, nameRange{start: name})
		}
		before += weightOf(entries[name])
	}
}

// count adds a topic to the area, and to the parts that contain it.
func (a *area) count(topic branch) {
	a.add(topic)
	a.subtree = a.subtree || len(a.name) < len(topic.name)
	if len(a.ranges) == 0 {
		return
	}

	child, _ := childOf(a.name, topic.name)
	if part := a.large[child]; part != nil {
		part.count(topic)
		return
	}

	r := &a.ranges[sort.Search(len(a.ranges), func(i int) bool { return a.ranges[i].start > child })-1]
	r.add(topic)
	r.subtree = r.subtree || len(child) < len(topic.name)
	r.name, r.last = min(cmp.Or(r.name, child), child), max(r.last, child)
}

// parts describes the parts of an area: the large entries, and then the ranges, each sorted by name.
func (a *area) parts(traffic Traffic) (out []*api.Area) {
	for _, name := range slices.Sorted(maps.Keys(a.large)) {
		out = append(out, &api.Area{Sum: traffic.describe(a.large[name].branch)[0], Parts: a.large[name].parts(traffic)})
	}
	for _, r := range a.ranges {
		if r.last == r.name { // a single entry isn't a range
			r.last = ""
		}
		if r.topics > 0 {
			out = append(out, &api.Area{Sum: traffic.describe(r.branch)[0], Last: r.last})
		}
	}
	return out
}
