package members

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// life is the history of a node ID in the model.
type life struct {
	owner     Incarnation // the directory that stands for the id, 0: none or not known
	member    bool        // somebody does
	gone      bool        // somebody was removed, once
	last      Incarnation // the directory that was removed last
	wantsVote bool        // of the member
}

// world is the model: the rules as a person would say them, one after the other.
type world map[string]*life

func (w world) apply(c Change) error {
	l := w[c.ID]
	if l == nil {
		l = &life{}
	}
	unknownID := w[c.ID] == nil

	switch c.Op {
	case Join:
		switch {
		case l.member && l.owner == c.Incarnation:
			return nil
		case l.member && l.owner == 0 && c.HasData:
			l.owner = c.Incarnation // it introduces itself
			return nil
		case l.member:
			return ErrOtherDirectory
		case c.HasData && !unknownID, l.gone && l.last == c.Incarnation:
			return ErrRemoved
		}
		l.wantsVote = c.Voter
		l.member = true
		l.owner = c.Incarnation

	case Remove, SetVoter:
		if !l.member && !unknownID {
			return ErrRemoved
		}
		if c.Op == SetVoter {
			l.member, l.wantsVote = l.member || unknownID, c.Voter
			break
		}
		l.last = l.owner
		l.gone = true
		l.member = false
		l.owner = 0
	}

	w[c.ID] = l
	return nil
}

func (w world) String() string {
	var lines []string
	for id, l := range w {
		if l.member {
			lines = append(lines, fmt.Sprintf("%s directory %d voter %v", id, l.owner, l.wantsVote))
		}
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

// show is the list as the model is shown.
func show(list List) string {
	var lines []string
	for _, m := range list {
		if !m.Removed {
			lines = append(lines, fmt.Sprintf("%s directory %d voter %v", m.ID, m.Incarnation, m.Voter))
		}
	}
	return strings.Join(lines, "\n")
}

// TestModel compares the list with the model after random changes. A removed data directory must never
// return, and an empty one must never replace a member that may have voted.
func TestModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var list List
		w := world{}
		removed := map[string]bool{} // id and directory

		for index := uint64(1); index < 60; index++ {
			c := Change{
				Op: Op(rapid.IntRange(1, 3).Draw(t, "op")), ID: rapid.SampledFrom([]string{"a", "b", "b.c", "d-1"}).Draw(t, "id"),
				Voter: rapid.Bool().Draw(t, "voter"),
			}
			switch c.Op {
			case Join:
				c.Incarnation = Incarnation(rapid.IntRange(1, 4).Draw(t, "directory"))
				c.HasData = rapid.Bool().Draw(t, "data")
			case Remove:
				c.Voter = false
			}

			// The list must answer like the model, and never change in place.
			before := slices.Clone(list)
			was, _ := list.Find(c.ID)
			next, err := list.Apply(index, c)
			if want := w.apply(c); !errors.Is(err, want) || err != nil && want == nil {
				t.Fatalf("%+v of %+v: %v, the model says %v", c, was, err, want)
			}
			if !slices.Equal(list, before) || err != nil && !slices.Equal(next, before) {
				t.Fatal("a list was changed in place, or by what was refused")
			}

			list = next
			if got, want := show(list), w.String(); got != want {
				t.Fatalf("%+v makes\n%s\nthe model has\n%s", c, got, want)
			}

			is, _ := list.Find(c.ID)
			if c.Op == Remove && err == nil && was.Incarnation != 0 {
				removed[fmt.Sprint(c.ID, was.Incarnation)] = true
			}
			// A directory is remembered as removed until another one has joined; whoever held it
			// then is refused because it is another directory.
			if c.Op == Join && err == nil && c.HasData && removed[fmt.Sprint(c.ID, c.Incarnation)] &&
				is.Incarnation == c.Incarnation && was.Incarnation != c.Incarnation {
				t.Fatalf("%s came back with a directory that was removed", c.ID)
			}
		}
	})
}

// TestLimits: the list is bounded, and what it forgets is the oldest removal.
func TestLimits(t *testing.T) {
	var list List
	index := uint64(0)
	must := func(c Change) {
		t.Helper()
		index++
		var err error
		if list, err = list.Apply(index, c); err != nil {
			t.Fatal(err)
		}
	}
	id := func(i int) string { return fmt.Sprintf("n%04d", i) }

	// Fill the cluster.
	for i := range MaxLive {
		must(Change{Op: Join, ID: id(i), Incarnation: 1})
	}
	if _, err := list.Apply(999, Change{Op: Join, ID: "x", Incarnation: 1}); !errors.Is(err, ErrFull) {
		t.Errorf("one too many: %v", err)
	}

	// Replace members until ten records too many have been made.
	for i := MaxLive; i < MaxRecords+10; i++ {
		must(Change{Op: Remove, ID: id(i - MaxLive)})
		must(Change{Op: Join, ID: id(i), Incarnation: 1})
	}
	if len(list) != MaxRecords {
		t.Errorf("%d records", len(list))
	}

	// The ten that were removed first are forgotten.
	for i := range 11 {
		if _, known := list.Find(id(i)); known != (i >= 10) {
			t.Errorf("%s is remembered: %v", id(i), known)
		}
	}
}

// TestValidID checks that IDs are safe to use in file names, flags and tables.
func TestValidID(t *testing.T) {
	for id, want := range map[string]bool{
		"a": true, "N1": true, "n-1.example_org": true, strings.Repeat("x", 63): true,
		"": false, "-a": false, ".": false, "a b": false, "a/b": false, "ä": false, strings.Repeat("x", 64): false,
	} {
		if ValidID(id) != want {
			t.Errorf("%q", id)
		}
	}
}

// TestAlone checks that Alone removes all other nodes. The survivor must not be a removed node or have another data
// directory.
func TestAlone(t *testing.T) {
	l := List{}
	for i, c := range []Change{
		{Op: Join, ID: "a", Incarnation: 1, Voter: true, HasData: true},
		{Op: Join, ID: "b", Incarnation: 2, Voter: true, HasData: true},
		{Op: Join, ID: "r", Incarnation: 3},
		{Op: Join, ID: "x", Incarnation: 4},
		{Op: Remove, ID: "x"},
	} {
		var err error
		if l, err = l.Apply(uint64(i+1), c); err != nil {
			t.Fatal(err)
		}
	}

	// The non-voter r survives. The node c is only in Raft's configuration.
	alone, err := l.Alone(9, "r", 3, []string{"a", "b", "c", "r"})
	if err != nil {
		t.Fatal(err)
	}
	want := List{
		{ID: "a", Incarnation: 1, Removed: true, Changed: 9},
		{ID: "b", Incarnation: 2, Removed: true, Changed: 9},
		{ID: "c", Removed: true, Changed: 9},
		{ID: "r", Incarnation: 3, Voter: true, Changed: 9},
		{ID: "x", Incarnation: 4, Removed: true, Changed: 5},
	}
	if !slices.Equal(alone, want) {
		t.Errorf("%v, want %v", alone, want)
	}

	// Repeating it changes nothing.
	if again, err := alone.Alone(10, "r", 3, []string{"r"}); err != nil || !slices.Equal(again, want) {
		t.Errorf("once more: %v, %v", again, err)
	}

	// These nodes can't be the survivor.
	if _, err := l.Alone(9, "x", 4, nil); !errors.Is(err, ErrRemoved) {
		t.Errorf("who was removed: %v", err)
	}
	if _, err := l.Alone(9, "b", 5, nil); !errors.Is(err, ErrOtherDirectory) {
		t.Errorf("another directory: %v", err)
	}
}
