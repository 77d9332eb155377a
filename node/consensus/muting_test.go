package consensus

import (
	"testing"

	"github.com/hashicorp/raft"
)

// TestFormerLeaderIsSilent checks that nothing is sent for a term once the node has stored a newer one.
func TestFormerLeaderIsSilent(t *testing.T) {
	transport, p := tcpPipeline(t, raft.AppendEntriesResponse{Term: 1, Success: true})
	defer transport.Close()
	if err := newInbox(transport, raft.NewInmemStore(), nil).terms.SetUint64([]byte("CurrentTerm"), 2); err != nil {
		t.Fatal(err)
	}
	_, piped := p.AppendEntries(&raft.AppendEntriesRequest{Term: 1}, new(raft.AppendEntriesResponse))
	for name, err := range map[string]error{
		"pipeline": piped,
		"entries":  transport.AppendEntries("b", "b", &raft.AppendEntriesRequest{Term: 1}, new(raft.AppendEntriesResponse)),
		"snapshot": transport.InstallSnapshot("b", "b", &raft.InstallSnapshotRequest{Term: 1},
			new(raft.InstallSnapshotResponse), nil),
	} {
		if err != errOldTerm {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
