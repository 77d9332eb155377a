package delivery

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"
	"unicode/utf8"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/admission/budget"
	"chorale/node/recovery"
	"chorale/node/replica"

	"google.golang.org/protobuf/types/known/timestamppb"
)

// Each message and each gap in a ReadResponse carries the name of its topic, and each message carries a position. Even
// with the longest names, these limits keep a response below the 4 MiB that gRPC clients accept by default.
const (
	readBatchBytes  = 64 << 10
	gapsPerResponse = 500
)

// maxPositionBytes limits SubscribeRequest.position.
const maxPositionBytes = 64 << 10

// Read is like Subscribe, but verifies and decodes the messages for a client that can't.
func (n *Node) Read(ctx context.Context, c Client, q *api.SubscribeRequest, send func(*api.ReadResponse) error) error {
	if q.Backward {
		return n.readBackward(ctx, c, q, send)
	}
	return n.readInBatches(ctx, c, q, readBatchBytes, send)
}

// readInBatches reads forwards, in batches of the given size.
func (n *Node) readInBatches(
	ctx context.Context, c Client, q *api.SubscribeRequest, bytes int, send func(*api.ReadResponse) error,
) (err error) {
	if q.Where != "" {
		sparse := &sparseSender{out: send}
		send = sparse.send
		defer func() { err = cmp.Or(err, sparse.flush()) }()
	}

	subscribe := func(ctx context.Context, q *api.SubscribeRequest, send func(*api.Frame) error) error {
		return n.Subscribe(ctx, c, q, send)
	}
	r := reader{node: n, client: c, send: send}
	return r.run(ctx, subscribe, q, bytes)
}

// subscribeFunc is Node.Subscribe for one client, or a variant of it.
type subscribeFunc func(context.Context, *api.SubscribeRequest, func(*api.Frame) error) error

// run reads forwards, in batches of the given size.
func (r *reader) run(ctx context.Context, subscribe subscribeFunc, q *api.SubscribeRequest, bytes int) error {
	request := q.ShallowCopy()
	request.MaxBatchBytes = uint32(bytes)
	r.text = q.Text
	r.call = budget.From(ctx)
	r.source = r.node.Replica.Stream().Source()
	defer func() { r.call.Release(r.charged) }()

	var err error
	if start, ok := q.Start.(*api.SubscribeRequest_Position); ok {
		if err = r.resume(request, start.Position); err != nil {
			return fmt.Errorf("%w: %w", replica.ErrInvalid, err)
		}
	}
	if err := r.addFilters(ctx, request, q.AddFilters); err != nil {
		return err
	}

	var id string
	return subscribe(ctx, request, func(f *api.Frame) error {
		if f.Opened != nil {
			id = f.Opened.GetSubscriptionId()
			return r.open(request, f, q.AllowGaps)
		}

		r.call.Expect(int64(len(f.RecordBytes())) * decodedFactor)
		err := r.call.While(ResponseBytes(f)+int64(cap(f.RecordBytes())), func() error { return r.decode(f) })
		if id != "" && r.position.NotBefore != 0 { // the client won't report messages that were too early for it
			r.client.ReportHandled(ctx, &api.ReportHandledRequest{SubscriptionId: id, Seq: r.position.Seq})
		}
		return err
	})
}

// reader does for the caller of Read what the Go client does for itself: it verifies frames, finds gaps,
// and keeps the position.
type reader struct {
	node   *Node
	client Client
	text   bool // valid UTF-8 is delivered as text instead of bytes
	send   func(*api.ReadResponse) error

	verifier   *verify.Verifier
	position   verify.Position
	awaitsLive bool // ReadResponse.live is wanted, and wasn't sent yet

	call    *budget.Call
	charged int64 // bytes of the verifier's topics that the call counts
	source  recovery.Source
	since   *uint64 // the seq of the earlier moment, if the read asks for the values that have changed

	// keep, if not nil, gets the verified records, and the responses have no messages. It must copy the records.
	keep func(records []byte, topics verify.Topics)
}

