package message

import (
	"bytes"
	"testing"

	"pgregory.net/rapid"
)

// TestWithWrites compares the result to a batch that was built as one unit from the start.
func TestWithWrites(t *testing.T) {
	entry := rapid.Custom(func(t *rapid.T) Entry {
		return Entry{
			Topic: rapid.StringMatching(`[ab]{1,3}`).Draw(t, "topic"),
			Draft: Draft{Payload: rapid.SliceOf(rapid.Byte()).Draw(t, "payload")},
		}
	})
	writes := []Entry{Write{Key: "a", Value: []byte("x"), Expected: new(uint64(3))}.Entry(), Write{Key: "b"}.Entry()}
	rapid.Check(t, func(t *rapid.T) {
		var units, whole Builder
		var all []Entry
		for _, unit := range rapid.SliceOf(rapid.SliceOfN(entry, 1, 3)).Draw(t, "units") {
			units.Add(0, unit...)
			all = append(all, unit...)
		}
		whole.Add(0, append(all, writes...)...)
		v, _ := ParseBatch(units.Encode(nil, ProducerID{})) // without messages, the result is the zero value
		if got, want := v.WithWrites(writes...), whole.Encode(nil, ProducerID{}); !bytes.Equal(got, want) {
			t.Fatalf("got\n%x, want\n%x", got, want)
		}
	})
}
