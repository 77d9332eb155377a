package client

import (
	"context"
	"iter"
	"time"

	"chorale/api"

	"google.golang.org/grpc"
)

// The headers with which a dead letter begins. Experimental.
const (
	HeaderError = "chorale-error" // the last error
	HeaderGroup = "chorale-group"
	HeaderTopic = "chorale-topic" // of the original message
	HeaderSeq   = "chorale-seq"   // of the original message, in decimal
)

// DeadLetter is a message on which a group has given up; see ConsumeOptions.DeadLetter. Experimental.
type DeadLetter struct {
	// ID and Time are the seq and the time of the copy.
	ID     uint64
	Time   time.Time
	Reason string
	// Due means that a member will retry it.
	Due bool
	// Input has the seq, the topic, the headers and the payload of the original.
	Input Delivery
}

// DeadLetterCounts sums up the dead letters of a group. Experimental.
type DeadLetterCounts struct {
	// Topics are the values of ConsumeOptions.DeadLetter that members have used.
	Topics []string
	// Waiting counts the letters that were neither retried nor dropped, and Total all that were ever stored.
	Waiting, Total uint64
	// End is at least the ID of each of them.
	End uint64
	// Retrying means that some are due.
	Retrying bool
}

func newDeadLetterCounts(c *api.DeadLetterCounts) DeadLetterCounts {
	return DeadLetterCounts{
		Topics: c.GetTopics(), Waiting: c.GetWaiting(), Total: c.GetTotal(), End: c.GetEnd(), Retrying: c.GetRetrying(),
	}
}

// Letters selects the waiting dead letter with an ID, or those with IDs up to Through. The zero value selects all.
// Experimental.
type Letters struct{ ID, Through uint64 }

// DeadLetters ranges over the waiting dead letters of a group, oldest first. It stops after yielding an error. The
// token must be allowed to use the group. Experimental.
func (c *Client) DeadLetters(ctx context.Context, group string) iter.Seq2[DeadLetter, error] {
	return func(yield func(DeadLetter, error) bool) {
		for q := (&api.ListDeadLettersRequest{Group: group}); ; {
			page, err := askAboutGroup(ctx, c, group, api.GroupsClient.ListDeadLetters, q)
			if err != nil {
				yield(DeadLetter{}, err)
				return
			}

			for _, l := range page.Letters {
				q.After = l.Id
				letter := DeadLetter{ID: l.Id, Time: l.Time.AsTime(), Reason: l.Reason, Due: l.Due, Input: deliveryOf(l.Input)}
				if !yield(letter, nil) {
					return
				}
			}
			if !page.More {
				return
			}
		}
	}
}

// RetryDeadLetters has the members of a group handle dead letters again, oldest first, and returns their number. It
// doesn't wait for that. No other reader gets the messages again, and their outputs are stored exactly once. A message
// that fails again becomes a new dead letter. If no letter waits under the given ID, the error is ErrNoMessage.
// It is ErrRefused if no member would get one of the letters. Experimental.
func (c *Client) RetryDeadLetters(ctx context.Context, group string, which Letters) (uint64, error) {
	r, err := askAboutGroup(ctx, c, group, api.GroupsClient.RetryDeadLetters, which.request(group))
	return r.GetLetters(), err
}

// DropDeadLetters gives up on dead letters for good, and returns their number. The copies stay in their topics.
// Experimental.
func (c *Client) DropDeadLetters(ctx context.Context, group string, which Letters) (uint64, error) {
	r, err := askAboutGroup(ctx, c, group, api.GroupsClient.DropDeadLetters, which.request(group))
	return r.GetLetters(), err
}

func (l Letters) request(group string) *api.DeadLettersRequest {
	return &api.DeadLettersRequest{Group: group, Id: l.ID, Through: l.Through}
}

// askAboutGroup checks the name of a group, and then makes a call of the Groups service.
func askAboutGroup[Q, R any](
	ctx context.Context, c *Client, group string,
	method func(api.GroupsClient, context.Context, *Q, ...grpc.CallOption) (*R, error), q *Q,
) (*R, error) {
	if err := checkGroupName(group); err != nil {
		return nil, err
	}
	return method(c.groups(), ctx, q)
}

// retry passes a dead letter that the node wants retried to the worker of its slot. It ignores a letter for an earlier
// lease, and a repeat of the last one. It must not block, because its goroutine also receives the events of all leases.
func (m *groupMember) retry(r *api.Retry) {
	m.mu.Lock()
	defer m.mu.Unlock()

	c := m.leases[int(r.Slot)]
	if c == nil || c.Token != r.Lease || c.retried == r.Letter {
		return
	}

	// Drop the waiting letter, if any, so that the send can't block.
	select {
	case <-c.retries: // the node sends it again if it is still due
	default:
	}
	c.retried = r.Letter
	c.retries <- r
}