// resume makes q start at a position.
func (r *reader) resume(q *api.SubscribeRequest, position string) (err error) {
	r.position, err = ParsePosition(position)
	if err != nil {
		return err
	}

	// Only a forged position has spans after its seq. For each frame, the verifier would compare each of them with each
	// filter, which can take a second and can't be interrupted.
	r.position.Spans = r.position.At(r.position.Seq).Spans

	r.position.Resume(q)
	if len(q.Filters) == 0 {
		q.Filters = r.position.Filters
	}
	return r.position.CheckWhere(q)
}

// addFilters extends q and the position. That builds sets of filters, so they are admitted first.
func (r *reader) addFilters(ctx context.Context, q *api.SubscribeRequest, added []string) (err error) {
	if len(added) == 0 {
		return nil
	}

	all := slices.Concat(q.Filters, added)
	if err := r.client.CheckFilters(ctx, all); err != nil {
		return err
	}
	defer r.call.Release(FiltersBytes(all))

	r.position, q.Filters, err = r.position.AddFilters(q.Filters, added)
	if err != nil {
		return fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	return nil
}

// ParsePosition is like verify.ParsePosition, but limits the size of the text.
func ParsePosition(text string) (verify.Position, error) {
	if len(text) > maxPositionBytes {
		return verify.Position{}, fmt.Errorf("the position has %d bytes: at most %d are allowed",
			len(text), maxPositionBytes)
	}
	return verify.ParsePosition(text)
}

// open sends the first response.
func (r *reader) open(q *api.SubscribeRequest, f *api.Frame, allowGaps bool) error {
	filters, err := topic.ParseFilters(f.Opened.Filters...)
	if err != nil {
		return err
	}
	if err := r.position.CheckFilters(filters.Canonical()); err != nil {
		return fmt.Errorf("%w: %w; start after seq %d instead, or add filters with add_filter",
			replica.ErrInvalid, err, r.position.Seq)
	}

	// Subscribe decides where the stream ends
	r.verifier, r.position = verify.Open(q, r.position, filters, f, math.MaxUint64)
	if !allowGaps {
		r.verifier.StopAtGap()
	}

	out := r.response(f)
	out.Opened = f.Opened
	r.since = f.Opened.SinceSeq
	r.awaitsLive = q.ReportLive
	out.Live = r.reachedLive()
	return r.send(out)
}

// reachedLive returns true once, when the position has reached the seq at which the subscription is live.
func (r *reader) reachedLive() bool {
	if !r.awaitsLive || r.position.Seq < r.verifier.Live() {
		return false
	}
	r.awaitsLive = false
	return true
}

// response returns a response that stays at the current position.
func (r *reader) response(f *api.Frame) *api.ReadResponse {
	p := r.position.At(r.position.Seq)
	return &api.ReadResponse{
		ScannedSeq: p.Seq,
		TipSeq:     f.TipSeq,
		Stale:      f.Stale,
		Throttled:  f.Throttled,
		Epoch:      f.Epoch,
		Position:   p.Short().String(),
	}
}

// decode verifies a frame, and sends its gaps and then its messages.
func (r *reader) decode(f *api.Frame) error {
	v := r.verifier
	records, _, bad := v.Accept(f)
	if bad != nil {
		return &DamageError{"this node read wrong data: " + bad.Reason + "; resume on another node"}
	}
	if err := r.call.Resize(&r.charged, v.Bytes()); err != nil {
		return err
	}
	v.Update(&r.position, f)

	gaps := v.Gaps()
	if live := v.Live(); r.awaitsLive && live < v.Scanned() { // newer messages come in a response of their own
		old, _ := verify.UpTo(records, live)
		n, _ := slices.BinarySearchFunc(gaps, live+1, func(g verify.Gap, at uint64) int { return cmp.Compare(g.At, at) })
		if err := r.advance(f, gaps[:n], old, live); err != nil {
			return err
		}
		gaps, records = gaps[n:], records[len(old):]
	}
	if err := r.advance(f, gaps, records, v.Scanned()); err != nil {
		return err
	}

	if gap, ok := v.Stopped(); ok {
		return &GapError{Gap: gap}
	}
	return nil
}

// advance sends gaps, records and deletions of a frame, and moves the position to seq.
func (r *reader) advance(f *api.Frame, gaps []verify.Gap, records []byte, seq uint64) error {
	// A span is a range with expired messages, in which a later message can still reveal a gap.
	var trimmed []*api.Trimmed
	for _, span := range r.position.Spans {
		if span.Last > r.position.Seq {
			trimmed = append(trimmed, &api.Trimmed{
				Filter: span.Filter, After: span.After, Last: span.Last, Until: span.Until, Version: span.Version,
			})
		}
	}

	var expired []*api.Expired
	for _, g := range gaps {
		if len(expired) == gapsPerResponse {
			out := r.response(f)
			out.Trimmed = trimmed
			out.Expired = expired
			trimmed = nil
			expired = nil
			if err := r.send(out); err != nil {
				return err
			}
		}
		expired = append(expired, &api.Expired{
			Topic: g.Topic, After: g.After, Last: g.Last, Forgotten: g.Forgotten, Cause: g.Cause.String(), At: g.At,
		})
	}

	messages := r.messages(records)
	deletions := r.deletions(seq, messages)
	r.position.Seq = seq

	out := r.response(f)
	out.Trimmed = trimmed
	out.Expired = expired
	out.Messages = messages
	out.Deletions = deletions
	out.Warning = f.Warning
	f.Warning = "" // a frame can become several responses
	out.Live = r.reachedLive()
	return r.send(out)
}

// deletions returns the frame's events from the position up to seq, and gives each its position.
func (r *reader) deletions(seq uint64, messages []*api.Delivery) []*api.Deletion {
	_, list := verify.SplitDeletions(r.verifier.Deletions(), r.position.Seq)
	if list, _ = verify.SplitDeletions(list, seq); len(list) == 0 {
		return nil
	}

	short := r.position.Short()
	for i, d := range list {
		after := verify.AfterFirst(list[i:])
		// If a message has the same seq, a client that resumes after this event must still get that message.
		if slices.ContainsFunc(messages, func(m *api.Delivery) bool { return m.Seq == d.Seq }) {
			after = d.Seq - 1
		}
		d.Position = short.At(after).String()
		d.More = after < d.Seq
	}
	return list
}

// messages decodes verified records, and gives each its position.
func (r *reader) messages(records []byte) (out []*api.Delivery) {
	if len(records) == 0 {
		return nil
	}
	r.position.NotBefore = 0 // the start time only selects the first message
	if r.keep != nil {
		r.keep(records, r.verifier.Topics())
		return nil
	}

	out = decodeRecords(records, r.verifier.Topics(), r.text)
	short := r.position.Short()
	for _, d := range out {
		d.Position = short.At(d.Seq).String()
		d.Appeared = r.since != nil && r.firstSeq(d) > *r.since
	}
	return out
}

// decodeRecords calls decodeRecord for each of the padded records.
func decodeRecords(records []byte, topics verify.Topics, text bool) (out []*api.Delivery) {
	for record := range message.Records(records) {
		out = append(out, decodeRecord(record, topics.Name(record.Topic()), text))
	}
	return out
}

// decodeRecord returns a copy of a record. If text is true, a payload or header value that is valid UTF-8 goes into the
// Text field instead of the bytes field.
func decodeRecord(r message.Record, name string, text bool) *api.Delivery {
	split := func(b []byte, text bool) (string, []byte) {
		if text && utf8.Valid(b) {
			return string(b), nil
		}
		return "", bytes.Clone(b)
	}

	d := &api.Delivery{Seq: r.Seq(), Prev: r.Prev(), Time: timestamppb.New(time.Unix(0, r.Time())), Topic: name}
	d.Text, d.Payload = split(r.Payload(), text)
	r.EachHeader(func(key string, value []byte) bool {
		h := &api.Header{}
		h.Key, h.BinaryKey = split([]byte(key), true)
		h.Text, h.Value = split(value, text)
		d.Headers = append(d.Headers, h)
		return true
	})
	return d
}

// firstSeq returns the seq of the first message in a message's topic. It returns 0 if the topic was forgotten after the
// message was read.
func (r *reader) firstSeq(d *api.Delivery) uint64 {
	if d.Prev == 0 {
		return d.Seq
	}

	names := r.source.Topics.View()
	if id, ok := names.Lookup(d.Topic); ok && names.First(id) <= d.Seq {
		// If the name was deleted and used again before it was forgotten, the deletion takes the place of the first message.
		return max(names.First(id), r.source.TrimPoints().Deletions().Of(id))
	}
	return 0
}
