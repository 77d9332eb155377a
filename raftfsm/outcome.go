package raftfsm

import "fmt"

// OutcomeKind says whether an atomic batch (one or more messages) was stored, and if not, why. The values are stored
// in snapshots, so they must not change.
type OutcomeKind uint8

// The kinds; api.Outcome explains each.
const (
	Stored OutcomeKind = iota + 1
	Duplicate
	OutcomeForgotten
	ConditionFailed
	NumberGap
	ProducerUnknown
	TooManyTopics
	Fenced
	NumberReused
	StorageFull
	Changed
	TooOld
	// RegistersFull refuses only atomic batches that write registers. Clients can't send those, so api.Outcome lacks it.
	RegistersFull
)

// String returns the name used in error messages.
func (k OutcomeKind) String() string {
	names := [...]string{
		"", "stored", "duplicate", "outcome-forgotten", "condition-failed", "number-gap", "producer-unknown",
		"too-many-topics",
		"fenced", "number-reused", "storage-full", "changed", "too-old", "registers-full",
	}
	if k == 0 || int(k) >= len(names) {
		return fmt.Sprintf("outcome %d", uint8(k))
	}
	return names[k]
}

// Outcome is the result of one or more consecutive atomic batches in a batch.
type Outcome struct {
	Kind OutcomeKind
	// Seq depends on Kind. For Stored and Duplicate, it's the seq of the first message, and the other messages
	// follow without a gap. For ConditionFailed, it's the last seq of the topic. For NumberGap, it's the number
	// that the producer must send next, and also for NumberReused. For Changed, it's the seq of a matching
	// message, or 0 if the condition's seq is after the end of the stream. Otherwise it's 0.
	Seq           uint64
	AtomicBatches uint32 // how many atomic batches have this outcome, at least 1
	// for ConditionFailed, Changed and TooOld: which message of the atomic batch failed its condition;
	// for NumberReused: which atomic batch in the batch
	Index uint32
}

// outcomeList collects the outcomes of batches. Equal outcomes of consecutive atomic batches are merged.
type outcomeList struct {
	list  []Outcome
	start int    // index in list at which the current batch starts
	next  uint64 // the seq that follows the most recently added atomic batch
}

func (o *outcomeList) begin() { o.start, o.next = len(o.list), 0 }

// add appends the outcome of one atomic batch. The last argument is the number of messages in the atomic batch.
func (o *outcomeList) add(v Outcome, messages int) {
	placed := v.Kind == Stored || v.Kind == Duplicate
	if n := len(o.list); n > o.start {
		last := &o.list[n-1]
		same := last.Seq == v.Seq && last.Index == v.Index
		if last.Kind == v.Kind && (placed && v.Seq == o.next || !placed && same) {
			last.AtomicBatches++
			o.next = v.Seq + uint64(messages)
			return
		}
	}
	v.AtomicBatches = 1
	o.list = append(o.list, v)
	o.next = v.Seq + uint64(messages)
}

// batch returns the outcomes of the current batch.
func (o *outcomeList) batch() []Outcome { return o.list[o.start:len(o.list):len(o.list)] }
