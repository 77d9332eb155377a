package client

import (
	"fmt"
	"slices"

	"chorale/internal/topic"
	"chorale/internal/verify"
)

// Position is where a subscription can continue. The matching messages up to Seq have been delivered, and no others. A
// position works on any node, because nodes store no positions.
//
// A position is more than a seq. It names its cluster and epoch, so that a node can refuse it if that seq now belongs
// to another history. It also remembers the skipped ranges whose gaps may still have to be reported.
//
// To save a position, use its text form. The zero value is before the first message of any cluster, and has no
// filters. The clients for other languages and the chorale command can resume from the same text. To compare two
// positions, compare their texts.
type Position struct {
	inner verify.Position
	// takesOutputs says that the position is known to cover the inputs that the program is handling, so that
	// Lease.Commit may store outputs with it. The text form doesn't have it.
	takesOutputs bool
	// reader is set if the position comes from a subscription of Lease.Subscribe. The text form doesn't have it either.
	reader *leaseReader
}

// Seq returns the seq up to which the matching messages have been delivered.
func (p Position) Seq() uint64 { return p.inner.Seq }

// Cluster returns the ID of the cluster that the position belongs to.
func (p Position) Cluster() string { return p.inner.Cluster }

// Filters returns the filters, sorted. A filter is left out if another filter already covers it. A position from the
// HTTP API has only a checksum of its filters. The result is then nil, and you must repeat them in SubscribeOptions.
func (p Position) Filters() []string { return slices.Clone(p.inner.Filters) }

// UncertainUntil returns 0 if the subscription has skipped no range in which messages have expired, or were replaced.
// Otherwise, matching messages before the position may be missing for that cause without a report so far, because a gap
// shows only at its end. The subscription will have reported all those gaps when it passes the returned seq.
func (p Position) UncertainUntil(cause Cause) (seq uint64) {
	// A span is such a skipped range. A gap in it shows when a topic's next message points back into it with its prev.
	for _, s := range p.inner.Spans {
		replaced := s.Version != 0
		if (cause == CauseExpired && !replaced) || (cause == CauseReplaced && replaced) {
			seq = max(seq, s.Until)
		}
	}
	return seq
}

// MarshalText returns the position as a line without spaces: a version, fields as in the query of a URL,
// and a checksum.
func (p Position) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// String returns the text form.
func (p Position) String() string { return p.inner.String() }

// UnmarshalText reads what MarshalText wrote, or a position from the HTTP API. If the text was modified or truncated,
// it returns ErrInvalid. That includes empty text, so a file that a crash has emptied causes no silent replay.
func (p *Position) UnmarshalText(b []byte) error {
	if zero := (Position{}); string(b) == zero.String() {
		*p = zero
		return nil
	}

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
	*p = Position{inner: out}
	return nil
}
