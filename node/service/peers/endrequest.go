package peers

import (
	"chorale/api"
	"chorale/node/consensus"
	"chorale/node/replica"
	"chorale/raftfsm/members"

	"github.com/hashicorp/raft"
)

// EncodeEndRequest returns the message with which a follower asks the leader for the end of the stream.
func EncodeEndRequest(q replica.EndRequest) *api.GetEndRequest {
	return &api.GetEndRequest{
		CallerId:      string(q.TermReport.ID),
		CallerStartId: uint64(q.TermReport.StartID),
		CallerTerm:    q.TermReport.Term,
		Barrier:       q.Barrier,
		ForPurge:      q.ForPurge,
		CloseTime:     api.Timestamp(q.CloseTime),
	}
}

// DecodeEndRequest is the inverse of EncodeEndRequest.
func DecodeEndRequest(q *api.GetEndRequest) replica.EndRequest {
	return replica.EndRequest{
		TermReport: consensus.TermReport{
			ID:      raft.ServerID(q.CallerId),
			StartID: members.StartID(q.CallerStartId),
			Term:    q.CallerTerm,
		},
		Barrier:   q.Barrier,
		ForPurge:  q.ForPurge,
		CloseTime: api.Nanos(q.CloseTime),
	}
}
