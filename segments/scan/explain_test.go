package scan

import "testing"

// TestExpectedMessages has a topic with 12 messages: at the seqs 10 and 111, and ten in the 100 seqs between them.
func TestExpectedMessages(t *testing.T) {
	for _, c := range []struct {
		from, to uint64
		want     float64
	}{
		{1, 9, 0}, {1, 10, 1}, {111, 200, 1}, {1, 60, 6}, {61, 200, 6}, {11, 60, 5}, {1, 200, 12},
	} {
		if got := expectedMessages(12, 10, 111, c.from, c.to); got != c.want {
			t.Errorf("seqs %d to %d: got %v messages, want %v", c.from, c.to, got, c.want)
		}
	}
}
