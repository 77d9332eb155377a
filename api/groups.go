package api

// Reasons of errors in the Groups service.
const (
	// ReasonNoGroup means that the group doesn't exist. Its status code is codes.NotFound.
	ReasonNoGroup = "NO_GROUP"
	// The others have the status code codes.FailedPrecondition. groups.proto explains them.
	ReasonGroupDiffers    = "GROUP_DIFFERS"
	ReasonLeaseLost       = "LEASE_LOST"
	ReasonPositionDiffers = "POSITION_DIFFERS"
	ReasonNothingToSkip   = "NOTHING_TO_SKIP"
	// ReasonGroupsFull means that there is no capacity for another group, or for another member.
	ReasonGroupsFull = "GROUPS_FULL"
)

// The kinds of groups.
const (
	KindWorkers = "workers"
	KindMQTT    = "mqtt"
)

// PartBatch is the Failure.Part of a batch that hangs.
const PartBatch = "batch"

// Read returns the request that starts at the same place.
func (s *GroupStart) Read(filters []string) *SubscribeRequest {
	q := &SubscribeRequest{Filters: filters}
	switch start := s.GetStart().(type) {
	case *GroupStart_AfterSeq:
		q.Start = &SubscribeRequest_AfterSeq{AfterSeq: start.AfterSeq}
	case *GroupStart_FromTime:
		q.Start = &SubscribeRequest_FromTime{FromTime: start.FromTime}
	case *GroupStart_FromTip:
		q.Start = &SubscribeRequest_FromTip{FromTip: start.FromTip}
	case *GroupStart_FromLast:
		q.Start = &SubscribeRequest_FromLast{FromLast: start.FromLast}
	case *GroupStart_FromLatest:
		q.Start = &SubscribeRequest_FromLatest{FromLatest: start.FromLatest}
	case *GroupStart_Position:
		q.Start = &SubscribeRequest_Position{Position: start.Position}
	}
	return q
}

// MaxReasonBytes is how much of Failure.Reason a node keeps.
const MaxReasonBytes = 300

// MaxCommitMessages limits the messages of a CommitRequest. It leaves room in a batch for the registers of the group.
const MaxCommitMessages = 65_000
