// Package traces reports to OpenTelemetry what a node does with a message. A message is traced if it has the header
// "traceparent" of W3C Trace Context, and the sampler picks it. By default, the header's sampled flag decides. The
// node's spans are children of the span in that header.
package traces

import (
	"bytes"
	"context"
	"strings"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/raftfsm"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"
)

const (
	header = "traceparent"
	// The delivery of a message that is older than maxAge gets no span. Otherwise each recovery would add spans to all old
	// traces.
	maxAge = 5 * time.Minute
)

// Done receives the result of a batch.
type Done = func([]raftfsm.Outcome, error)

// Publish starts a span with the given name for each traced message of a batch. The batch doesn't have to be valid.
// Publish returns a function that ends the spans and calls done.
func (e *Exporter) Publish(name string, batch []byte, done Done) Done {
	if e == nil || !bytes.Contains(batch, []byte(header)) {
		return done
	}

	start := time.Now()
	messages := e.tracedMessages(batch)
	return func(outcomes []raftfsm.Outcome, err error) {
		rest, first := outcomes, uint32(0) // rest[0] is the outcome of the atomic batches from index first onwards
		for _, m := range messages {
			for len(rest) > 0 && first+rest[0].AtomicBatches <= m.atomicBatch {
				rest, first = rest[1:], first+rest[0].AtomicBatches
			}

			e.record(m.parent, name, trace.SpanKindServer, start, m.topic, func(s trace.Span) {
				if err != nil {
					s.SetStatus(codes.Error, validText(err.Error()))
				} else if len(rest) > 0 {
					s.SetAttributes(attribute.String("chorale.outcome", api.Outcome_Kind(rest[0].Kind).String()))
				}
			})
		}
		done(outcomes, err)
	}
}

// traced is a message in a batch.
type traced struct {
	parent      context.Context
	topic       string
	atomicBatch uint32 // counts from 0
}

func (e *Exporter) tracedMessages(batch []byte) (out []traced) {
	b, err := message.ParseBatch(batch)
	if err != nil {
		return nil
	}

	names := make([]string, len(b.Topics))
	for i, name := range b.Topics {
		names[i] = string(name)
		if topic.Validate(names[i]) != nil {
			return nil
		}
	}

	atomicBatch := uint32(0)
	for r := range message.Records(b.Records) {
		if p, ok := e.parentOf(r); ok {
			out = append(out, traced{p, names[r.Topic()], atomicBatch})
		}
		if r.LeftInAtomicBatch() == 1 {
			atomicBatch++
		}
	}
	return out
}

// Deliver adds a span for each recent traced message among the records. The span begins at the time of the message.
func (e *Exporter) Deliver(records []byte, topicName func(id uint32) string) {
	if e == nil {
		return
	}

	oldest := time.Now().Add(-maxAge).UnixNano()
	for r := range message.Records(records) {
		if r.Time() < oldest || r.IsStub() { // the headers of a stub are compressed
			continue
		}
		if p, ok := e.parentOf(r); ok {
			e.record(p, "deliver", trace.SpanKindInternal, time.Unix(0, r.Time()), topicName(r.Topic()), func(s trace.Span) {
				s.SetAttributes(attribute.Int64("chorale.seq", int64(r.Seq())))
			})
		}
	}
}

// parentOf returns a context with the publisher's span, if a message may be traced.
func (e *Exporter) parentOf(r message.Record) (parent context.Context, ok bool) {
	r.EachHeader(func(key string, value []byte) bool {
		if key == header {
			parent = propagation.TraceContext{}.Extract(context.Background(), propagation.MapCarrier{header: string(value)})
			span := trace.SpanContextFromContext(parent)
			// Skip an unsampled parent early, if the configured sampler would never pick its children.
			ok = span.IsValid() && (span.IsSampled() || !e.followsParent)
		}
		return key != header
	})
	return parent, ok
}

// record adds a span that ends now, if the sampler picks it. It lets describe add to the span.
func (e *Exporter) record(
	parent context.Context, name string, kind trace.SpanKind, start time.Time, topic string, describe func(trace.Span),
) {
	if e.pending.Load() >= maxPending { // too many spans wait for the receiver, and messages must not wait for it
		e.dropped.Add(1)
		return
	}

	_, s := e.tracer.Start(parent, name, trace.WithSpanKind(kind), trace.WithTimestamp(start))
	if !s.IsRecording() {
		return
	}

	s.SetAttributes(attribute.String("messaging.system", "chorale"),
		attribute.String("messaging.destination.name", validText(topic)))
	describe(s)
	e.pending.Add(1)
	s.End(trace.WithTimestamp(start.Add(max(time.Since(start), 0)))) // start may come from the leader's clock
}

// validText replaces invalid UTF-8, because one invalid string would prevent a whole request from being encoded.
func validText(s string) string { return strings.ToValidUTF8(s, "?") }
