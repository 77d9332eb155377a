package api

// Reasons of errors in the Groups service.
const (
	// ReasonNoGroup means that the group doesn't exist. Its status code is codes.NotFound.
	ReasonNoGroup = "NO_GROUP"
	// The others have the status code codes.FailedPrecondition.
	ReasonGroupDiffers    = "GROUP_DIFFERS"    // the group has another layout than the request
	ReasonLeaseLost       = "LEASE_LOST"       // the slot has a newer lease
	ReasonPositionDiffers = "POSITION_DIFFERS" // the slot isn't at the position that a commit continues from
	ReasonNothingToSkip   = "NOTHING_TO_SKIP"
	// ReasonGroupsFull means that there is no capacity for another group, or for another member.
	ReasonGroupsFull = "GROUPS_FULL"
)

// PartBatch is the Failure.Part with which a member reports that its handler hangs on several messages at once. The bad
// message is unknown, so a skip passes nothing. It makes the member repeat the messages one by one.
const PartBatch = "batch"

// Read returns the request of a subscription that starts at the same place. So a node finds the start of a group in the
// same way as that of a subscription.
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

// MaxReasonBytes is how much a node keeps of Failure.Reason, in which a member says why its slot is blocked.
const MaxReasonBytes = 300

// MaxCommitMessages limits the messages of a CommitRequest. It leaves room in a batch for the registers of the group.
const MaxCommitMessages = 65_000
