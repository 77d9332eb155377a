package rpc

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"time"
	"unicode/utf8"

	"chorale/api"
	"chorale/internal/verify"
	"chorale/message"
	"chorale/node/replica"
	"chorale/topic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// Each message and each gap in a ReadResponse carries the name of its topic. Even with the longest names, these limits keep a
// response below the 4 MiB that gRPC clients accept by default.
const (
	readBatchBytes  = 64 << 10
	gapsPerResponse = 1000
)

// Read implements api.MessagesServer.
func (s *Server) Read(q *api.ReadRequest, stream grpc.ServerStreamingServer[api.ReadResponse]) error {
	request := q.Subscription()
	request.MaxBatchBytes = readBatchBytes
	var v *verify.Verifier
	return s.eachFrame(stream.Context(), request, func(f *api.Frame) error {
		if f.Opened == nil {
			return decodeFrame(v, f, q.Text, stream.Send)
		}
		filters, err := topic.ParseFilters(f.Opened.Filters...)
		if err != nil {
			return err
		}
		v = verify.New(filters, f.Opened.AfterSeq, math.MaxUint64) // Subscribe decides where the stream ends
		v.StartAt(request.GetFromTime())
		return stream.Send(&api.ReadResponse{Opened: f.Opened, ScannedSeq: v.Scanned(), TipSeq: f.TipSeq, Stale: f.Stale, Epoch: f.Epoch})
	})
}

// eachFrame runs Subscribe and passes each frame to take.
func (s *Server) eachFrame(ctx context.Context, q *api.SubscribeRequest, take func(*api.Frame) error) error {
	stream := &localStream{ctx: ctx, take: func(m any) error { return take(m.(*api.Frame)) }}
	return s.Subscribe(q, &grpc.GenericServerStream[api.SubscribeRequest, api.SubscribeResponse]{ServerStream: stream})
}

// decodeFrame verifies a frame, and sends its gaps and then its messages.
func decodeFrame(v *verify.Verifier, f *api.Frame, text bool, send func(*api.ReadResponse) error) error {
	before := v.Scanned()
	records, _, bad := v.Accept(f)
	if bad != nil {
		return api.Error(codes.DataLoss, "DAMAGED", "this node read wrong data: "+bad.Reason+"; resume on another node", nil)
	}
	out := &api.ReadResponse{ScannedSeq: before, TipSeq: f.TipSeq, Stale: f.Stale, Epoch: f.Epoch}
	for _, span := range v.Spans() {
		if span.Last > before {
			out.Trimmed = append(out.Trimmed, &api.Trimmed{Filter: span.Filter, After: span.After, Last: span.Last, Until: span.Until, Version: span.Version})
		}
	}
	for _, gap := range v.Gaps() {
		if len(out.Expired) == gapsPerResponse {
			if err := send(out); err != nil {
				return err
			}
			out = &api.ReadResponse{ScannedSeq: before, TipSeq: f.TipSeq, Stale: f.Stale, Epoch: f.Epoch}
		}
		out.Expired = append(out.Expired, &api.Expired{Topic: gap.Topic, After: gap.After, Last: gap.Last, Forgotten: gap.Forgotten})
	}
	topics := v.Topics()
	for r := range message.Records(records) {
		out.Messages = append(out.Messages, decodeRecord(r, topics.Name(r.Topic()), text))
	}
	out.ScannedSeq = v.Scanned()
	return send(out)
}

// decodeRecord returns a copy of a record. If text is true, a payload or header value that is valid UTF-8 goes into the Text
// field instead of the bytes field.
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

// GetLatest implements api.MessagesServer.
func (s *Server) GetLatest(ctx context.Context, q *api.GetLatestRequest) (*api.Delivery, error) {
	if err := topic.Validate(q.Topic); err != nil {
		return nil, fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	// An empty subscription checks the caller's rights, and waits until this node has all acknowledged messages.
	empty := &api.SubscribeRequest{
		Filters: []string{q.Topic}, Start: &api.SubscribeRequest_FromTip{FromTip: true}, UntilTip: true, AllowStale: q.AllowStale,
	}
	stale := false
	if err := s.eachFrame(ctx, empty, func(f *api.Frame) error { stale = stale || f.Stale; return nil }); err != nil {
		return nil, s.toStatus(err) // as a plain error, this could make interceptUnary forward the call and bypass quotas
	}
	for expired := uint64(0); ; {
		last := s.Replica.LastSeqOf(q.Topic)
		if err := checkValid(s.policy(), callerOf(ctx).Token); err != nil { // the node may have applied a revocation meanwhile
			return nil, err
		}
		if last == 0 || last == expired {
			return nil, noMessage(q.Topic, stale)
		}
		d, err := s.readOne(ctx, q, last)
		if err != nil {
			return nil, s.toStatus(err)
		}
		if d != nil {
			d.Stale = stale
			return d, nil
		}
		expired = last // look again: a newer message may have replaced this one
	}
}

func noMessage(name string, stale bool) error {
	text := fmt.Sprintf("topic %q has no messages, or all of them have expired", name)
	if stale {
		text += "; this node has no contact with the leader, and may lack newer messages"
	}
	return api.Error(codes.NotFound, "NO_MESSAGE", text, nil)
}

// errEnough ends a subscription early.
var errEnough = errors.New("no more frames are needed")

// readOne returns the topic's message with this seq, or nil if it has expired.
func (s *Server) readOne(ctx context.Context, q *api.GetLatestRequest, seq uint64) (out *api.Delivery, err error) {
	request := &api.SubscribeRequest{
		Filters: []string{q.Topic}, Start: &api.SubscribeRequest_AfterSeq{AfterSeq: seq - 1}, UntilSeq: seq, MaxBatchBytes: minBatchBytes,
		AllowStale: q.AllowStale,
	}
	err = s.eachFrame(ctx, request, func(f *api.Frame) error {
		for r := range message.Records(f.RecordBytes()) {
			if err := r.Check(); err != nil {
				return api.Error(codes.DataLoss, "DAMAGED", err.Error()+"; ask another node", nil)
			}
			if r.Seq() == seq {
				out = decodeRecord(r, q.Topic, q.Text)
			}
		}
		if f.ScannedSeq >= seq || f.Opened.GetOldestSeq() > seq {
			return errEnough
		}
		return nil
	})
	if errors.Is(err, errEnough) {
		err = nil
	}
	return out, err
}
