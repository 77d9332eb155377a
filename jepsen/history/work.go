package history

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"hash/crc32"
	"strconv"
	"strings"
)

// This file describes the consumer group of a test run. From these records and the copies in the stream, check.Work
// decides whether each input was handled exactly once.

// The consumers of a run publish only below WorkRoot. No atomic batch of the history has these messages.
const (
	WorkRoot = "work/"
	// CopyPrefix and the number of a slot are the topic of a Copy.
	CopyPrefix = WorkRoot + "copies/"
	// DeadLetters is the root of the group's dead letters.
	DeadLetters = WorkRoot + "dead"
)

// Work says what the consumers of a run do. The members of a group publish a Copy of each input.
type Work struct {
	Inputs    []string `json:"inputs"` // the filters of the group
	Slots     int      `json:"slots"`
	KeyLevels int      `json:"keyLevels"` // at least 2
	// The next version of the program asks for NextSlots, and also for the Added filters.
	NextSlots int      `json:"nextSlots,omitempty"`
	Added     []string `json:"added,omitempty"`
	// FailOneIn, if not 0, says how rare bad inputs are; see Fails.
	FailOneIn uint32 `json:"failOneIn,omitempty"`
	// AcceptsGaps lets the group continue by itself after retention has taken inputs.
	AcceptsGaps bool `json:"acceptsGaps,omitempty"`
	// Impatient means that erasures wait so briefly that the group can miss their deadline.
	Impatient bool `json:"impatient,omitempty"`

	// Done is a seq up to which the group has claimed to have handled all inputs. That includes the Added ones if
	// Upgraded is set.
	Done     uint64 `json:"done,omitempty"`
	Upgraded bool   `json:"upgraded,omitempty"`
}

// Poison is a text that the group's handler can't cope with.
const Poison = "poison"

// Fails reports whether the group's handler fails for an input.
// That depends only on the message, so the handler and the checker agree. Inputs below WorkRoot never fail by chance,
// because they are the probes that show whether the group has caught up.
func (w Work) Fails(m Message) bool {
	if w.FailOneIn == 0 {
		return false
	}
	unlucky := m.Checksum()%w.FailOneIn == 0 && !strings.HasPrefix(m.Topic, WorkRoot) && !m.Reserved()
	return unlucky || bytes.Contains(m.Body, []byte(Poison))
}

// Skip is what the cluster has recorded when an operator passed a failure of the group.
type Skip struct {
	Seq        uint64 `json:"seq"`
	GapThrough uint64 `json:"gapThrough,omitempty"` // 0 unless it is a gap
	End        uint64 `json:"end"`                  // of the stream at that time
}

// Seek is an attempt to move the group to the position To. If it had an effect, then while the stream ended between
// Earliest and Latest. No slot was before the position From.
type Seek struct {
	From     uint64 `json:"from"`
	To       uint64 `json:"to"`
	Earliest uint64 `json:"earliest"`
	Latest   uint64 `json:"latest"`
	// Unverified means that a slot had passed expired messages, and had yet to find out whether they were its own.
	Unverified bool `json:"unverified,omitempty"`
}

// Lease says that a member of the group had the lease with this number, and got the slot's inputs after a seq.
type Lease struct {
	Member string `json:"member"` // differs after each restart
	Slot   int    `json:"slot"`
	Number uint64 `json:"number"`
	After  uint64 `json:"after"`
	// Horizon is a seq that no node had passed when the member reported the lease. It tells the checker which
	// copies were stored after the lease began. After can't tell that if a seek has moved the group back.
	Horizon uint64 `json:"horizon,omitempty"`
}

// Copy is what a member of the group publishes for an input.
type Copy struct {
	Input    uint64 // its seq
	Checksum uint32 // of the input; see Checksum
	Slot     int
	Lease    uint64
	Member   string
}

const copyFormat = "%d %x %d %d %s"

// Payload returns the encoded copy.
func (c Copy) Payload() []byte {
	return fmt.Appendf(nil, copyFormat, c.Input, c.Checksum, c.Slot, c.Lease, c.Member)
}

// Copy decodes the message. It returns false if the message isn't a copy.
func (m Message) Copy() (c Copy, ok bool) {
	ok = strings.HasPrefix(m.Topic, CopyPrefix) && m.scan(copyFormat, &c.Input, &c.Checksum, &c.Slot, &c.Lease, &c.Member)
	return c, ok
}

// DeadLetter returns the seq of the input if the message is a dead letter, and otherwise 0.
func (m Message) DeadLetter() (input uint64) {
	if strings.HasPrefix(m.Topic, DeadLetters+"/") {
		input, _ = strconv.ParseUint(m.Header("chorale-seq"), 10, 64)
	}
	return input
}

// scan parses the payload of a message without headers.
func (m Message) scan(format string, fields ...any) bool {
	payload, plain := bytes.CutPrefix(m.Body, []byte{0})
	_, err := fmt.Fscanf(bytes.NewReader(payload), format, fields...)
	return plain && err == nil
}

// maxBody is the size in bytes above which Shorten replaces a body.
const maxBody = 512

// Shorten returns a body, or its hash if it is large. Chaos runs record bodies in this form.
func Shorten(body []byte) []byte {
	if len(body) > maxBody {
		sum := sha256.Sum256(body)
		return sum[:]
	}
	return body
}

// Checksum identifies the topic and the body of a message. It doesn't matter whether the body is shortened.
func (m Message) Checksum() uint32 {
	return crc32.Update(crc32.ChecksumIEEE([]byte(m.Topic)), crc32.IEEETable, Shorten(m.Body))
}
