package groups

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/node/replica/registers"
)

// secret is in the payload and the headers of each original message, and in the reasons for its failures.
const secret = "personal data"

func original(name string) message.Entry {
	headers := []message.Header{{Key: "note", Value: []byte(secret)}}
	return message.Entry{Topic: name, Draft: message.Draft{Headers: headers, Payload: []byte(secret)}}
}

// reveals reports whether a letter has the content or the name of an original message.
func reveals(letter message.Entry, name string) bool {
	texts := []string{letter.Topic, string(letter.Draft.Payload)}
	for _, h := range letter.Draft.Headers {
		texts = append(texts, string(h.Value))
	}
	all := strings.Join(texts, "\n")
	return strings.Contains(all, secret) || strings.Contains(all, name)
}

// tryRoot records a dead-letter topic of a group with these filters.
func (c *cluster) tryRoot(root string, filters ...string) error {
	_, err := c.leader.update(c.t.Context(), c.write, func(s State) (registers.Change, error) {
		w, _, err := RootUse{Root: root, Filters: filters}.record(s)
		return registers.Change{Writes: []message.Write{w}}, err
	})
	return err
}

func rootName(i int) string { return fmt.Sprint("failed", i) }

// layouts return the filters of group i of n, whose dead-letter topic is rootName(i).
var layouts = map[string]func(i, n int, rng *rand.Rand) []string{
	"each reads its own letters": func(i, _ int, _ *rand.Rand) []string {
		return []string{"users/**", rootName(i) + "/**"}
	},
	"a ring": func(i, n int, _ *rand.Rand) []string {
		return []string{"users/**", rootName((i+1)%n) + "/**"}
	},
	"each reads all letters": func(int, int, *rand.Rand) []string {
		return []string{"users/**", "*/_dead/**"}
	},
	"random": func(_, n int, rng *rand.Rand) (some []string) {
		for range 1 + rng.IntN(4) {
			other := rootName(rng.IntN(n))
			all := []string{
				"users/**", "users/*", "*/alice", "*/*/mail", "users/alice/**", "users/_dead/*", "*/_dead/users/*", "**",
				other + "/**", other + "/_dead/*/alice",
			}
			some = append(some, all[rng.IntN(len(all))])
		}
		return some
	},
}

// A message fails in one group after another. Whatever the layout, the deletion of the message's topic must match each
// letter that reveals something of it. The search knows only the records of the roots. So it is the same to the search
// whether a group still exists, or has moved on to another root.
func TestDeletionFindsAllCopies(t *testing.T) {
	originals := []string{
		"users/alice", "users/alice/mail", "users/_dead/alice",
		"users/alice" + strings.Repeat("/x", topic.MaxLevels-4), "users/alice" + strings.Repeat("/x", topic.MaxLevels-3),
		"users/" + strings.Repeat("a", topic.MaxBytes-len("failed1/_dead/users/")),
	}
	wildcards := []string{"**", "users/**", "users/*", "*/alice", "*/alice/**", "*/*/mail", "*/*/*", "users/_dead/**"}

	for kind, layout := range layouts {
		for _, n := range []int{1, 2, 3, 10, 100} {
			t.Run(fmt.Sprint(kind, " of ", n), func(t *testing.T) {
				inCluster(t, 1, func(c *cluster) {
					rng := rand.New(rand.NewPCG(1, uint64(n)))
					var readers []reader
					for i := range n {
						list := layout(i, n, rng)
						roots := []string{rootName(i)}
						if kind == "random" { // the group has had two more, of which it shares one
							roots = append(roots, rootName(rng.IntN(n)), rootName(i)+"/_dead/old")
						}
						for _, root := range roots {
							c.must(c.tryRoot(root, list...))
							readers = append(readers, reader{root, must.Get(topic.ParseFilters(list...))})
						}
					}

					for _, name := range originals {
						copies := copiesOf(name, readers, rng)
						for _, filter := range append(wildcards, name, name+"/**") {
							if topic.Covers(filter, name) {
								c.wantDeleted(filter, copies)
							}
						}
					}
				})
			})
		}
	}
}

// reader is the model of a group that fails on all that it reads.
type reader struct {
	root    string
	filters *topic.Filters
}

// copiesOf passes a message along random routes of groups. It returns the topics of the letters that reveal it.
func copiesOf(name string, readers []reader, rng *rand.Rand) (copies []string) {
	const routes, steps = 50, topic.MaxLevels
	for range routes {
		m := original(name)
		for range steps {
			next := slices.DeleteFunc(slices.Clone(readers), func(r reader) bool { return !r.filters.Match(m.Topic) })
			if len(next) == 0 {
				break
			}

			reason := fmt.Sprintf("can't handle %s in %s", m.Draft.Payload, m.Topic)
			m = NewLetter(next[rng.IntN(len(next))].root, "group", m, 1, reason)
			if reveals(m, name) {
				copies = append(copies, m.Topic)
			}
		}
	}
	return copies
}

// wantDeleted checks that the deletion of a filter takes these topics, and has at most one more filter for each root.
func (c *cluster) wantDeleted(filter string, copies []string) {
	c.t.Helper()
	state := c.leader.State()
	found := must.Get(state.LettersOf(filter))

	deleted := must.Get(topic.ParseFilters(append(found, filter)...))
	if i := slices.IndexFunc(copies, func(name string) bool { return !deleted.Match(name) }); i >= 0 {
		c.t.Fatalf("the deletion of %.40s misses the copy in %.200s", filter, copies[i])
	}
	if len(found) > state.countRoots() {
		c.t.Fatalf("the deletion of %.40s has %d filters for %d roots", filter, len(found), state.countRoots())
	}
}

func TestOnlyTheFirstLetterIsACopy(t *testing.T) {
	first := NewLetter("failed", "main", original("users/alice"), 7, secret)
	if first.Topic != "failed/_dead/users/alice" || string(first.Draft.Payload) != secret {
		t.Errorf("the first letter is in %s, and has the payload %q", first.Topic, first.Draft.Payload)
	}

	second := NewLetter("again", "retry", first, 8, secret)
	if second.Topic != "again/_dead" || reveals(second, "alice") {
		t.Errorf("the second letter is %+v, want only a seq in again/_dead", second)
	}
}

// An erasure of a whole dead-letter topic removes its record. But a group can store a letter there right after the
// erasure, and later deletions need the record to find that letter.
func TestRootThatIsUsedDuringItsErasureStays(t *testing.T) {
	for _, deleteGroup := range []bool{false, true} {
		inCluster(t, 1, func(c *cluster) {
			ctx := c.t.Context()
			c.must(c.tryRoot("failed", filters...)) // its group was deleted
			before := c.leader.State()

			c.must(c.leader.UseRoot(ctx, c.write, RootUse{Group: name, Root: "failed", Filters: filters}))
			if deleteGroup {
				must.Get(c.leader.Delete(ctx, c.write, anybody, name))
			}

			c.must(c.leader.ForgetRoots(ctx, before, "failed/**"))
			c.wantDeleted("orders/7", []string{"failed/_dead/orders/7"})
		})
	}
}
