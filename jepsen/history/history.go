// Package history records what clients sent to a cluster and what they received, so that it can be checked afterwards.
//
// A history consists of atomic batches (what a publisher wants to store), attempts (each send of an atomic batch, with
// its answer), reads (what a subscriber received) and faults. Faults are recorded only to help you understand a
// finding. One logical clock stamps all sends and answers, which shows whether two operations overlapped.
package history

import (
	"fmt"
	"time"
)

// AtomicBatch is one or more messages that are stored together or not at all.
type AtomicBatch struct {
	Client   int     `json:"client"`
	Number   uint64  `json:"number,omitempty"`   // the producer's number for this atomic batch; 0 without a producer ID
	Instance int     `json:"instance,omitempty"` // counts the instances that take over the producer; 0 if it has just one
	Limited  bool    `json:"limited,omitempty"`  // a quota may refuse the atomic batch
	Messages []Draft `json:"messages"`
}

// Draft is one message of an atomic batch. Its body is unique in the history, so that it can be found in the stream.
type Draft struct {
	Topic    string  `json:"topic"`
	Body     []byte  `json:"body"`               // headers and payload as encoded
	Expected *uint64 `json:"expected,omitempty"` // condition: the topic's last seq must equal this value

	Unchanged Unchanged `json:"unchanged,omitzero"`
}

// Unchanged is the condition that no message or deletion after Since matches Filter. The zero value is no condition.
type Unchanged struct {
	Filter string `json:"filter"`
	Since  uint64 `json:"since"`
}

// Result is the answer that a publisher gets for one attempt.
type Result string

// Possible results. The first seven are final, so the publisher doesn't retry. Seq and Index are fields of Attempt.
const (
	Stored    Result = "stored"    // this attempt stored the atomic batch at Seq
	Duplicate Result = "duplicate" // an earlier attempt stored the atomic batch at Seq
	// a retry, but the cluster has forgotten the result, so the atomic batch may or may not be stored
	Forgotten       Result = "forgotten"
	Refused         Result = "refused"          // Messages[Index] failed its condition; Seq is the topic's last seq
	Changed         Result = "changed"          // Messages[Index].Unchanged is false; Seq is that of a change
	TooOld          Result = "too old"          // the cluster can't decide Messages[Index].Unchanged
	OverQuota       Result = "over quota"       // the atomic batch would exceed a quota for stored bytes
	Gap             Result = "gap"              // the producer skipped a number; Seq is the expected number
	ProducerUnknown Result = "producer unknown" // the producer must start with number 1
	Fenced          Result = "fenced"           // another instance of the producer was opened
	Reused          Result = "number reused"    // an atomic batch has the number of a different one
	Failed          Result = "failed"           // this attempt hasn't stored the atomic batch and never will
	Unknown         Result = "unknown"          // this attempt may have stored the atomic batch
)

// Attempt is one attempt to store an atomic batch. Invoke and Return are the logical times of the send and the answer.
// Return is 0 until there is an answer.
type Attempt struct {
	AtomicBatch int    `json:"atomic_batch"` // index into History.AtomicBatches
	Node        string `json:"node"`
	Invoke      uint64 `json:"invoke"`
	Return      uint64 `json:"return,omitempty"`
	Result      Result `json:"result"`
	Seq         uint64 `json:"seq,omitempty"`
	Index       uint32 `json:"index,omitempty"`
	Error       string `json:"error,omitempty"`
	// Sent and Answered are real times since the start of the run. Reports show them. Only check.Kept relies on Sent.
	Sent     time.Duration `json:"sent,omitempty"`
	Answered time.Duration `json:"answered,omitempty"`
}

// Acknowledged reports whether the cluster said that it has stored the atomic batch.
func (a Attempt) Acknowledged() bool {
	return a.Result == Stored || a.Result == Duplicate
}

// Get is a successful request for the last message of a topic.
type Get struct {
	Topic  string `json:"topic"`
	Invoke uint64 `json:"invoke"`
	Return uint64 `json:"return"`
	Seq    uint64 `json:"seq"` // 0 if the topic had no message
}

// Message is a message as a reader received it.
type Message struct {
	Seq   uint64 `json:"seq"`
	Prev  uint64 `json:"prev"` // seq of the topic's previous message
	Time  int64  `json:"time"` // ns since 1970 UTC
	Topic string `json:"topic"`
	Body  []byte `json:"body"`
	Fate
	// Deletion is set if the message is the record that gives a deletion its seq. Clients don't see it.
	Deletion *Deletion `json:"-"`
}

// String describes the message briefly, for findings.
func (m Message) String() string {
	return fmt.Sprintf("seq %d (prev %d, time %d, %s, %d bytes, checksum %x)",
		m.Seq, m.Prev, m.Time, m.Topic, len(m.Body), m.Checksum())
}

