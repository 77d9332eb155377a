package groups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/node/admission/budget"
	"chorale/node/status/failure"

	"google.golang.org/protobuf/proto"
)

// A dead letter is the copy of a message, its input, on which a group has given up. The letter is a message itself, and
// its seq is its ID. A register says which letters still wait, which are due for a retry, and which are closed.
// A Mailbox combines that register with a scan of the letters' topics, to list, retry and drop them.

const (
	defaultListedLetters, maxListedLetters = 100, 1000
	// checkedLetters is how many letters a retry or a drop looks at.
	checkedLetters = 10_000
)

// Refusals of a Mailbox.
var (
	ErrNoLetter = errors.New("no dead letter")
	ErrUnread   = errors.New("no longer reads the topic")
)

// letterHeaders begin the headers of each dead letter, in this order; see docs/reference/groups.md.
var letterHeaders = []string{api.HeaderError, api.HeaderGroup, api.HeaderTopic, api.HeaderSeq}

// NewLetter returns the dead letter for an input. If the input's headers don't fit after those of the letter, the last
// ones are left out.
//
// The letter is a copy only if a deletion of the input's topic can find it. That isn't so if the input is a dead letter
// itself, or if its name doesn't fit below the root. Such a letter gets nothing of the input but the seq. It doesn't
// even get the reason, which may quote the payload.
func NewLetter(root, group string, input message.Entry, seq uint64, reason string) message.Entry {
	name := below(root, input.Topic)
	if name == "" {
		reason = "see the member's log: the topic's name is too long for a copy"
		if !mayCopy(input.Topic) {
			reason = "see the member's log: a message below _dead isn't copied again"
		}
		name, input = message.Letters(root), message.Entry{}
	}

	reason = strings.ToValidUTF8(reason[:min(len(reason), api.MaxLetterReasonBytes)], "")
	var headers []message.Header
	for i, value := range []string{reason, group, input.Topic, strconv.FormatUint(seq, 10)} {
		headers = append(headers, message.Header{Key: letterHeaders[i], Value: []byte(value)})
	}

	d := message.Draft{Headers: append(headers, input.Draft.Headers...), Payload: input.Draft.Payload}
	for d.Validate(message.MaxPayloadBytes) != nil {
		d.Headers = d.Headers[:len(d.Headers)-1-len(d.Headers)/64] // there can be thousands
	}
	return message.Entry{Topic: name, Draft: d}
}

// parseLetter returns nil unless a message is a dead letter.
func parseLetter(d *api.Delivery) (_ *api.DeadLetter, group string) {
	var values []string
	for i, key := range letterHeaders {
		if i == len(d.Headers) || d.Headers[i].Key != key {
			return nil, ""
		}
		values = append(values, strings.ToValidUTF8(d.Headers[i].Text+string(d.Headers[i].Value), ""))
	}

	reason, group, name := values[0], values[1], values[2]
	seq, err := strconv.ParseUint(values[3], 10, 64)
	if err != nil || seq == 0 || seq >= d.Seq || (name != "" && !strings.HasSuffix(d.Topic, "/"+name)) {
		return nil, ""
	}

	// The publisher of a letter is the member, and not that of the input.
	headers := slices.DeleteFunc(slices.Clone(d.Headers[len(letterHeaders):]), func(h *api.Header) bool {
		return h.Key == message.PublisherHeader
	})
	input := &api.Delivery{Seq: seq, Time: d.Time, Topic: name, Headers: headers, Payload: d.Payload, Text: d.Text}
	return &api.DeadLetter{Id: d.Seq, Time: d.Time, Reason: reason, Input: input}, group
}

// Reader is how a Mailbox reads and writes for its caller.
type Reader struct {
	Write   Write
	Allowed Allowed
	// Scan calls take for the messages with seqs in (after, through] that are left, until take fails.
	Scan func(ctx context.Context, filters []string, after, through uint64, take func(*api.Delivery) error) error
	End  uint64 // of the stream on this node, just after the State was read
}

// Mailbox reads, retries and drops the dead letters of a group.
type Mailbox struct {
	Letters
	Group   Group
	Filters *topic.Filters // of the group
	groups  *Groups
	reader  Reader
}

// Mailbox returns the dead letters of a group, if the reader is allowed to use the group.
func (gs *Groups) Mailbox(state State, name string, r Reader) (b Mailbox, err error) {
	b = Mailbox{groups: gs, reader: r}
	b.Group, err = state.Group(name)
	if err != nil {
		return b, err
	}
	if err := r.Allowed(b.Group); err != nil {
		return b, err
	}

	b.Filters, err = topic.ParseFilters(b.Group.Filters...)
	if err != nil {
		return b, err
	}
	b.Letters, err = state.Letters(name)
	return b, err
}

// errEnough ends a scan early.
var errEnough = errors.New("no more messages are needed")

// scan is like Reader.Scan, but take can return errEnough.
func (b Mailbox) scan(
	ctx context.Context, filters []string, after, through uint64, take func(*api.Delivery) error,
) error {
	if after >= through || len(filters) == 0 {
		return nil
	}
	if err := b.reader.Scan(ctx, filters, after, through, take); !errors.Is(err, errEnough) {
		return err
	}
	return nil
}

