package groups

import (
	"context"
	"fmt"
	"slices"
	"testing"
)

func TestDeadLetterTopicsAreLimited(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		use := func(root string, filters ...string) error {
			_, err := c.leader.update(c.t.Context(), c.write, RootUse{Root: root, Filters: filters}.record)
			return err
		}
		for i := range maxClusterRoots {
			c.must(use(fmt.Sprint("dead/", i), "orders/**"))
		}

		c.wantError("one too many", use("dead/new", "orders/**"), ErrFull)
		c.must(use("dead/0", "payments/**"))

		c.must(c.leader.ForgetRoots(c.t.Context(), "dead/0/**"))
		c.must(use("dead/new", "orders/**"))
	})
}

// recordRoot records a dead-letter topic of a group with these filters.
func (c *cluster) recordRoot(root string, filters ...string) {
	_, err := c.leader.update(c.t.Context(), c.write, RootUse{Root: root, Filters: filters}.record)
	c.must(err)
}

// Many groups read the orders, and one more reads the dead letters of them all. It can fail on each of those.
func TestDeletionFindsAllLettersOfLetters(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		const teams = 10
		for i := range teams {
			c.recordRoot(fmt.Sprintf("team%d/failed", i), "orders/**")
		}
		c.recordRoot("failed", "*/failed/**") // its name is the end of the others', but this is no circle

		filters, err := c.leader.State().LettersOf("orders/7")
		c.must(err)
		for i := range teams {
			if want := fmt.Sprintf("failed/_dead/team%d/failed/_dead/orders/7", i); !slices.Contains(filters, want) {
				t.Errorf("%s is missing from %q", want, filters)
			}
		}
	})
}

// If groups read each other's dead letters, there is no end to the letters of letters.
func TestSearchForLettersEndsInCircles(t *testing.T) {
	for groups, most := range map[int]int{2: 12, 10: 10 * lettersPerRoot} {
		inCluster(t, 1, func(c *cluster) {
			for i := range groups {
				filters := []string{"orders/**"}
				for other := range groups {
					if other != i {
						filters = append(filters, fmt.Sprintf("failed%d/**", other))
					}
				}
				c.recordRoot(fmt.Sprint("failed", i), filters...)
			}

			filters, err := c.leader.State().LettersOf("orders/7")
			c.must(err)
			if len(filters) > most || !slices.Contains(filters, "failed0/_dead/failed1/_dead/orders/7") {
				t.Errorf("%d groups: got %d filters, want at most %d, with the shortest ones", groups, len(filters), most)
			}
		})
	}
}

type allDeleted struct{ Deletions }

func (allDeleted) Deleted(string, uint64) bool { return true }

// Full registers refuse a write that grows, and an erasure would then wait until they have room.
func TestForgettingAFailureShrinksTheSlot(t *testing.T) {
	for _, gap := range []bool{false, true} {
		slot := Slot{Position: position(0), Failure: Failure{Seq: 1, Topic: "a", Gap: gap}}
		before := len(slot.write(name).Value)

		slot.forgetDeleted(allDeleted{})
		if after := len(slot.write(name).Value); after >= before {
			t.Errorf("gap %v: the slot has %d bytes, want less than %d", gap, after, before)
		}
	}
}

func TestBehindEndsWithItsContext(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		ctx, cancel := context.WithCancel(c.t.Context())
		cancel()

		_, err := Consumers{}.Behind(ctx, c.state.Registers(), c.state.TrimPoints().Deletions())
		c.wantError("behind", err, context.Canceled)
	})
}
