// Package history records what clients sent to a cluster and what they received, so that it can be checked afterwards.
//
// A history has units (what a publisher wants to store), attempts (each time a unit was sent, with the answer), reads (what a
// subscriber received) and faults (for the person who reads a finding). Times of invocations and returns are ticks of one logical
// clock, which shows whether two operations overlapped.
package history

import "fmt"

// Unit is a group of messages that are stored together or not at all.
type Unit struct {
	Client   int     `json:"client"`
	Number   uint64  `json:"number,omitempty"` // producer number; 0 from a publisher without an identity
	Messages []Draft `json:"messages"`
}

// Draft is one message of a unit. Its body is unique in the history, so that it can be found in the stream.
type Draft struct {
	Topic    string  `json:"topic"`
	Body     []byte  `json:"body"`               // headers and payload as encoded
	Expected *uint64 `json:"expected,omitempty"` // the topic's last seq must be this
}

// Result is the answer to a publisher.
type Result string

// The results. Only Stored, Duplicate and Refused are final answers.
const (
	Stored          Result = "stored"           // it has Seq
	Duplicate       Result = "duplicate"        // an earlier attempt has Seq
	Forgotten       Result = "forgotten"        // decided earlier; the cluster has forgotten the result
	Refused         Result = "refused"          // the condition of message Index is false: the last seq of its topic is Seq
	Gap             Result = "gap"              // the next number of the producer must be Seq
	ProducerUnknown Result = "producer unknown" // must start with number 1
	Failed          Result = "failed"           // this attempt hasn't stored it and won't
	Unknown         Result = "unknown"          // may have stored it
)

// Attempt is one attempt to store a unit. Return is 0 until there is an answer.
type Attempt struct {
	Unit   int    `json:"unit"` // index into History.Units
	Node   string `json:"node"`
	Invoke uint64 `json:"invoke"`
	Return uint64 `json:"return,omitempty"`
	Result Result `json:"result"`
	Seq    uint64 `json:"seq,omitempty"`
	Index  uint32 `json:"index,omitempty"`
	Error  string `json:"error,omitempty"`
}

// Message is a message as a reader received it.
type Message struct {
	Seq   uint64 `json:"seq"`
	Prev  uint64 `json:"prev"` // seq of the topic's previous message
	Time  int64  `json:"time"` // ns since 1970 UTC
	Topic string `json:"topic"`
	Body  []byte `json:"body"`
}

// String describes the message briefly, for findings.
func (m Message) String() string {
	return fmt.Sprintf("seq %d (prev %d, time %d, %s, %d bytes)", m.Seq, m.Prev, m.Time, m.Topic, len(m.Body))
}

// Read is one session of a reader. It must have received every message in (After, To] that Filters match, or been told
// that it was deleted. Each session of a reader resumes where the previous one ended.
type Read struct {
	Reader   int       `json:"reader"`
	Node     string    `json:"node"`
	Filters  []string  `json:"filters"`
	FromTime int64     `json:"fromTime,omitempty"` // if set, the requested start of the first session
	After    uint64    `json:"after"`
	To       uint64    `json:"to"` // the last resume position
	Messages []Message `json:"messages"`
	Expired  []Expired `json:"expired,omitempty"`
	// Ended means that the reader came to the end of the stream.
	Ended bool `json:"ended,omitempty"`
}

// Expired tells a reader that the message Last of a topic was deleted, and perhaps others after After.
type Expired struct {
	Topic string `json:"topic"`
	After uint64 `json:"after"`
	Last  uint64 `json:"last"`
}

// TrimPoint says that messages before Seq may be deleted if their topic matches Filter.
type TrimPoint struct {
	Filter string `json:"filter"`
	Seq    uint64 `json:"seq"`
}

type Fault struct {
	At   uint64 `json:"at"`   // logical clock
	Time int64  `json:"time"` // ns, real or simulated
	Text string `json:"text"`
}

// History has everything that happened to the clients in one run.
type History struct {
	Units    []Unit    `json:"units"`
	Attempts []Attempt `json:"attempts"`
	Reads    []Read    `json:"reads"`
	Faults   []Fault   `json:"faults"`
}
