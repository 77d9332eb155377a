package consensus

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestStoredIndex checks that a leader and its followers know which committed entries the other side has.
func TestStoredIndex(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 3)
		time.Sleep(time.Minute)
		leader := nodes[0]
		want := leader.CommitIndex()
		for _, follower := range nodes[1:] {
			if got := leader.StoredIndex(follower.options.StartID); got != want || got == 0 {
				t.Errorf("the leader knows that a follower has entry %d, want %d", got, want)
			}
			if got := follower.StoredIndex(leader.options.StartID); got != want {
				t.Errorf("a follower knows that the leader has entry %d, want %d", got, want)
			}
		}
		if got := leader.StoredIndex(99); got != 0 {
			t.Errorf("an unknown start ID has entry %d", got)
		}
	})
}
