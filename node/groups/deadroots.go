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

// maxClusterRoots limits the dead-letter topics of a cluster, because a deletion can need one filter for each.
// Concurrent calls can exceed it by one each.
const maxClusterRoots = 1000

// deadRoot says that Root/_dead/TOPIC may have dead letters of each TOPIC that the filters match.
type deadRoot struct {
	Root    string   `json:"root"`
	Filters []string `json:"filters"`
}

// mayCopy reports whether letters may be copies of the messages of a topic, or of any of a filter's topics. Only a
// message's first letter is a copy. If a group fails on failed/_dead/orders/7, its own letter has nothing but the seq.
//
// Groups can read each other's letters in a circle, so a deletion couldn't list all copies of copies. Even one more
// step is too much: if 1,000 groups read each other's letters, one deletion would need a million filters.
func mayCopy(filter string) bool { return !message.HasLetters(filter) }

// below returns where a root has the copies of a topic, or of a filter's topics. The result is "" if there can be none,
// because mayCopy forbids them or all their names would be too long.
//
// NewLetter stores a copy where this function says, and LettersOf looks there. So a deletion can't miss a copy.
func below(root, filter string) string {
	if !mayCopy(filter) {
		return ""
	}

	for _, f := range []string{filter, strings.TrimSuffix(filter, "/**")} {
		if letters := message.Letters(root) + "/" + f; topic.CheckFilters(letters) == nil {
			return letters
		}
	}
	return ""
}

// LetterFilters returns the filters that match the dead letters of some filters' topics.
// They include ROOT/_dead itself, which has the letters that are no copies; see NewLetter.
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
	if c, err := u.change(gs.State()); err == nil && len(c.Writes) == 0 {
		return nil
	}
	_, err := gs.update(ctx, write, u.change)
	return err
}

// change returns the change that notes the use in the registers of the root and of the group.
func (u RootUse) change(s State) (none registers.Change, _ error) {
	g, groupErr := s.Group(u.Group)
	l, err := s.Letters(u.Group)
	if err = cmp.Or(groupErr, err); err != nil {
		return none, err
	}
	record, hasNewFilters, err := u.record(s)
	if err != nil {
		return none, err
	}

	isNewToGroup := !slices.Contains(l.Roots, u.Root)
	if !isNewToGroup && !hasNewFilters {
		return none, nil
	}
	if err := l.addRoot(u.Root, u.End); err != nil {
		return none, err
	}

	// The root's register is written even if it has the filters, because ForgetRoots must see that it has a new user.
	return registers.Change{Writes: []message.Write{record, l.write(u.Group), g.unchanged()}}, nil
}

// record returns the write that adds the group's filters to the root's register, and whether any are missing there.
func (u RootUse) record(s State) (none message.Write, hasNewFilters bool, _ error) {
	key := registers.DeadRoots + url.PathEscape(u.Root)
	known := deadRoot{Root: u.Root}
	r, _ := s.registers.Get(key)
	if r.Version != 0 {
		if err := registers.Decode(r.Value, &known); err != nil {
			return none, false, err
		}
	} else if s.countRoots() >= maxClusterRoots {
		return none, false, fmt.Errorf("%w: the cluster has %d dead-letter topics, which is the limit: "+
			"let groups share one, or remove that of a deleted group with chorale delete 'TOPIC/**' --erase --forgotten",
			ErrFull, maxClusterRoots)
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
	if err != nil {
		return none, false, err
	}

	value := registers.Encode(deadRoot{Root: u.Root, Filters: filters})
	return message.Write{Key: key, Value: value, Expected: &r.Version}, !slices.Equal(filters, known.Filters), nil
}

func (s State) countRoots() (n int) {
	for range s.registers.Below(registers.DeadRoots) {
		n++
	}
	return n
}

// LettersOf returns filters for all copies that any group may have made of a filter's topics. It leaves out what the
// filter matches itself. One filter per root is enough, because no copy is copied again; see mayCopy.
func (s State) LettersOf(filter string) (found []string, _ error) {
	for key, r := range s.registers.Below(registers.DeadRoots) {
		var root deadRoot
		if err := registers.Decode(r.Value, &root); err != nil {
			return nil, fmt.Errorf("read %s: %w", key, err)
		}
		if letters := root.lettersOf(filter); letters != "" && !topic.Covers(filter, letters) {
			found = append(found, letters)
		}
	}
	return found, nil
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
//
// The state must be from before the erasure. A group that has begun to use a root since then may have stored new
// letters. It has also written the root's register, so the condition of the write fails, and the record stays.
func (gs *Groups) ForgetRoots(ctx context.Context, before State, erased string) error {
	for key, r := range before.registers.Below(registers.DeadRoots) {
		var root deadRoot
		isEmptied := registers.Decode(r.Value, &root) == nil && topic.Covers(erased, root.Root+"/**")
		if !isEmptied || before.usesRoot(root.Root) {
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