// reads reports whether the group still has a filter for the input of a letter.
func (b Mailbox) reads(l *api.DeadLetter) bool {
	return l.Input.Topic == "" || b.Filters.Match(l.Input.Topic)
}

// each is like scan, for the waiting letters. The caller may lack the right to those that the group no longer reads.
func (b Mailbox) each(ctx context.Context, after, through uint64, take func(*api.DeadLetter) error) error {
	filters := LetterFilters([]string{"**"}, b.Roots...)
	return b.scan(ctx, filters, max(after, b.ClosedThrough), min(through, b.reader.End), func(d *api.Delivery) error {
		l, group := parseLetter(d)
		if l == nil || group != b.Group.Name || !b.waits(l.Id) {
			return nil
		}
		l.Due = b.isDue(l.Id)
		return take(l)
	})
}

// restore replaces the input of a letter with the original, if the stream still has that. Unlike the copy, it has its
// time, its publisher and all headers.
func (b Mailbox) restore(ctx context.Context, l *api.DeadLetter) error {
	filters := b.Group.Filters
	if l.Input.Topic != "" {
		filters = []string{l.Input.Topic}
	}
	return b.scan(ctx, filters, l.Input.Seq-1, l.Input.Seq, func(d *api.Delivery) error {
		d.Position = ""
		l.Input = d
		return errEnough
	})
}

// count returns the number of waiting letters in (after, through].
func (b Mailbox) count(ctx context.Context, after, through uint64) (n uint64, err error) {
	err = b.each(ctx, after, through, func(*api.DeadLetter) error {
		n++
		return nil
	})
	return n, err
}

// Recount closes the letters up to a seq, and counts those that are left. Deleted and expired ones no longer count.
// Letters that arrive during the scan are found by the growth of Total, which counts all that were ever stored.
func (b Mailbox) Recount(ctx context.Context, through uint64) error {
	left, err := b.count(ctx, through, b.reader.End)
	if err != nil {
		return err
	}

	return b.change(ctx, func(l *Letters) {
		l.close(Selection{Seq: through})
		added := l.Total - min(b.Total, l.Total)
		l.Waiting = min(l.Waiting, left+added)
	})
}

// beforeOldest selects all before the oldest letter that waits, or nothing if none waits up to a seq.
//
// The register has one seq through which all letters are closed, and a limited list of the closed ones after it.
// Closing this selection keeps that list short.
func (b Mailbox) beforeOldest(ctx context.Context, through uint64) (before Selection, err error) {
	err = b.each(ctx, 0, through, func(l *api.DeadLetter) error {
		before.Seq = l.Id - 1
		return errEnough
	})
	return before, err
}

// dropOne closes a letter that waits.
func (b Mailbox) dropOne(ctx context.Context, id uint64) error {
	before, err := b.beforeOldest(ctx, id)
	if err != nil {
		return err
	}

	return b.change(ctx, func(l *Letters) {
		if l.waits(id) {
			l.Waiting -= min(l.Waiting, 1)
		}
		l.close(before)
		l.close(Selection{Seq: id, Only: true})
	})
}

func (b Mailbox) change(ctx context.Context, edit func(*Letters)) error {
	return b.groups.changeLetters(ctx, b.reader.Write, b.Group.Name, func(l *Letters) error {
		edit(l)
		return nil
	})
}

// List returns a page of the waiting letters. If the group no longer reads the topic of one, its input is left out
// unless that topic is readable. The page counts toward the memory of the call.
func (b Mailbox) List(
	ctx context.Context, call *budget.Call, q *api.ListDeadLettersRequest, readable func(topic string) bool,
) (*api.ListDeadLettersResponse, error) {
	out, size := &api.ListDeadLettersResponse{}, 0
	limit := int(min(cmp.Or(q.Limit, defaultListedLetters), maxListedLetters))
	err := b.each(ctx, q.After, b.reader.End, func(l *api.DeadLetter) error {
		if len(out.Letters) == limit || size >= PageBytes {
			out.More = true
			return errEnough
		}
		if !b.reads(l) && !readable(l.Input.Topic) {
			l.Input, l.Reason = &api.Delivery{Seq: l.Input.Seq, Time: l.Time}, "neither the group nor your token reads its topic"
		}
		out.Letters = append(out.Letters, l)
		size += proto.Size(l)
		return call.ChargeMemory(budget.Size(l))
	})

	// A letter without a copy gets its input from the stream. That enlarges the page, so it is measured again.
	size = 0
	for i, l := range out.Letters {
		if size >= PageBytes {
			out.Letters, out.More = out.Letters[:i], true
			break
		}
		if err == nil && l.Input.Topic == "" {
			err = b.restore(ctx, l)
		}
		size += proto.Size(l)
	}
	return out, err
}

