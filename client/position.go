package client

import (
	"fmt"

	"chorale/internal/topic"
	"chorale/internal/verify"
)

// Position is where a subscription can continue. The matching messages up to Seq have been delivered, and no others. A
// position works on any node and doesn't expire, because nodes store no positions.
type Position struct {
	Cluster string
	Seq     uint64
	// Filters is sorted. A filter is left out if another filter already covers it. A position from the HTTP API has only a
	// checksum of its filters. Filters is then nil, and you must repeat them in SubscribeOptions.
	Filters []string
	// LatestSeq is set for a subscription that starts from Latest. Such a subscription first delivers each topic's last
	// message as of this seq. When Seq reaches LatestSeq, LatestSeq is reset to 0. For other
	// subscriptions, it is always 0.
	LatestSeq uint64
	// HistorySeq is set for a subscription that starts from First or Last. It is where the stream ended at that moment.
	// Older messages that retention has deleted before the subscription reached their subtree are no gap. When Seq reaches
	// HistorySeq, HistorySeq is reset to 0.
	HistorySeq uint64
	// rest has the fields that only the client needs. Its copies of the fields above are zero.
	rest verify.Position
}

func newPosition(p verify.Position) Position {
	out := Position{Cluster: p.Cluster, Seq: p.Seq, Filters: p.Filters, LatestSeq: p.Latest, HistorySeq: p.History.End}
	p.Cluster = ""
	p.Seq = 0
	p.Filters = nil
	p.Latest = 0
	p.History.End = 0
	out.rest = p
	return out
}

// whole is the inverse of newPosition.
func (p Position) whole() verify.Position {
	out := p.rest
	out.Cluster = p.Cluster
	out.Seq = p.Seq
	out.Filters = p.Filters
	out.Latest = p.LatestSeq
	out.History.End = p.HistorySeq
	return out
}

// UncertainUntil returns 0 if the subscription has skipped no range in which messages have expired, or were replaced.
// Otherwise, matching messages before the position may be missing for that cause without a report so far, because a gap
// shows only at its end. The subscription will have reported all those gaps when it passes the returned seq.
func (p Position) UncertainUntil(cause Cause) (seq uint64) {
	for _, s := range p.rest.Spans {
		if cause == CauseExpired && s.Version == 0 || cause == CauseReplaced && s.Version != 0 {
			seq = max(seq, s.Until)
		}
	}
	return seq
}

// MarshalText returns the position as a line without spaces: a version, fields as in the query of a URL,
// and a checksum.
func (p Position) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// String returns the text form.
func (p Position) String() string { return p.whole().String() }

// UnmarshalText reads what MarshalText wrote, or a position from the HTTP API. If the text was modified or truncated,
// it returns ErrInvalid.
func (p *Position) UnmarshalText(b []byte) error {
	out, err := verify.ParsePosition(string(b))
	if err != nil {
		return fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	if out.Filters != nil {
		filters, err := topic.ParseFilters(out.Filters...)
		if err != nil {
			return fmt.Errorf("%w: resume position: %w", ErrInvalid, err)
		}
		out.Filters = filters.Canonical()
	}
	*p = newPosition(out)
	return nil
}
