package voters

import (
	"context"
	"errors"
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

// TestNeeded checks that a vote is needed until a majority follows a leader that doesn't count it.
func TestNeeded(t *testing.T) {
	for _, c := range []struct {
		voters    []raft.ServerID
		followers int // the first voters, including the leader
		want      string
	}{
		{[]raft.ServerID{"a", "b"}, 0, "no other node leads"},
		{[]raft.ServerID{"a", "b", "leaving"}, 3, "the leader, node a, still counts it as a voter"},
		{[]raft.ServerID{"a", "b"}, 1, "only 1 of 2 voters follow node a without it"},
		{[]raft.ServerID{"a", "b"}, 2, ""},
		{[]raft.ServerID{"a", "b", "c"}, 1, "only 1 of 3 voters follow node a without it"},
		{[]raft.ServerID{"a", "b", "c"}, 2, ""},
	} {
		nodes := map[raft.ServerID]Health{}
		for _, id := range c.voters[:c.followers] {
			nodes[id] = Health{Leader: "a", Voters: c.voters}
		}

		got := ""
		if err := needed("leaving", nodes); err != nil {
			got = err.Error()
		}
		if got != c.want {
			t.Errorf("%d of %v follow: got %q, want %q", c.followers, c.voters, got, c.want)
		}
	}
}

// failingTransfers is a Raft whose first leadership transfers fail.
type failingTransfers struct {
	Raft
	err             error
	failures, calls int
}

func (r *failingTransfers) TransferLeadership(context.Context, raft.ServerID, raft.ServerAddress) error {
	r.calls++
	if r.calls <= r.failures {
		return r.err
	}
	return nil
}

func TestTransferIsRetried(t *testing.T) {
	timeout := errors.New("timeout")
	for name, c := range map[string]struct {
		err             error
		failures, calls int
		want            error
	}{
		"no failure":          {nil, 0, 1, nil},
		"last retry succeeds": {timeout, transferRetries, transferRetries + 1, nil},
		"all retries fail":    {timeout, transferRetries + 1, transferRetries + 1, timeout},
		"no longer leads":     {raft.ErrNotLeader, 1, 1, raft.ErrNotLeader},
	} {
		r := &failingTransfers{err: c.err, failures: c.failures}
		vs := &Voters{Options: Options{Raft: r}}
		if err := vs.transferTo(t.Context(), raft.Server{ID: "b"}); !errors.Is(err, c.want) || r.calls != c.calls {
			t.Errorf("%s: got %v after %d calls, want %v after %d", name, err, r.calls, c.want, c.calls)
		}
	}
}
