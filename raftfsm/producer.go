package raftfsm

import (
	"encoding/binary"
	"fmt"
	"math/bits"
	"slices"
	"sort"

	"chorale/internal/access"
	"chorale/internal/message"

	"github.com/cespare/xxhash/v2"
)

// This file makes publishing exactly-once.
//
// The problem: a client that gets no answer can't know whether its messages were stored. If it sends them again, they
// may be stored twice. If it doesn't, they may be lost.
//
// The rule: a producer numbers its atomic batches 1, 2, 3 and so on, and a retry has the same number. The state has the
// producer's last number, and accepts only the next one as new. For a used number, it repeats the recorded outcome.
// That includes refusals such as a failed condition, so a late copy can't succeed after the client has seen it fail.
// All of this is replicated, so a new leader gives the same answers.
//
// For example, number 7 is stored at seq 500, and the leader fails before it answers. The client sends 7 and 8 to the
// next leader. It gets Duplicate with seq 500 for 7, and Stored for 8. If it had sent 9 instead, it would get
// NumberGap, which keeps its messages in order. If 7 had other content, its fingerprint (a hash) would differ, and it
// would get NumberReused. Without that check, the new message would be acknowledged but dropped.
//
// The sources are the client sessions in section 6.3 of Ongaro's dissertation on Raft, and Kafka's idempotent producer
// (KIP-98). raftfsm/DESIGN.md gives the reasons for fencing, fingerprints and the limits.

// OutcomeWindow is how many outcomes are remembered per producer, to answer retries. Fewer may be remembered if
// MaxOutcomeBytes is reached.
const OutcomeWindow = 1 << 16

const (
	maxSpanLength = 1 << 31
	// What a span and a fingerprint count towards MaxOutcomeBytes.
	spanBytes, fingerprintBytes = 40, 4
)

// span records consecutive atomic batches of one producer that had the same outcome. For example, if the
// numbers 7 to 9 had two messages each, and got the seqs 500 to 505, they need only one span.
type span struct {
	first         uint64 // the producer's number for the first atomic batch
	seq           uint64 // Stored: seq of the first message; otherwise Outcome.Seq, such as the topic's last seq
	at            int64  // the cluster's uptime when the last atomic batch was added
	atomicBatches uint32
	detail        uint32 // Stored: messages per atomic batch; otherwise Outcome.Index, the message that failed
	kind          OutcomeKind
}

func (r span) end() uint64 { return r.first + uint64(r.atomicBatches) }

// extends reports whether the producer's next atomic batch, which has the given outcome, can be added to the span.
func (r span) extends(kind OutcomeKind, seq uint64, detail uint32) bool {
	if r.kind != kind || r.detail != detail || r.atomicBatches == maxSpanLength {
		return false
	}
	if kind == Stored {
		return seq == r.seq+uint64(r.atomicBatches)*uint64(r.detail)
	}
	return seq == r.seq
}

// outcome returns the answer to a retry of an atomic batch.
func (r span) outcome(number uint64) Outcome {
	if r.kind == Stored {
		return Outcome{Kind: Duplicate, Seq: r.seq + (number-r.first)*uint64(r.detail)}
	}
	return Outcome{Kind: r.kind, Seq: r.seq, Index: r.detail}
}

// fingerprint identifies the content of an atomic batch of n messages: their topics, conditions, headers and payloads.
// It doesn't depend on the rest of the batch. Snapshots contain fingerprints, so the function must not change.
//
// The checksum in the record would be cheaper. But it is a CRC-32C, which is the same for all payloads of one size that
// end with their own CRC-32C.
func fingerprint(records []byte, n int, b *message.Batch) uint32 {
	var h uint64
	for range n {
		r := first(records)

		// Until a record is stamped, Prev holds its condition on the topic's last seq.
		for _, v := range [...]uint64{xxhash.Sum64(b.Topics[r.Topic()]), r.Prev(), hashBody(r)} {
			h = bits.RotateLeft64(h^v, 31) * 0x9e3779b97f4a7c15
		}
		if u := b.UnchangedOf(r); u != nil {
			h = bits.RotateLeft64(h^hashUnchanged(u), 31) * 0x9e3779b97f4a7c15
		}
		records = skip(records, 1)
	}
	return uint32(h >> 32)
}

// hashBody hashes the body of a record as if it had no message.PublisherHeader, in which the leader can name the
// caller. So a retry is recognized even if Settings.RecordPublisher has changed since the first attempt.
func hashBody(r message.Record) uint64 {
	publisher, headers := r.Publisher()
	if publisher == nil {
		return xxhash.Sum64(r.Body())
	}

	var d xxhash.Digest
	d.Reset()
	var length [binary.MaxVarintLen64]byte
	for _, part := range [...][]byte{binary.AppendUvarint(length[:0], uint64(len(headers))), headers, r.Payload()} {
		_, _ = d.Write(part) // it never fails
	}
	return d.Sum64()
}

