package check

import (
	"fmt"
	"slices"
	"strings"

	"chorale/jepsen/check/model"
	"chorale/jepsen/history"
)

// This file measures coverage, and finds no anomalies. Bugs often hide where two features act on the same message, for
// example when retention removes the input of a consumer group. The simulation calls Met to learn which such pairs a
// run has exercised.

// features is a set of the product's features.
type features uint16

const (
	publishing features = 1 << iota
	retention
	keepLast
	deletion
	erasure
	groups
	failures // of a handler, with a skip or a dead letter
	seeks
	mirrors
	searches
	timeTravel
	restores
)

var featureNames = []string{
	"publish", "retention", "keep-last", "deletion", "erasure", "group", "failure", "seek", "mirror", "search",
	"past", "restore",
}

// Pair names two features.
type Pair string

func pairOf(i, k int) Pair { return Pair(featureNames[k] + "+" + featureNames[i]) }

// Run is a history with the whole stream of its cluster.
type Run struct {
	History *history.History
	Stream  []history.Message
}

// meetings collects the sets of features that have met.
type meetings struct {
	handled map[uint64]features // by seq
	sets    map[features]bool
}

// Met returns the pairs of features that have met in a run. It isn't enough that both were in use: they must have met
// at one message.
//
//   - Two features that publish or read meet if both have handled the message.
//   - A removal meets a reader if the reader had to pass the message without getting it.
//   - A removal meets publishing, a failure or another removal if it covers their message.
//
// The history of the restored cluster may be nil.
func Met(main, restored Run, mirror history.Mirror, target []history.Message) (pairs []Pair) {
	x := meetings{handled: map[uint64]features{}, sets: map[features]bool{}}
	x.readers(main, 0)
	x.consumers(main)
	x.mirror(mirror, main.Stream, target)
	if restored.History != nil {
		x.readers(restored, restores)
	}

	placed, _ := Place(main.History, main.Stream)
	for _, seq := range slices.Concat(placed.seqs...) {
		x.handled[seq] |= publishing
	}
	for _, m := range selectAll(main.Stream, "**") {
		x.sets[x.handled[m.Seq]] = true
		x.sets[x.handled[m.Seq]&(publishing|failures)|removals(m.Fate)] = true
	}

	for i := range featureNames {
		for k := range i {
			for set := range x.sets {
				if both := features(1<<i | 1<<k); set&both == both {
					pairs = append(pairs, pairOf(i, k))
					break
				}
			}
		}
	}
	return pairs
}

// removals returns the features that have covered a message.
func removals(f history.Fate) (set features) {
	if f.Expired != 0 {
		set |= retention
	}
	if f.Replaced != 0 {
		set |= keepLast
	}
	// Each field is the seq of a removal, or 0. An erasure sets both, so equal seqs mean that there was no plain
	// deletion.
	if f.Deleted != f.Erased {
		set |= deletion
	}
	if f.Erased != 0 {
		set |= erasure
	}
	return set
}

// read notes that a reader has got a message, or has passed it. Only the first removal of a message counts.
func (x meetings) read(reader features, m history.Message, got bool) {
	switch {
	case got:
		x.handled[m.Seq] |= reader
	case m.Removed() && !m.Reserved():
		first := min(m.Expired-1, m.Replaced-1, m.Deleted-1) + 1 // 0 wraps around
		x.sets[reader|removals(m.By(first))] = true
	}
}

func (x meetings) readers(r Run, as features) {
	note := func(reader features, search string, want, got []history.Message) {
		if search != "" {
			reader |= searches
		}
		for _, m := range want {
			if selected(search, m) {
				x.read(reader, m, model.At(got, m.Seq) != nil)
			}
		}
	}

	for _, s := range r.History.Reads {
		if s.Search != "" || as != 0 {
			note(as, s.Search, model.Select(r.Stream, s.Filters, max(s.After, s.Latest), s.To), s.Messages)
		}
	}

	for _, l := range r.History.Looks {
		got := slices.Clone(l.Messages)
		if l.Kind == history.Backward {
			slices.Reverse(got)
		}
		if l.Stopped == nil {
			note(as|timeTravel, l.Search, asked(l, r.Stream), got)
		} else if slices.ContainsFunc(asked(l, r.Stream), func(m history.Message) bool { return m.By(l.Horizon).Lost() }) {
			x.sets[timeTravel|retention] = true
		}
	}
}

func (x meetings) consumers(r Run) {
	w, g := r.History.Work, newGroup(new(findings), r.History, r.Stream)
	for _, in := range selectAll(g.inputs, w.Inputs...) {
		outputs := g.handled[in.Seq]
		switch passed := func(k history.Skip) bool { return k.Seq == in.Seq && k.GapThrough == 0 }; {
		case w.Fails(in) && (len(outputs) > 0 || slices.ContainsFunc(g.Skips, passed)):
			x.read(groups|failures, in, true)
		case g.due(in):
			x.read(groups, in, len(outputs) > 0)
		}

		if w.Fails(in) && g.failsAgain(in) {
			x.sets[failures|seeks] = true
		}

		if n := len(g.Seeks); n > 0 && len(outputs) > 0 {
			k := g.Seeks[n-1]
			if len(outputs) > 1 || (k.To < in.Seq && outputs[0] <= k.Earliest && k.Latest != ^uint64(0)) {
				x.read(seeks, in, len(outputs) > 1)
			}
		}
	}
}

// failsAgain reports whether a bad input was skipped or put aside both before and after a seek.
func (g *group) failsAgain(in history.Message) bool {
	at := slices.Clone(g.handled[in.Seq])
	for _, k := range g.Skips {
		if k.Seq == in.Seq && k.GapThrough == 0 {
			at = append(at, k.End)
		}
	}
	return len(at) > 1 && slices.ContainsFunc(g.Seeks, func(s history.Seek) bool {
		return s.To < in.Seq && slices.Min(at) <= s.Earliest && s.Latest < slices.Max(at)
	})
}

func (x meetings) mirror(m history.Mirror, source, target []history.Message) {
	copied := map[uint64]bool{}
	for _, c := range selectAll(target, "**") {
		copied[originOf(c)] = true
	}
	for _, o := range model.Select(source, m.Filters, 0, m.Done) {
		x.read(mirrors, o, copied[o.Seq])
	}
}

// Meetings counts in how many runs each pair has met.
type Meetings map[Pair]int

// Missing returns the pairs that have never met.
func (m Meetings) Missing() (pairs []Pair) {
	for i := range featureNames {
		for k := range i {
			if m[pairOf(i, k)] == 0 {
				pairs = append(pairs, pairOf(i, k))
			}
		}
	}
	return pairs
}

// String returns a table in Markdown.
func (m Meetings) String() string {
	var b strings.Builder
	row := func(title string, cell func(column int) any) {
		fmt.Fprintf(&b, "| %-9s |", title)
		for k, name := range featureNames[:len(featureNames)-1] {
			fmt.Fprintf(&b, " %*v |", len(name), cell(k))
		}
		b.WriteByte('\n')
	}

	row("", func(k int) any { return featureNames[k] })
	row("---", func(int) any { return "--:" })
	for i := 1; i < len(featureNames); i++ {
		row(featureNames[i], func(k int) any {
			if k >= i {
				return ""
			}
			return m[pairOf(i, k)]
		})
	}
	return b.String()
}
