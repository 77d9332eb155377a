package voters

import (
	"strconv"
	"testing"

	"github.com/hashicorp/raft"
)

// TestCanElectWithout checks that an election needs a majority of all voters, including the one that stops.
func TestCanElectWithout(t *testing.T) {
	for voters, majority := range map[int]int{1: 1, 2: 2, 3: 2, 4: 3, 5: 3} {
		var v view
		for i := range voters {
			v.servers = append(v.servers, raft.Server{ID: raft.ServerID(strconv.Itoa(i)), Suffrage: raft.Voter})
		}

		running := map[raft.ServerID]Health{}
		for others, s := range v.servers {
			running[s.ID] = Health{}
			if got, want := v.canElectWithout("0", running), others >= majority; got != want {
				t.Errorf("%d voters, %d others run: got %t, want %t", voters, others, got, want)
			}
		}
	}
}
