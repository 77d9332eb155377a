package members

import (
	"errors"
	"testing"

	"pgregory.net/rapid"
)

// TestCopies starts copies of a data directory in random order, and drops some answers to their
// registrations. The copy that registered last must be the member. All others, and only they, must find that
// they are superseded.
func TestCopies(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		type copied struct {
			Directory
			id int // of the line of copies that shares all start IDs
		}
		list, err := List(nil).Apply(1, Change{Op: Join, ID: "a", Incarnation: 7, HasData: true})
		if err != nil {
			t.Fatal(err)
		}
		copies := []copied{{Directory{Incarnation: 7}, 0}}
		member, next := 0, StartID(1)

		for index := uint64(2); index < 40; index++ {
			i := rapid.IntRange(0, len(copies)-1).Draw(t, "copy")
			if rapid.IntRange(0, 3).Draw(t, "copied") == 0 {
				copies = append(copies, copied{copies[i].Directory, len(copies)})
				continue
			}

			// Start a node from this copy. It may stop before it registers, or find that it is outdated.
			c := &copies[i]
			c.Directory = c.Started(next)
			next++
			if rapid.IntRange(0, 3).Draw(t, "unregistered") == 0 {
				continue
			}
			m, _ := list.Find("a")
			if c.Superseded(m) {
				continue
			}

			// Register the start ID. The answer may get lost.
			after, err := list.Apply(index, Change{
				Op: Join, ID: "a", Incarnation: 7, StartID: c.StartID(), After: m.StartID, HasData: true,
			})
			if err != nil {
				t.Fatal(err)
			}
			stale := Change{Op: Join, ID: "a", Incarnation: 7, StartID: next + 1000, After: next + 2000, HasData: true}
			if _, err := after.Apply(index, stale); !errors.Is(err, ErrOtherCopy) {
				t.Fatalf("a copy that follows another start ID: %v", err)
			}
			list, member = after, i
			if rapid.Bool().Draw(t, "answered") {
				c.Directory = c.Register(index)
			}

			// Now all other copies are outdated.
			m, _ = list.Find("a")
			for j := range copies {
				if got := copies[j].Superseded(m); got != (j != member) {
					t.Fatalf("copy %d of %+v, the member is %d, %+v: superseded %v", j, copies, member, m, got)
				}
			}
		}
	})
}
