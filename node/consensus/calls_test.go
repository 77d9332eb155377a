package consensus

import (
	"errors"
	"testing"

	"github.com/hashicorp/raft"
)

// answering is a transport whose follower always gives the same answer.
type answering struct {
	Transport
	answer raft.AppendEntriesResponse
	last   *raft.AppendEntriesRequest
}

func (t *answering) AppendEntries(
	_ raft.ServerID, _ raft.ServerAddress, q *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse,
) error {
	t.last, *a = q, t.answer
	return nil
}

// TestRefusals checks which refusals Raft gets to see. It answers each of them by sending older entries.
func TestRefusals(t *testing.T) {
	for name, c := range map[string]struct {
		answer raft.AppendEntriesResponse
		want   error
	}{
		"stored":           {raft.AppendEntriesResponse{Term: 1, Success: true}, nil},
		"the logs differ":  {raft.AppendEntriesResponse{Term: 1, NoRetryBackoff: true}, nil},
		"newer term":       {raft.AppendEntriesResponse{Term: 2}, nil},
		"the disk is full": {raft.AppendEntriesResponse{Term: 1}, errNotStored},
	} {
		q := raft.AppendEntriesRequest{Term: 1, LeaderCommitIndex: 7, Entries: []*raft.Log{{}}}
		follower := &answering{answer: c.answer}
		if err := newRaftTransport(follower).AppendEntries("b", "b", &q, new(raft.AppendEntriesResponse)); !errors.Is(err,
			c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
		if last := follower.last; c.want != nil && (len(last.Entries) > 0 || last.LeaderCommitIndex != 7) {
			t.Errorf("%s: the last request is %+v, want one with only the commit index", name, last)
		}
	}
}
