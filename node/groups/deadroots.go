package groups

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/replica/registers"
	"chorale/node/status/failure"
	"chorale/raftfsm"
)

// A dead letter is a copy of a failed message, so deleting a topic must also delete its letters. A group stores them
// below its dead-letter topic, the root: with the root "failed", those of orders/7 are in failed/_dead/orders/7.
//
// This file keeps one register per root, with the filters of all groups that have used it. The registers outlive the
// groups, because the letters do.

// maxClusterRoots limits the dead-letter topics of a cluster, because LettersOf can compare each with all others.
// Concurrent calls can exceed it by one each.
const maxClusterRoots = 1000

// Groups can read each other's dead letters in a circle, so there can be no end to the letters of letters. These limits
// end the search for them, and keep a deletion small.
const (
	maxReturns       = 4                   // how often the search follows letters that return to the same root
	lettersPerRoot   = 16                  // how many filters it finds, on average over all roots
	maxLetterFilters = 4 * maxClusterRoots // how many it finds in all
)

// deadRoot says that Root/_dead/TOPIC may have dead letters of each TOPIC that the filters match.
type deadRoot struct {
	Root    string   `json:"root"`
	Filters []string `json:"filters"`
}

// below returns the filter for the letters of a filter's topics, or "" if all their names would be too long.
func below(root, filter string) string {
	for _, f := range []string{filter, strings.TrimSuffix(filter, "/**")} {
		if letters := message.Letters(root) + "/" + f; topic.CheckFilters(letters) == nil {
			return letters
		}
	}
	return ""
}

// LetterFilters returns the filters that match the dead letters of some filters' topics.
// They include ROOT/_dead itself, which has the letters of topics whose names are too long to fit below it.
func LetterFilters(filters []string, roots ...string) (all []string) {
	for _, root := range roots {
		all = append(all, message.Letters(root))
		for _, f := range filters {
			if f = below(root, f); f != "" {
				all = append(all, f)
			}
		}
	}
	return all
}

// CheckRoot returns an error that wraps failure.ErrInvalid unless a group with these filters can have this dead-letter
// topic.
func CheckRoot(root string, filters []string) error {
	if err := cmp.Or(topic.Validate(root), topic.Validate(message.Letters(root))); err != nil {
		return fmt.Errorf("%w: the dead-letter topic: %w", failure.ErrInvalid, err)
	}
	if len(root) > MaxNameBytes || topic.Reserved(root) {
		return fmt.Errorf("%w: the name of the dead-letter topic must be at most %d bytes long, and must not begin with _",
			failure.ErrInvalid, MaxNameBytes)
	}

	letters := LetterFilters(filters, root)
	for _, f := range filters {
		if topic.Overlap(f, root+"/**") && slices.ContainsFunc(letters, func(l string) bool { return topic.Overlap(f, l) }) {
			return fmt.Errorf("%w: the group would read its own dead-letter topic %s: choose a topic outside of %s",
				failure.ErrInvalid, root, f)
		}
	}
	return nil
}

// RootUse says that a group is about to store dead letters.
type RootUse struct {
	Group, Root string
	Filters     []string
	End         uint64 // of the stream
}

// UseRoot records a use. That must precede the first letter, or a deletion could miss it. UseRoot asks no other node
// if the use is known.
func (gs *Groups) UseRoot(ctx context.Context, write Write, u RootUse) error {
	if c, err := u.record(gs.State()); err != nil || len(c.Writes) > 0 {
		if _, err := gs.update(ctx, write, u.record); err != nil {
			return err
		}
	}

	if l, err := gs.State().Letters(u.Group); err != nil || slices.Contains(l.Roots, u.Root) {
		return err
	}
	return gs.changeLetters(ctx, write, u.Group, func(l *Letters) error { return l.addRoot(u.Root, u.End) })
}

// record returns the change that adds the group's filters to the root's register. It is empty if they are there.
func (u RootUse) record(s State) (none registers.Change, _ error) {
	key := registers.DeadRoots + url.PathEscape(u.Root)
	known := deadRoot{Root: u.Root}
	r, _ := s.registers.Get(key)
	if r.Version != 0 {
		if err := registers.Decode(r.Value, &known); err != nil {
			return none, err
		}
	} else if s.countRoots() >= maxClusterRoots {
		return none, fmt.Errorf("%w: the cluster has %d dead-letter topics, which is the limit: let groups share one, "+
			"or remove that of a deleted group with chorale delete 'TOPIC/**' --erase", ErrFull, maxClusterRoots)
	}

	all := slices.Concat(known.Filters, u.Filters)
	filters, err := Canonical(all)
	if err != nil { // there are too many, so widen each to its first level
		for i, f := range all {
			all[i] = strings.TrimPrefix(topic.Head(f, 1)+"/**", "**/")
		}
		slices.Sort(all)
		filters, err = Canonical(slices.Compact(all))
	}
	if err != nil || slices.Equal(filters, known.Filters) {
		return none, err
	}

	known.Filters = filters
	return registers.Change{Writes: []message.Write{{Key: key, Value: registers.Encode(known), Expected: &r.Version}}}, nil
}

