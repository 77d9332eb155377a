package raftfsm

import "fmt"

// OutcomeKind says whether an atomic batch (one or more messages) was stored, and if not, why. The values are stored
// in snapshots, so they must not change.
//
// An atomic batch that writes registers has no producer. So its outcome isn't remembered, and a retry is decided anew.
type OutcomeKind uint8

// The kinds. Only Stored adds messages to the stream.
//
// Stored, ConditionFailed, TooManyTopics, StorageFull, Changed and TooOld use up the atomic batch's number. The state
// remembers them, to answer a retry. NumberGap, ProducerUnknown, Fenced and NumberReused refuse the whole batch, and
// use up no number.
const (
	Stored           OutcomeKind = iota + 1
	Duplicate                    // an earlier attempt was stored
	OutcomeForgotten             // a retry is so old that its first outcome is unknown
	ConditionFailed              // a topic's last seq, or a register, isn't as expected
	NumberGap                    // the producer has skipped a number
	ProducerUnknown              // the batch continues a producer that the state doesn't have
	TooManyTopics                // a new topic would exceed a limit
	Fenced                       // the batch isn't from the producer's current instance
	NumberReused                 // the producer has used the number for other content
	StorageFull                  // a quota for stored bytes would be exceeded
	Changed                      // a condition's filters match a message or deletion after its seq
	TooOld                       // the condition's seq is too old to rule out Changed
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
	// message or deletion, or 0 if the condition's seq is inside a jump or after the end of the stream. Otherwise it's 0.
	// If the condition of a register has failed, it's the version of all registers (Registers.Version), so that the
	// caller can wait until its node has the newer value.
	Seq           uint64
	AtomicBatches uint32 // how many atomic batches have this outcome, at least 1
	// Index counts from 0. For ConditionFailed, Changed and TooOld, it says which message of the atomic batch failed its
	// condition. Writes of registers count after the messages. For NumberReused, it says which atomic batch in the batch.
	Index uint32
}

// outcomeList collects the outcomes of batches. Equal outcomes of consecutive atomic batches are merged.
// For example, 1,000 single messages that get consecutive seqs need only one Outcome. All batches of an entry share the
// list, but outcomes are never merged across batches, because each goes to its own publisher.
type outcomeList struct {
	list  []Outcome
	start int    // index in list at which the current batch starts
	next  uint64 // the seq that follows the most recently added atomic batch
}

// begin starts the outcomes of the next batch.
func (o *outcomeList) begin() { o.start, o.next = len(o.list), 0 }

// add appends the outcome of one atomic batch. The last argument is the number of messages in the atomic batch.
func (o *outcomeList) add(v Outcome, messages int) {
	hasSeqs := v.Kind == Stored || v.Kind == Duplicate
	if n := len(o.list); n > o.start {
		last := &o.list[n-1]
		same := last.Seq == v.Seq && last.Index == v.Index
		follows := v.Seq == o.next
		if last.Kind == v.Kind && ((hasSeqs && follows) || (!hasSeqs && same)) {
			last.AtomicBatches++
			o.next = v.Seq + uint64(messages)
			return
		}
	}

	v.AtomicBatches = 1
	o.list = append(o.list, v)
	o.next = v.Seq + uint64(messages)
}

// batch returns the outcomes of the current batch. The capacity is cut, so an append can't overwrite the next ones.
func (o *outcomeList) batch() []Outcome { return o.list[o.start:len(o.list):len(o.list)] }