// Read is one session of a reader. Every matching message in the range (After, To] must have been delivered or reported
// as deleted. Each session of a reader resumes where the previous session ended.
type Read struct {
	Reader   int       `json:"reader"`
	Node     string    `json:"node"`
	Filters  []string  `json:"filters"`
	FromTime int64     `json:"fromTime,omitempty"` // requested start time, if any; applies until the first delivery
	After    uint64    `json:"after"`
	To       uint64    `json:"to"` // the reader's position when the session ended
	Messages []Message `json:"messages"`
	Expired  []Expired `json:"expired,omitempty"`
	Events   []Event   `json:"events,omitempty"`

	// UnreliableClocks means that the clock of a node may have been wrong at some time of the run.
	UnreliableClocks bool `json:"unreliableClocks,omitempty"`
	// Listens means that the reader has asked for Events.
	Listens bool `json:"listens,omitempty"`
	// Stopped is the gap that ended the session, if the reader accepts none.
	Stopped *Expired `json:"stopped,omitempty"`
	// Search, if not "", selects the messages whose payload contains this text.
	Search string `json:"search,omitempty"`

	// Shared is a seq that all nodes had reached when the session began. It must not get what was deleted by then.
	Shared uint64 `json:"shared,omitempty"`
	// Horizon, if not 0, is a seq that no node had passed when the session ended. A later removal can't explain why the
	// session has missed a message.
	Horizon uint64 `json:"horizon,omitempty"`

	// Latest, if not 0, is the seq up to which the reader wants only the last message of each topic.
	Latest uint64 `json:"latest,omitempty"`
	// History, if not 0, is the seq up to which the reader wants only the messages that the cluster still has.
	History uint64 `json:"history,omitempty"`
	// Last, if not 0, is how many of the newest messages the reader asked for. The count goes back from the end of the
	// stream. Now is a lower bound for the seq of that end.
	Last uint64 `json:"last,omitempty"`
	Now  uint64 `json:"now,omitempty"`

	// Ended means that the reader came to the end of the stream.
	Ended bool `json:"ended,omitempty"`
	// Acknowledged is the highest seq that was acknowledged to any publisher before the session began.
	Acknowledged uint64 `json:"acknowledged,omitempty"`
	// FromNow means that the session asked to start at the end of the stream, or at the latest values.
	FromNow bool `json:"fromNow,omitempty"`

	// Final means that the reader reads everything from one node, so that the nodes can be compared.
	Final bool `json:"final,omitempty"`
	// RoundedTimes means that the reader's client rounds the times of messages down to microseconds. See RoundTime.
	RoundedTimes bool `json:"roundedTimes,omitempty"`
}

// RoundTime rounds the time of a message down to microseconds.
func RoundTime(ns int64) int64 { return time.Unix(0, ns).Truncate(time.Microsecond).UnixNano() }

// Expired tells a reader that a topic's messages in the range (After, Last] have expired or were replaced.
// Last is the newest such message.
type Expired struct {
	Topic string `json:"topic"`
	After uint64 `json:"after"`
	Last  uint64 `json:"last"`
	// Forgotten means that Topic is a filter, and that forgotten topics may have had messages in the range.
	Forgotten bool `json:"forgotten,omitempty"`
	// Replaced means that the topic keeps only its last messages.
	Replaced bool `json:"replaced,omitempty"`
}

// Policy is a retention policy that an operator has asked for. It may have been in force at any time before Until.
type Policy struct {
	Filter   string        `json:"filter"`
	Age      time.Duration `json:"age,omitempty"`
	KeepLast int           `json:"keepLast,omitempty"`
	Until    time.Duration `json:"until"` // real time since the start of the run
}

// Note describes something that happened. Its time counts from the start of the run.
type Note struct {
	At   time.Duration `json:"at"`
	Text string        `json:"text"`
}

// Fault describes an injected fault. Checkers ignore it.
type Fault struct {
	At   uint64 `json:"at"`   // logical clock
	Time int64  `json:"time"` // ns, real or simulated
	Text string `json:"text"`
}

// History has everything that happened to the clients in one run.
type History struct {
	AtomicBatches []AtomicBatch `json:"atomic_batches"`
	Attempts      []Attempt     `json:"attempts"`
	Reads         []Read        `json:"reads"`
	Gets          []Get         `json:"gets,omitempty"`
	Looks         []Look        `json:"looks,omitempty"`
	Policies      []Policy      `json:"policies,omitempty"`
	Pauses        []Pause       `json:"pauses,omitempty"`
	Faults        []Fault       `json:"faults"`

	Boundaries []Boundary `json:"boundaries,omitempty"`
	// WrongClock is the highest seq that was acknowledged before Recorder.WrongClock was called, or nil if it never was.
	WrongClock *uint64 `json:"wrong_clock,omitempty"`

	Work   *Work   `json:"work,omitempty"` // nil if the run has no consumers
	Leases []Lease `json:"leases,omitempty"`
	Skips  []Skip  `json:"skips,omitempty"`
	Seeks  []Seek  `json:"seeks,omitempty"`
	Heard  []Event `json:"heard,omitempty"` // by the members of the group
}