func (s State) countRoots() (n int) {
	for range s.registers.Below(registers.DeadRoots) {
		n++
	}
	return n
}

// LettersOf returns filters for the dead letters that any group may have made of a filter's topics, and for the dead
// letters of those. It leaves out what the filter matches itself.
func (s State) LettersOf(filter string) ([]string, error) {
	var roots []deadRoot
	for key, r := range s.registers.Below(registers.DeadRoots) {
		var root deadRoot
		if err := registers.Decode(r.Value, &root); err != nil {
			return nil, fmt.Errorf("read %s: %w", key, err)
		}
		roots = append(roots, root)
	}
	return followLetters(filter, roots), nil
}

// followLetters searches breadth first, so it has found the more direct copies when it reaches a limit.
func followLetters(filter string, roots []deadRoot) (found []string) {
	// A step has a filter for copies, and the indexes of the roots through which those copies have gone.
	type step struct {
		filter string
		path   []int
	}
	returns := make([]int, len(roots))
	limit := min(lettersPerRoot*len(roots), maxLetterFilters)

	for queue := []step{{filter: filter}}; len(queue) > 0; queue = queue[1:] {
		from := queue[0]
		for i, root := range roots {
			letters := root.lettersOf(from.filter)
			if letters == "" || topic.Covers(filter, letters) || slices.Contains(found, letters) {
				continue
			}

			if isCircle := slices.Contains(from.path, i); isCircle {
				returns[i]++
				if returns[i] > maxReturns {
					continue
				}
			}

			found = append(found, letters)
			if len(found) == limit {
				return found
			}
			queue = append(queue, step{letters, append(slices.Clone(from.path), i)})
		}
	}
	return found
}

// RootsAsOf returns the registers on which LettersOf depends.
func (s State) RootsAsOf() raftfsm.RegistersAsOf {
	return raftfsm.RegistersAsOf{Prefix: registers.DeadRoots, Version: s.registers.Version()}
}

// lettersOf returns one filter for the letters of a filter's topics, or "" if there can be none.
func (r deadRoot) lettersOf(filter string) (letters string) {
	for _, f := range r.Filters {
		switch both := topic.Intersect(f, filter); {
		case both == "":
		case letters != "":
			return below(r.Root, filter)
		default:
			letters = below(r.Root, both)
		}
	}
	return letters
}

// ForgetRoots deletes the records of the dead-letter topics that an erasure has emptied, unless a group has them.
func (gs *Groups) ForgetRoots(ctx context.Context, erased string) error {
	s := gs.State()
	for key, r := range s.registers.Below(registers.DeadRoots) {
		var root deadRoot
		if registers.Decode(r.Value, &root) != nil || !topic.Covers(erased, root.Root+"/**") || s.usesRoot(root.Root) {
			continue
		}
		if _, err := gs.o.Write(ctx, []message.Entry{message.Write{Key: key, Expected: &r.Version}.Entry()}); err != nil {
			return err
		}
	}
	return nil
}

func (s State) usesRoot(root string) bool {
	for _, r := range s.registers.Below(registers.DeadLetters) {
		var l Letters
		if registers.Decode(r.Value, &l) != nil || slices.Contains(l.Roots, root) {
			return true
		}
	}
	return false
}

// WaitingIn returns the groups whose waiting letters the tombstones of a deletion may have taken.
func (s State) WaitingIn(tombstones []*retention.Tombstone) (names []string) {
	for key, r := range s.registers.Below(registers.DeadLetters) {
		var l Letters
		takes := func(n *retention.Tombstone) bool {
			return n.Last > l.ClosedThrough && slices.ContainsFunc(LetterFilters([]string{"**"}, l.Roots...), n.Overlaps)
		}
		if registers.Decode(r.Value, &l) == nil && l.Waiting > 0 && slices.ContainsFunc(tombstones, takes) {
			name, _ := url.PathUnescape(strings.TrimPrefix(key, registers.DeadLetters)) // lettersKey has made it
			names = append(names, name)
		}
	}
	return names
}
