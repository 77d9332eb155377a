package layout

import "chorale/internal/topic"

// This file builds the topic tree that `chorale split` shows with --html or --json. Each cell says in which stores its
// topics are, under the split by three levels and under the adaptive split.

// detail keeps the page small. In a tree with more topics than this, neighbours share a cell as long as they have less
// than 1/detail of all bytes.
const detail = 2000

// Cell is a topic, a subtree, or a group of small neighbours.
type Cell struct {
	Name   string `json:"name,omitempty"` // empty for the root and for a group
	Topics int    `json:"topics"`
	Bytes  uint64 `json:"bytes"`

	ThreeLevels Placement `json:"three_levels"`
	// EqualAdaptive is for the adaptive split with up to as many stores as three levels make.
	EqualAdaptive Placement `json:"equal_adaptive"`
	// Adaptive is for the history's own adaptive split.
	Adaptive Placement `json:"adaptive"`

	// Wasted has an element for each of Comparison.Waste, if the cell is a single topic that was measured.
	Wasted []uint64 `json:"wasted_bytes,omitempty"`
	// Children are in tree order. If there are any, they have all topics of the cell.
	Children []Cell `json:"children,omitempty"`
}

// Placement says which stores have the topics of a cell. Stores are numbered from 1.
type Placement struct {
	First int    `json:"first_store"`
	Last  int    `json:"last_store"`
	Bytes uint64 `json:"store_bytes,omitempty"` // of the whole store, if there is only one
}

// tree builds cells. The arguments from and to of its methods stand for volumes[from:to].
type tree struct {
	volumes                []Volume
	fixed, equal, adaptive split
	wasted                 map[string][]uint64
	bytesBefore            []uint64 // prefix sums of the volumes
}

func newTree(volumes []Volume, fixed, equal, adaptive split, wasted map[string][]uint64) Cell {
	t := tree{volumes: volumes, fixed: fixed, equal: equal, adaptive: adaptive, wasted: wasted, bytesBefore: []uint64{0}}
	for i, v := range volumes {
		t.bytesBefore = append(t.bytesBefore, t.bytesBefore[i]+v.Bytes)
	}

	root := t.cell(0, len(volumes))
	root.Children = t.children(0, len(volumes), 1)
	return root
}

// children divides the topics of a subtree by their first depth levels.
func (t tree) children(from, to, depth int) []Cell {
	var cells []Cell
	for from < to {
		subtreeEnd := t.subtreeEnd(from, to, depth)
		end := subtreeEnd
		for end < to {
			next := t.subtreeEnd(end, to, depth)
			if !t.small(from, next) {
				break
			}
			end = next
		}

		c := t.cell(from, end)
		switch name := t.volumes[from].Topic; {
		case c.Topics == 1:
			c.Name = name
			c.Wasted = t.wasted[name]
		case end == subtreeEnd:
			c.Name = topic.Head(name, depth)
			if !t.small(from, end) {
				c.Children = t.children(from, end, depth+1)
			}
		}

		cells = append(cells, c)
		from = end
	}
	return cells
}

// subtreeEnd returns the end of the topics that share depth levels with the first one.
func (t tree) subtreeEnd(from, to, depth int) int {
	end := from + 1
	for end < to && topic.CommonLevels(t.volumes[from].Topic, t.volumes[end].Topic) >= depth {
		end++
	}
	return end
}

// small reports whether some topics can be drawn as one cell. Such a cell never hides one of History.Cuts.
func (t tree) small(from, to int) bool {
	inOneStore := t.adaptive.storeOf[from] == t.adaptive.storeOf[to-1]
	return len(t.volumes) > detail && inOneStore && t.bytes(from, to) <= t.bytes(0, len(t.volumes))/detail
}

func (t tree) bytes(from, to int) uint64 { return t.bytesBefore[to] - t.bytesBefore[from] }

func (t tree) cell(from, to int) Cell {
	return Cell{
		Topics:        to - from,
		Bytes:         t.bytes(from, to),
		ThreeLevels:   t.fixed.placement(from, to),
		EqualAdaptive: t.equal.placement(from, to),
		Adaptive:      t.adaptive.placement(from, to),
	}
}
