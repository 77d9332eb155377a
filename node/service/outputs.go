package service

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/groups"
	"chorale/node/replica"
)

// outputs decides which messages of a commit are stored. An erasure doesn't wait for a member that has already read a
// message. So it is the commit that keeps erased data from coming back.
type outputs struct {
	state   groups.Deletions
	request *api.CommitRequest
	entries []message.Entry // for each message of the request
	through uint64          // the seq of the commit's position or letter
	omitted []uint32        // the indexes of the messages that sift has left out

	hasLetters bool
	group      groups.Group
	reads      map[*retention.Notice]bool // whether a deletion overlaps the filters of the group
}

// readOutputs checks the messages of a commit, and turns its failures into dead letters.
func (s *Session) readOutputs(ctx context.Context, q *api.CommitRequest) (*outputs, error) {
	if len(q.Messages) > api.MaxCommitMessages {
		return nil, fmt.Errorf("%w: %d messages: at most %d are allowed",
			replica.ErrInvalid, len(q.Messages), api.MaxCommitMessages)
	}
	o := &outputs{state: s.replica.State(), request: q, entries: make([]message.Entry, len(q.Messages)), through: q.Letter}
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
			o.entries[i], err = box.letter(m)
		} else {
			o.entries[i], err = batchEntry(m)
		}
		if err == nil && len(m.InputTopic) > topic.MaxBytes {
			err = topic.Validate(m.InputTopic)
		}
		if err != nil {
			return nil, fmt.Errorf("%w: message %d: %w", replica.ErrInvalid, i, err)
		}
	}
	o.hasLetters = box != nil
	return o, nil
}

// outbox makes the dead letters of a commit.
type outbox struct {
	root, group string
	reads       *topic.Filters
}

func (s *Session) openOutbox(ctx context.Context, q *api.CommitRequest) (*outbox, error) {
	state, err := s.currentGroups(ctx)
	if err != nil {
		return nil, err
	}
	if err := state.CheckClaim(q.Group, int(q.Slot), q.Claim); err != nil { // the filters may have changed
		return nil, err
	}
	b, err := s.mailbox(state, q.Group)
	if err != nil {
		return nil, err
	}
	box := &outbox{root: q.DeadLetter, group: q.Group}
	if box.root == "" && len(b.Roots) > 0 {
		box.root = b.Roots[len(b.Roots)-1]
	}
	if box.reads, err = topic.ParseFilters(b.group.Filters...); err != nil {
		return nil, err
	}
	return box, s.useRoot(ctx, q.Group, box.root, b.group.Filters)
}

func (b *outbox) letter(m *api.Message) (message.Entry, error) {
	if topic.Validate(m.Topic) != nil || !b.reads.Match(m.Topic) || m.InputSeq == 0 {
		return message.Entry{}, fmt.Errorf("a failure needs input_seq, and a topic that %s reads", b.group)
	}
	// The input's own topic may be one to which nobody can publish.
	input, err := batchEntry(&api.Message{Topic: b.root, Headers: m.Headers, Payload: m.Payload, Text: m.Text})
	if err != nil {
		return message.Entry{}, err
	}
	input.Topic = m.Topic
	return newLetter(b.root, b.group, input, m.InputSeq, m.Failure), nil
}

// sift implements groups.Commit.Sift.
func (o *outputs) sift(g groups.Group) (kept []message.Entry, letters int) {
	o.group, o.reads = g, map[*retention.Notice]bool{}
	kept, o.omitted = o.entries[:0:0], nil
	for i, m := range o.request.Messages {
		switch {
		case o.bringsBack(m):
			o.omitted = append(o.omitted, uint32(i))
			continue
		case o.omitted == nil:
			kept = o.entries[: i+1 : i+1]
		default:
			kept = append(kept, o.entries[i])
		}
		if m.Failure != "" {
			letters++
		}
	}
	return kept, letters
}

// bringsBack reports whether a message must be left out; see api.Message.InputTopic.
func (o *outputs) bringsBack(m *api.Message) bool {
	seq := cmp.Or(m.InputSeq, o.through)
	later := o.state.TrimPoints().Deletions().Since(seq)
	if len(later) == 0 {
		return false
	}
	if m.Failure != "" {
		return o.state.Deleted(m.Topic, seq)
	}
	deleted, stateful := o.state.Deleted(m.InputTopic, seq), o.group.Kind == api.KindService
	if !deleted && !stateful && m.InputTopic != "" {
		return false
	}
	for n := range retention.Matching(later, m.Topic) {
		// The state of a service can have data from any earlier input. Other members have only the commit's inputs.
		suspect := stateful && n.Exact() || m.InputTopic == "" && !n.Merged && n.Last > o.request.GetAfterSeq()
		if n.Erasure > 0 && (deleted || suspect && n.First <= seq && o.groupReads(n)) {
			return true
		}
	}
	return false
}

func (o *outputs) groupReads(n *retention.Notice) bool {
	if _, known := o.reads[n]; !known {
		o.reads[n] = slices.ContainsFunc(o.group.Filters, n.Overlaps)
	}
	return o.reads[n]
}

// requestIndex converts the index of a message that sift has kept.
func (o *outputs) requestIndex(i uint32) uint32 {
	for _, omitted := range o.omitted {
		if omitted <= i {
			i++
		}
	}
	return i
}