// Select returns what a request selects, and how many waiting letters that is.
func (b Mailbox) Select(ctx context.Context, q *api.DeadLettersRequest) (Selection, uint64, error) {
	if q.Id != 0 && q.Through != 0 {
		return Selection{}, 0, fmt.Errorf("%w: both id and through are given: leave out one", failure.ErrInvalid)
	}
	if q.Through > b.reader.End { // a date such as 20270102 would select all letters
		return Selection{}, 0, fmt.Errorf("%w: no dead letter has the ID %d, because the newest message is %d. "+
			"An ID is a seq, and not a date: see chorale groups dead-letters list", failure.ErrInvalid, q.Through, b.reader.End)
	}

	if q.Id == 0 {
		through := cmp.Or(q.Through, b.reader.End)
		kept := uint64(0) // b.Waiting also counts those that have expired
		err := b.each(ctx, 0, through, func(*api.DeadLetter) error {
			kept++
			if kept == checkedLetters {
				return errEnough
			}
			return nil
		})
		if err != nil || kept < checkedLetters {
			return Selection{Seq: through}, kept, err
		}

		// There are too many to scan, so rely on the stored count.
		later, err := b.count(ctx, through, b.reader.End)
		return Selection{Seq: through}, b.Waiting - min(later, b.Waiting), err
	}

	n, err := b.count(ctx, q.Id-1, q.Id)
	if err == nil && n == 0 {
		err = fmt.Errorf("%w with the ID %d waits in %s: it may have been retried or dropped, or have expired. "+
			"In chorale groups dead-letters list, use the column ID, and not SEQ, which is the seq of the original message",
			ErrNoLetter, q.Id, q.Group)
	}
	return Selection{Seq: q.Id, Only: true}, n, err
}

func (b Mailbox) slotOf(state State, l *api.DeadLetter) (Slot, error) {
	return state.Slot(b.Group.Name, topic.SlotOf(l.Input.Topic, b.Group.Slots(), b.Group.KeyLevels))
}

// Retry makes letters due. It refuses if it finds one that no member would get.
func (b Mailbox) Retry(ctx context.Context, selected Selection) error {
	if err := b.checkDeliverable(ctx, selected); err != nil {
		return err
	}
	closed, err := b.beforeOldest(ctx, selected.Seq)
	if noneLeft := closed.Seq == 0; err != nil || noneLeft { // only a member could end a retry of nothing
		return err
	}

	return b.change(ctx, func(l *Letters) {
		l.close(closed)
		l.retry(selected)
	})
}

// checkDeliverable returns an error if no member would get one of the first checkedLetters of a selection.
func (b Mailbox) checkDeliverable(ctx context.Context, selected Selection) error {
	const advice = "add that filter to the group again, drop the letter, or retry others by their IDs"
	var after uint64
	if selected.Only {
		after = selected.Seq - 1
	}

	var withoutCopy []struct{ id, seq uint64 }
	seen := 0
	err := b.each(ctx, after, selected.Seq, func(l *api.DeadLetter) error {
		if !b.reads(l) {
			return fmt.Errorf("%s %w of dead letter %d: %s", b.Group.Name, ErrUnread, l.Id, advice)
		}
		if l.Input.Topic == "" {
			withoutCopy = append(withoutCopy, struct{ id, seq uint64 }{l.Id, l.Input.Seq})
		}
		if seen++; seen == checkedLetters {
			return errEnough
		}
		return nil
	})
	if err != nil {
		return err
	}

	for _, ref := range withoutCopy {
		l := &api.DeadLetter{Input: &api.Delivery{Seq: ref.seq}}
		if err := b.restore(ctx, l); err != nil {
			return err
		}
		if l.Input.Topic == "" {
			return fmt.Errorf("dead letter %d has only the seq %d, and that message was deleted or has expired, "+
				"or %s %w: %s", ref.id, ref.seq, b.Group.Name, ErrUnread, advice)
		}
	}
	return nil
}

// Drop closes letters. If one of them is being retried, it also cancels that call, which may hang.
func (b Mailbox) Drop(ctx context.Context, selected Selection) error {
	current, err := b.nextDue(ctx)
	if err != nil {
		return err
	}

	if selected.Only {
		err = b.dropOne(ctx, selected.Seq)
	} else {
		err = b.Recount(ctx, selected.Seq)
	}
	if err != nil || current == nil || current.Input.Topic == "" {
		return err
	}
	if current.Id > selected.Seq || (selected.Only && current.Id != selected.Seq) {
		return nil
	}

	slot, err := b.slotOf(b.groups.State(), current)
	if err != nil {
		return err
	}
	return b.groups.EndLease(ctx, b.reader.Write, b.Group.Name, slot.Number, slot.Lease)
}

// nextDue returns the oldest letter that is due, or nil. Its input has no topic if the letter has only a seq, and the
// group can't read that message any more.
func (b Mailbox) nextDue(ctx context.Context) (next *api.DeadLetter, err error) {
	after, through := b.dueRange()
	err = b.each(ctx, after, through, func(l *api.DeadLetter) error {
		if !l.Due {
			return nil
		}
		next = l
		return errEnough
	})

	if err == nil && next != nil && next.Input.Topic == "" {
		err = b.restore(ctx, next)
	}
	return next, err
}
