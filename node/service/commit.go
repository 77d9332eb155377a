package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/admission/quota"
	"chorale/node/delivery"
	"chorale/node/groups"
	"chorale/node/replica"
	"chorale/raftfsm"
)

// This file handles Commit. With that call, a member of a consumer group stores the position of its slot and its
// outputs in one atomic batch, so a crash can't store one without the other. Outputs are the messages that the member
// publishes as its result. An output with a Failure becomes a dead letter: a copy of an input that the member
// couldn't handle.

func (s *Caller) commit(ctx context.Context, q *api.CommitRequest) (*api.CommitResponse, error) {
	if err := s.checkMayChange(q.Group); err != nil {
		return nil, err
	}

	// Each message has an entry before and after outputs.Sift.
	if err := s.call.ChargeMemory(2 * entriesBytes(q.Messages)); err != nil {
		return nil, err
	}
	outputs, err := s.readOutputs(ctx, q)
	if err != nil {
		return nil, err
	}

	c := groups.Commit{
		Group: q.Group, Slot: int(q.Slot), Lease: q.Lease, After: q.AfterSeq, Release: q.Release, Letter: q.Letter,
		Messages: outputs.Entries, Request: q, Sift: outputs.Sift,
	}
	if q.Failure != nil {
		f, err := groups.ParseFailure(q.Failure)
		if err != nil {
			return nil, err
		}
		if err := s.replica.AwaitSeq(ctx, max(f.Seq, 1)-1); err != nil {
			return nil, err
		}
		c.Failure = &f
	}
	if q.Position != "" {
		p, err := s.checkPosition(ctx, q.Position)
		if err != nil {
			return nil, err
		}
		c.Position = &p
		outputs.Through = p.Seq
	}

	// All commits with dead letters write one register of the group, so they take turns instead of conflicting.
	if slices.ContainsFunc(q.Messages, func(m *api.Message) bool { return m.Failure != "" }) {
		done, err := s.groups.TakeLetterPermit(ctx, q.Group)
		if err != nil {
			return nil, err
		}
		defer done()
	}

	// A commit that waited here for a quota could be overtaken by a change of the group, and would have to pay again.
	result, err := s.groups.Commit(quota.WithShortWait(ctx), s.writeAtomic, s.mayRead, c)
	// Sift leaves out the outputs that would bring deleted data back. If it can't be sure, the lease must end, so that
	// the member reads the remaining inputs again.
	if errors.Is(err, groups.ErrReadAgain) {
		err = cmp.Or(s.groups.EndLease(ctx, s.writeAtomic, c.Group, c.Slot, c.Lease), err)
	}
	if err != nil {
		return nil, err
	}

	result.Outcome.Index = outputs.RequestIndex(result.Outcome.Index)
	if err := refusedOutputs(result.Outcome); err != nil {
		return nil, err
	}

	out := &api.CommitResponse{Seq: result.Seq, Duplicate: result.Duplicate}
	if len(q.Messages) > len(outputs.Omitted) && !result.Duplicate {
		out.FirstSeq = result.Outcome.Seq
	}
	return out, nil
}

// readOutputs checks the messages of a commit, and turns its failures into dead letters.
func (s *Caller) readOutputs(ctx context.Context, q *api.CommitRequest) (*groups.Outputs, error) {
	if len(q.Messages) > api.MaxCommitMessages {
		return nil, fmt.Errorf("%w: %d messages: at most %d are allowed",
			replica.ErrInvalid, len(q.Messages), api.MaxCommitMessages)
	}

	o := &groups.Outputs{Deletions: s.replica.State(), Request: q, Through: q.Letter}
	o.Entries = make([]message.Entry, len(q.Messages))
	var box *outbox
	for i, m := range q.Messages {
		if message.IsRegister([]byte(m.Topic)) {
			return nil, errRegisterTopic
		}

		var err error
		if m.Failure != "" && box == nil {
			if box, err = s.openOutbox(ctx, q); err != nil {
				return nil, err
			}
		}
		if m.Failure != "" {
			o.Entries[i], err = box.letter(m)
		} else {
			o.Entries[i], err = batchEntry(m)
			o.Entries[i].DisownLetter() // an ordinary output must not pass as a dead letter
		}
		if err == nil && len(m.InputTopic) > topic.MaxBytes {
			err = topic.Validate(m.InputTopic)
		}
		if err != nil {
			return nil, fmt.Errorf("%w: message %d: %w", replica.ErrInvalid, i, err)
		}
	}
	return o, nil
}