// producer is what the state machine remembers about a producer. It remembers an atomic batch as long as it has the
// atomic batch's fingerprint. The elements of spans and fingerprints never change, because snapshots share them.
type producer struct {
	id       message.ProducerID
	tenant   access.ID
	instance uint64 // only batches of this instance are accepted; OpenProducer raises it
	last     uint64 // number of the last atomic batch
	seen     int64  // the cluster's uptime when the producer was last active

	// Together, spans and newest cover consecutive numbers up to last, and at least the numbers that have a fingerprint.
	spans        []span
	newest       span
	fingerprints []uint32 // of the newest atomic batches, up to last
	dropped      int32    // bytes that were cut off the two slices, and that their arrays may still hold

	links [2]link // in the lists of all producers and of the tenant's producers; see list
	place int32   // in tenant.withOutcomes, the heap that chooses whose outcomes are forgotten next
}

// oldestKnown returns the number of the oldest atomic batch that p remembers.
func (p *producer) oldestKnown() uint64 { return p.last + 1 - uint64(len(p.fingerprints)) }

func (p *producer) oldestSpan() *span {
	if len(p.spans) > 0 {
		return &p.spans[0]
	}
	return &p.newest
}

// bytes returns what p counts towards MaxOutcomeBytes. The last outcome is free, because it is never forgotten.
func (p *producer) bytes() int {
	return len(p.spans)*spanBytes + max(len(p.fingerprints)-1, 0)*fingerprintBytes
}

// record remembers the outcome of the producer's next atomic batch, which has the given number of messages.
func (p *producer) record(v Outcome, messages int, fingerprint uint32) {
	detail := v.Index
	if v.Kind == Stored {
		detail = uint32(messages)
	}

	p.last++
	p.fingerprints = append(p.fingerprints, fingerprint)
	if p.newest.extends(v.Kind, v.Seq, detail) {
		p.newest.atomicBatches++
		p.newest.at = p.seen
		return
	}

	if p.newest.atomicBatches > 0 {
		p.spans = append(p.spans, p.newest)
	}
	p.newest = span{first: p.last, seq: v.Seq, at: p.seen, atomicBatches: 1, detail: detail, kind: v.Kind}
}

// forgetBefore forgets the atomic batches with lower numbers. The number must not exceed p.last, because the last
// outcome always stays.
func (p *producer) forgetBefore(number uint64) {
	before := p.bytes()
	if oldest := p.oldestKnown(); number > oldest {
		p.fingerprints = p.fingerprints[number-oldest:]
	}
	for len(p.spans) > 0 && p.spans[0].end() <= number {
		p.spans = p.spans[1:]
	}

	// Reslicing frees no memory, so copy the rest once more than half has been cut off.
	p.dropped += int32(before - p.bytes())
	if int(p.dropped) > p.bytes() {
		p.spans = append([]span(nil), p.spans...)
		p.fingerprints = slices.Clone(p.fingerprints)
		p.dropped = 0
	}
}

// reused returns the first number that a batch uses for other content than before, or 0 if there is none.
// It can't check forgotten numbers. For those, recall answers OutcomeForgotten, which no client reports as success.
func (p *producer) reused(b *message.Batch) uint64 {
	oldest := p.oldestKnown()
	for rest := b.Records; len(rest) > 0 && first(rest).Number() <= p.last; {
		number, n := first(rest).Number(), first(rest).LeftInAtomicBatch()
		if number >= oldest && p.fingerprints[number-oldest] != fingerprint(rest, n, b) {
			return number
		}
		rest = skip(rest, n)
	}
	return 0
}

// recall returns the outcome for a retried atomic batch. The number must be between 1 and p.last.
func (p *producer) recall(number uint64) Outcome {
	switch {
	case number < p.oldestKnown():
		return Outcome{Kind: OutcomeForgotten}
	case number >= p.newest.first:
		return p.newest.outcome(number)
	}

	i := sort.Search(len(p.spans), func(i int) bool { return p.spans[i].end() > number })
	return p.spans[i].outcome(number)
}

// numberSpans computes span.first for each span of a restored producer, by counting backwards from p.last. It also
// checks that the spans cover the fingerprints.
func (p *producer) numberSpans() error {
	if p.last == 0 {
		return nil
	}

	next := p.last + 1
	place := func(r *span) bool {
		if uint64(r.atomicBatches) >= next {
			return false
		}
		next -= uint64(r.atomicBatches)
		r.first = next
		return true
	}

	ok := place(&p.newest)
	for i := len(p.spans) - 1; i >= 0 && ok; i-- {
		ok = place(&p.spans[i])
	}
	if !ok {
		return fmt.Errorf("more outcomes than its last number %d", p.last)
	}

	if n := uint64(len(p.fingerprints)); n > p.last+1-next || n == 0 {
		return fmt.Errorf("%d fingerprints for %d outcomes", n, p.last+1-next)
	}
	return nil
}
