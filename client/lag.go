package client

import (
	"context"
	"strings"
	"time"

	"chorale/api"
	"chorale/internal/topic"
)

// Lag describes the messages after the committed position of a slot, or of all slots of a group. It doesn't depend on
// whether members run.
type Lag struct {
	// Messages is exact unless counting would take long. It leaves out the messages that retention has deleted.
	Messages Amount
	// Age and OldestSeq belong to the oldest of the messages, and are 0 if there is none.
	Age       time.Duration
	OldestSeq uint64
	// AgeEstimated means that the node hasn't read that message, for example because it is in the object store. Age is
	// then about the age of the position, and OldestSeq is 0.
	AgeEstimated bool
	// Stalled is how long there have been unhandled messages while the position hasn't moved. It stays low while a group
	// catches up, and grows if a member hangs.
	Stalled time.Duration
	// Deletions counts the deletions and erasures that await a group. It is only set for a whole group without members.
	// Experimental.
	Deletions uint64

	Loss Loss
	// Expires is true if a limit by age applies to some of the messages. It can delete the first one after ExpiresIn.
	Expires   bool
	ExpiresIn time.Duration
	// Policy is the filter of the retention policy that is nearest to deleting one of the messages, or "".
	Policy string
}

// Amount is an estimate with bounds. It is exact if they are equal.
type Amount struct{ Estimate, Low, High uint64 }

func newAmount(a *api.Amount) Amount {
	return Amount{Estimate: a.GetEstimate(), Low: a.GetLow(), High: a.GetHigh()}
}

// Loss says whether retention deletes messages before a group has handled them. Messages that a policy with KeepLast
// replaces don't count. The values are ordered by their severity.
type Loss int

const (
	// LossNone means that no such message was deleted, and that no limit is near.
	LossNone Loss = iota
	// LossSoon means that the unhandled messages have used three quarters of a limit by age or size.
	LossSoon
	// LossPossible means that the node can't tell whether such messages were deleted.
	LossPossible
	// LossCertain means that such messages were deleted.
	LossCertain
)

// String returns "none", "soon", "possible" or "certain".
func (l Loss) String() string { return strings.ToLower(api.Lag_Loss(l).String()) }

func newLag(l *api.Lag) *Lag {
	if l == nil {
		return nil
	}
	return &Lag{
		Messages: newAmount(l.Messages), Age: l.Age.AsDuration(), OldestSeq: l.OldestSeq, AgeEstimated: l.AgeEstimated,
		Stalled: l.Stalled.AsDuration(), Loss: Loss(l.Loss), Expires: l.ExpiresIn != nil,
		ExpiresIn: l.ExpiresIn.AsDuration(), Policy: l.Policy, Deletions: l.Deletions,
	}
}

// SeekPreview says what a seek would do to a group.
type SeekPreview struct {
	Skipped  Amount // unhandled messages before the new position
	Repeated Amount // messages between the new position and the old ones
}

// PreviewSeek returns what SeekGroup would do now with the same arguments, and has the same errors. It changes nothing.
func (c *Client) PreviewSeek(ctx context.Context, name string, to Start, filters ...string) (SeekPreview, error) {
	q, err := seekRequest(name, to, filters)
	if err != nil {
		return SeekPreview{}, err
	}
	r, err := c.groups().PreviewSeek(ctx, q)
	return SeekPreview{Skipped: newAmount(r.GetSkipped()), Repeated: newAmount(r.GetRepeated())}, err
}

func seekRequest(name string, to Start, filters []string) (*api.SeekGroupRequest, error) {
	if len(filters) > 0 {
		if err := topic.CheckFilters(filters...); err != nil {
			return nil, invalid{err}
		}
	}
	return &api.SeekGroupRequest{Name: name, Start: to.forGroup(), Filters: filters}, checkGroupName(name)
}
