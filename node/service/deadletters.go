package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/human"
	"chorale/node/delivery"
	"chorale/node/groups"

	"google.golang.org/protobuf/proto"
)

// This file lists, retries and drops dead letters. A dead letter is a copy of a message that a consumer group couldn't
// handle. It is stored below a topic that the member chooses, the root. A mailbox gives access to the letters of one
// group. Package groups implements it, and this file supplies the caller's rights and quotas.

// checkRoot checks that the caller may store the dead letters of some filters' topics below a root.
func checkRoot(t *access.Token, root string, filters []string) error {
	if err := groups.CheckRoot(root, filters); err != nil {
		return err
	}
	if t.CheckPublish(root+"/**") != nil {
		return fmt.Errorf("%w: token %s may not store dead letters below %s: use a token with --publish %s",
			access.ErrDenied, t.Name, root, human.Quote(root+"/**"))
	}
	return nil
}

// useRoot checks a dead-letter topic, and records it, so that deletions find its letters. A join does that early, so
// that a member learns of a refusal before it has a message that fails.
func (s *Caller) useRoot(ctx context.Context, group, root string, filters []string) error {
	if err := checkRoot(s.token, root, filters); err != nil {
		return err
	}

	use := groups.RootUse{Group: group, Root: root, Filters: filters, End: s.replica.State().End()}
	return s.groups.UseRoot(ctx, s.writeAtomic, use)
}

func (s *Caller) mailbox(state groups.State, name string) (groups.Mailbox, error) {
	return s.groups.Mailbox(state, name, s.letterReader(false))
}

// letterReader reads with the rights of the node, and charges the caller's quota. With stopAtLoss, a scan fails if
// retention has removed some of its messages.
func (s *Caller) letterReader(stopAtLoss bool) groups.Reader {
	scan := func(ctx context.Context, filters []string, after, through uint64, take func(*api.Delivery) error) error {
		metered := s.delivery.Allow(reading{s}, filters)
		q := &api.SubscribeRequest{
			Filters: filters, Start: &api.SubscribeRequest_AfterSeq{AfterSeq: after}, UntilSeq: through,
			AllowGaps: true, Text: true,
		}

		reader := s.asNode()
		reader.usage, reader.call = s.usage, s.call
		err := reader.read(ctx, q, counted(s.call, func(r *api.ReadResponse) error {
			if stopAtLoss && len(r.Expired) > 0 {
				return errors.New("dead letters have expired")
			}

			for _, d := range r.Messages {
				if d.Seq > through {
					return delivery.ErrEnough
				}
				if err := metered.Wait(ctx, int64(proto.Size(d)), ctx.Err); err != nil {
					return err
				}
				if err := take(d); err != nil {
					return err
				}
			}

			if r.ScannedSeq >= through {
				return delivery.ErrEnough
			}
			return nil
		}))
		return delivery.UnlessEnough(err)
	}

	return groups.Reader{Write: s.writeAtomic, Allowed: s.mayRead, Scan: scan, End: s.replica.State().End()}
}

// currentMailbox returns a mailbox that has all letters that were acknowledged before the call.
func (s *Caller) currentMailbox(ctx context.Context, name string) (groups.Mailbox, error) {
	if err := s.checkMayChange(name); err != nil {
		return groups.Mailbox{}, err
	}
	state, err := s.currentGroups(ctx)
	if err != nil {
		return groups.Mailbox{}, err
	}
	return s.mailbox(state, name)
}

func (s *Caller) listDeadLetters(
	ctx context.Context, q *api.ListDeadLettersRequest,
) (*api.ListDeadLettersResponse, error) {
	b, err := s.currentMailbox(ctx, q.Group)
	if err != nil {
		return nil, err
	}

	out, err := b.List(ctx, s.call, q, func(name string) bool { return s.token.CheckSubscribe(name) == nil })
	return out, cmp.Or(err, s.checkValid())
}

func (s *Caller) retryDeadLetters(ctx context.Context, q *api.DeadLettersRequest) (*api.DeadLettersResponse, error) {
	return s.changeLetters(ctx, q, groups.Mailbox.Retry)
}

func (s *Caller) dropDeadLetters(ctx context.Context, q *api.DeadLettersRequest) (*api.DeadLettersResponse, error) {
	return s.changeLetters(ctx, q, groups.Mailbox.Drop)
}

func (s *Caller) changeLetters(
	ctx context.Context, q *api.DeadLettersRequest, change func(groups.Mailbox, context.Context, groups.Selection) error,
) (*api.DeadLettersResponse, error) {
	b, err := s.currentMailbox(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	selected, n, err := b.Select(ctx, q)
	if err != nil {
		return nil, err
	}

	if len(b.Roots) > 0 {
		if err := change(b, ctx, selected); err != nil {
			return nil, uncertain(err)
		}
	}
	return &api.DeadLettersResponse{Letters: n}, nil
}

// recountLetters stops counting the dead letters that the deletion with a seq has taken. If that fails, or others have
// expired, they count until the next drop. Expired letters must go on counting, so that an operator sees the loss.
func (s *Caller) recountLetters(ctx context.Context, deletion uint64) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()

	for _, name := range s.groups.State().WaitingIn(s.replica.State().TrimPoints().Deletions().At(deletion)) {
		if b, err := s.groups.Mailbox(s.groups.State(), name, s.letterReader(true)); err == nil && ctx.Err() == nil {
			_ = b.Recount(ctx, 0)
		}
	}
}
