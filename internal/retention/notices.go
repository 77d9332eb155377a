package retention

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"strings"

	"chorale/internal/topic"
)

const (
	// MaxNotices limits a list of notices. A longer list is reduced to fewerNotices, so that merges are rare.
	MaxNotices, fewerNotices = 1000, 750
	// NamedTopics is the number of topics up to which a deletion leaves an exact notice for each.
	NamedTopics = 8
)

// Notice tells subscribers that topics were deleted. They match Filter, and their messages had seqs from First to Last.
// If Filter has wildcards, it may also match topics that weren't deleted.
type Notice struct {
	Number uint64 `json:"number,omitzero"` // of the deletion, or of the newest one if several were merged
	Filter string `json:"filter,omitzero"`
	First  uint64 `json:"first,omitzero"`
	Last   uint64 `json:"last,omitzero"`
	// LastFirst is the highest First of the notices that were merged into this one, or 0.
	LastFirst uint64 `json:"last_first,omitzero"`
	// At is where the stream ended at the time of the deletion, or of the newest one if several were merged.
	At uint64 `json:"at,omitzero"`
}

// BeginsAfter reports whether the notice, or one that was merged into it, has only messages after seq.
func (n *Notice) BeginsAfter(seq uint64) bool { return max(n.First, n.LastFirst) > seq }

func noticesOf(number, at uint64, filter string, topics []Deleted) (out []*Notice) {
	if len(topics) <= NamedTopics {
		for _, t := range topics {
			// without the clone, the name would pin a page of the topic table
			out = append(out, &Notice{Number: number, Filter: strings.Clone(t.Name), First: t.First, Last: t.Last, At: at})
		}
		return out
	}
	all := &Notice{Number: number, Filter: filter, First: topics[0].First, At: at}
	for _, t := range topics {
		all.First, all.Last = min(all.First, t.First), max(all.Last, t.Last)
	}
	return []*Notice{all}
}

// Widen returns the list itself if it has at most MaxNotices. Otherwise it returns a shorter list, sorted by Number, in
// which wider notices stand for several of the given ones. The result depends only on the argument.
func Widen(list []*Notice) []*Notice {
	if len(list) <= MaxNotices {
		return list
	}
	out := widen(slices.Clone(list), 0, fewerNotices)
	slices.SortStableFunc(out, func(a, b *Notice) int { return cmp.Compare(a.Number, b.Number) })
	return out
}

// widen reduces the notices of one subtree, whose filters agree in the given number of levels. As in coarsen, the
// children share the limit. So a team that deletes many topics doesn't make the notices of other teams less exact.
func widen(list []*Notice, levels, limit int) (out []*Notice) {
	if len(list) <= limit {
		return list
	}
	children := map[string][]*Notice{}
	for _, n := range list {
		name := topic.Head(n.Filter, levels+1)
		children[name] = append(children[name], n)
	}
	if len(children) > limit || levels > topic.MaxLevels {
		return mergeOldest(list, limit)
	}
	smallestFirst := slices.SortedFunc(maps.Keys(children), func(a, b string) int {
		return cmp.Or(cmp.Compare(len(children[a]), len(children[b])), strings.Compare(a, b))
	})
	for i, name := range smallestFirst {
		kept := widen(children[name], levels+1, limit/(len(children)-i))
		out = append(out, kept...)
		limit -= len(kept)
	}
	return out
}

// mergeOldest merges the notices that end earliest, because the fewest subscribers are that far behind.
func mergeOldest(list []*Notice, limit int) []*Notice {
	slices.SortStableFunc(list, func(a, b *Notice) int { return cmp.Compare(a.Last, b.Last) })
	oldest, rest := list[:len(list)-limit+1], list[len(list)-limit+1:]
	all := *oldest[0]
	for _, n := range oldest {
		all = Notice{
			Number: max(all.Number, n.Number), Filter: enclose(all.Filter, n.Filter),
			First: min(all.First, n.First), Last: n.Last, LastFirst: max(all.LastFirst, n.First, n.LastFirst),
			At: max(all.At, n.At),
		}
	}
	return append([]*Notice{&all}, rest...)
}

// enclose returns a filter that matches all that two filters match.
func enclose(f, g string) string {
	if f == g {
		return f
	}
	a, b := strings.Split(f, "/"), strings.Split(g, "/")
	common := 0
	for common < min(len(a), len(b)) && a[common] == b[common] {
		common++
	}
	return strings.Join(append(a[:common], WholeStream), "/")
}

// maskMark begins each level of a masked filter. No topic can have this character.
const maskMark = "\x01"

// mask replaces each level of a filter that isn't a wildcard with 24 bits of its hash. That is enough to tell whom a
// notice concerns, and too little to find the name. The result is Internal if the filter is.
func mask(filter string) string {
	levels := strings.Split(filter, "/")
	for i, level := range levels {
		if !strings.HasPrefix(level, "*") {
			levels[i] = fmt.Sprintf("%s%06x", maskMark, crc32.ChecksumIEEE([]byte(level))>>8)
		}
	}
	if Internal(filter) {
		levels[0] = "_" + levels[0]
	}
	return strings.Join(levels, "/")
}

// Masked reports whether Filter has hashes instead of names; see Deletions.Masked.
func (n *Notice) Masked() bool { return strings.Contains(n.Filter, maskMark) }

// Internal reports whether a topic, or all that a filter matches, belongs to the cluster's own bookkeeping. A filter
// that begins with a wildcard neither deletes such topics nor is told of their deletion.
func Internal(filter string) bool { return strings.HasPrefix(filter, "_") }

// Audience decides which notices concern a subscriber. It is not safe for concurrent use.
type Audience struct {
	Filters *topic.Filters

	masked []string // the result of mask for each filter; filled on demand
}

// Concerned returns a filter for the subscriber's topics that a notice may be about, or "" if there are none. The
// result matches nothing that the subscriber's filters don't, unless several of them overlap the notice.
func (a *Audience) Concerned(n *Notice) (filter string) {
	own := a.Filters.Canonical()
	if !n.Masked() && !strings.Contains(n.Filter, "*") && !a.Filters.Match(n.Filter) {
		return ""
	}
	if n.Masked() && a.masked == nil {
		for _, f := range own {
			a.masked = append(a.masked, mask(f))
		}
	}
	for i, f := range own {
		var both string
		switch {
		case Internal(n.Filter) && !Internal(f):
		case !n.Masked():
			both = topic.Intersect(f, n.Filter)
		case topic.Overlap(a.masked[i], n.Filter):
			both = f
		}
		if both != "" {
			filter = enclose(cmp.Or(filter, both), both)
		}
	}
	return filter
}

// Last returns the highest Last of the notices that concern the subscriber, or the seq "after" if that is higher.
func (a *Audience) Last(d *Deletions, after uint64) uint64 {
	for _, n := range slices.Backward(d.Since(0)) {
		if n.Last > after && a.Concerned(n) != "" {
			after = n.Last
		}
	}
	return after
}