// outbox makes the dead letters of a commit.
type outbox struct {
	root  string // the topic below which the letters are stored
	group string
	reads *topic.Filters // the group's inputs; only they can fail
}

// openOutbox chooses the root, by default the group's newest one. It records the root before any letter is stored, so
// that a deletion finds the letters.
func (s *Caller) openOutbox(ctx context.Context, q *api.CommitRequest) (*outbox, error) {
	state, err := s.currentGroups(ctx)
	if err != nil {
		return nil, err
	}
	if err := state.CheckLease(q.Group, int(q.Slot), q.Lease); err != nil { // the filters may have changed
		return nil, err
	}

	b, err := s.mailbox(state, q.Group)
	if err != nil {
		return nil, err
	}

	box := &outbox{root: q.DeadLetter, group: q.Group, reads: b.Filters}
	if box.root == "" && len(b.Roots) > 0 {
		box.root = b.Roots[len(b.Roots)-1]
	}
	return box, s.useRoot(ctx, q.Group, box.root, b.Group.Filters)
}

func (b *outbox) letter(m *api.Message) (message.Entry, error) {
	if topic.Validate(m.Topic) != nil || !b.reads.Match(m.Topic) || m.InputSeq == 0 {
		return message.Entry{}, fmt.Errorf("a report of a failed message needs input_seq, and a topic that %s reads: "+
			"set both to those of the failed message", b.group)
	}

	// The input's own topic may be one to which nobody can publish.
	input, err := batchEntry(&api.Message{Topic: b.root, Headers: m.Headers, Payload: m.Payload, Text: m.Text})
	if err != nil {
		return message.Entry{}, err
	}
	input.Topic = m.Topic
	return groups.NewLetter(b.root, b.group, input, m.InputSeq, m.Failure), nil
}

// checkPosition parses a position, and checks that it lies in this cluster's stream.
func (s *core) checkPosition(ctx context.Context, text string) (verify.Position, error) {
	p, err := delivery.ParsePosition(text)
	var cluster raftfsm.ClusterID
	if p.WhereSum != "" {
		err = errors.New("can't commit the position, because it comes from a subscription with a condition (where), " +
			"and a group can't have a condition: subscribe without the condition")
	} else if err == nil {
		err = cluster.UnmarshalText([]byte(p.Cluster))
	}
	if err != nil {
		return p, fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}

	return p, s.replica.Stream().CheckPosition(ctx, cluster, p.Epoch, max(p.Seq, p.Latest))
}

// refusedOutputs returns an error if the outcome of a commit says that its messages were refused.
func refusedOutputs(o raftfsm.Outcome) error {
	var why string
	var details map[string]string
	switch o.Kind {
	case 0, raftfsm.Stored:
		return nil
	case raftfsm.ConditionFailed:
		why = fmt.Sprintf("the condition of message %d has failed: the last seq is %d", o.Index, o.Seq)
		details = map[string]string{"index": fmt.Sprint(o.Index), "last_seq": strconv.FormatUint(o.Seq, 10)}
	case raftfsm.Changed:
		why = fmt.Sprintf("the condition of message %d has failed: %s", o.Index, message.WhyChanged(o.Seq, false))
		details = map[string]string{"index": fmt.Sprint(o.Index), "last_seq": strconv.FormatUint(o.Seq, 10)}
	case raftfsm.TooOld:
		why = fmt.Sprintf("the condition of message %d has failed: %s", o.Index, message.WhyChanged(0, true))
		details = map[string]string{"index": fmt.Sprint(o.Index)}
	case raftfsm.TooManyTopics:
		why = "a message has a new topic, and the cluster or the subtree has reached its topic limit"
	case raftfsm.StorageFull:
		why = "the quota for stored bytes is used up: delete messages, or ask an operator to raise the quota (chorale " +
			"quotas list)"
	default:
		why = "a message was refused: " + o.Kind.String()
	}
	return newError(Refused, api.Outcome_Kind(o.Kind).String(), "the commit stored nothing: "+why, details)
}
