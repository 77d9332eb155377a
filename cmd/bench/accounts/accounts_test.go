package accounts

import (
	"slices"
	"testing"

	"chorale/internal/topic"

	"pgregory.net/rapid"
)

type delivery struct {
	seq     uint64
	topic   string
	payload []byte
}

// selected is the model of a reader: it filters the messages (after, last].
func selected(t *rapid.T, s *Stream, after, last uint64, texts ...string) (out []delivery) {
	filters, err := topic.ParseFilters(texts...)
	if err != nil {
		t.Fatal(err)
	}
	for seq := after + 1; seq <= last; seq++ {
		if name, payload := s.Message(nil, seq); filters.Match(name) {
			out = append(out, delivery{seq, name, payload})
		}
	}
	return out
}

func verdict(c *Check, received []delivery) error {
	for _, d := range received {
		if err := c.Next(d.seq, d.topic, d.payload); err != nil {
			return err
		}
	}
	return c.End()
}

// TestCheck requires that a check accepts the right messages, and nothing else.
func TestCheck(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const accounts = 12 // so that the name of account 1 is a prefix of other names
		stream := NewStream(accounts)
		own := rapid.SliceOfNDistinct(rapid.IntRange(0, accounts-1), 1, 3, rapid.ID).Draw(t, "own")
		last := rapid.Uint64Range(1, 50).Draw(t, "last")
		after := rapid.Uint64Range(0, last).Draw(t, "after")
		history := stream.Between(after, last)

		want := selected(t, stream, after, last, history.Check(own...).Filters()...)
		if err := verdict(history.Check(own...), want); err != nil {
			t.Fatal(err)
		}
		byName := selected(t, stream, after, last, history.Check(own...).Topics()...)
		if err := verdict(history.Check(own...), byName); err != nil {
			t.Fatal(err)
		}

		// Each message in turn is dropped, repeated, changed, or replaced with any other message.
		for i, d := range want {
			replacements := [][]delivery{nil, {d, d}, {{d.seq, "other", d.payload}}, {{d.seq, d.topic, []byte("other")}}}
			for _, other := range selected(t, stream, 0, last+20, "**") {
				if other.seq != d.seq {
					replacements = append(replacements, []delivery{other})
				}
			}
			for _, wrong := range replacements {
				if verdict(history.Check(own...), slices.Concat(want[:i], wrong, want[i+1:])) == nil {
					t.Fatalf("accepted %v instead of %v", wrong, d)
				}
			}
		}
	})
}
