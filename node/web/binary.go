package web

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"unicode/utf8"

	"chorale/api"
	"chorale/internal/message"
	"chorale/node/admission/budget"
	"chorale/node/service"
)

// This file serves the binary body in which the client libraries send the messages of a publish or a commit.
// "Publish in binary" in docs/reference/http.md describes the bytes.

const (
	messagesType = "application/vnd.chorale.messages"
	// messagesMagic isn't UTF-8, so a node that knows only JSON refuses every such body with the same error.
	messagesMagic = "\x89CHM"
)

// The flags of a message.
const (
	continuesAtomicBatch = 1 << iota
	hasExpect
	hasUnchanged
	hasInput
	hasFailure
	knownFlags = 1<<iota - 1
)

var errTruncated = errors.New("the body ends inside it")

func (x *exchange) hasBinaryBody() bool {
	kind, _, _ := strings.Cut(x.r.Header.Get("Content-Type"), ";")
	return strings.EqualFold(strings.TrimSpace(kind), messagesType)
}

// publishBinary publishes any number of atomic batches. Its answer has one outcome for each run of stored ones.
func (x *exchange) publishBinary() (err error) {
	if x.query.Has("atomic") {
		return invalid("atomic can't be used with a binary body: set flag 1 on all messages but the first")
	}

	q := &service.SendBatchesRequest{}
	q.Producer, q.Number, q.Instance, err = x.numbering()
	if err != nil {
		return err
	}
	err = x.eachBinary(func(m *binaryMessage) error {
		switch {
		case m.flags&(hasInput|hasFailure) != 0:
			return errors.New("flags 8 and 16 can only be set in the commit of a consumer group")
		case m.flags&continuesAtomicBatch == 0:
			q.Lengths = append(q.Lengths, 1)
		case len(q.Lengths) == 0:
			return errors.New("flag 1 can't be set on the first message")
		default:
			q.Lengths[len(q.Lengths)-1]++
		}
		q.Entries = append(q.Entries, m.Entry)
		return nil
	})
	if err != nil {
		return err
	}

	answer, err := unary(x, service.SendBatches, q)
	if err != nil {
		return err
	}
	x.setNextNumber(q.Producer, q.Number, len(q.Lengths))
	return x.replyRuns(q, answer.Outcomes)
}

// run is the outcome of consecutive atomic batches. It has either an ack or a problem.
type run struct {
	Count     uint32 `json:"count"`
	Seq       uint64 `json:"seq,omitempty"`
	Duplicate bool   `json:"duplicate,omitempty"`
	*problem
}

func (x *exchange) replyRuns(q *service.SendBatchesRequest, outcomes []*api.Outcome) error {
	status := http.StatusOK
	var runs []run
	lengths, entries := q.Lengths, q.Entries

	for _, o := range outcomes {
		stored := o.Kind == api.Outcome_STORED || o.Kind == api.Outcome_DUPLICATE
		if stored {
			runs = append(runs, run{Count: o.AtomicBatches, Seq: o.Seq, Duplicate: o.Kind == api.Outcome_DUPLICATE})
		}
		if o.Kind == api.Outcome_STORED {
			status = max(status, http.StatusCreated)
		}

		for _, n := range lengths[:o.AtomicBatches] {
			if !stored { // each refusal has its own text, which can name the topic
				failed := entries[min(int(o.Index), n-1)]
				a := &api.Ack{Outcome: o.Kind, Index: o.Index, LastSeq: o.Seq}
				runs = append(runs, run{Count: 1, problem: explainRefusal(a, failed.Topic, failed.Expected)})
				status = http.StatusMultiStatus
			}
			entries = entries[n:]
		}
		lengths = lengths[o.AtomicBatches:]
	}
	return x.replyJSON(status, map[string]any{"outcomes": runs})
}

// binaryOutputs reads the binary body of a commit.
func (x *exchange) binaryOutputs() (outputs []*api.Message, err error) {
	err = x.eachBinary(func(m *binaryMessage) error {
		out := &api.Message{
			Topic: m.Topic, Payload: m.Draft.Payload, ExpectedLastSeq: m.Expected,
			InputSeq: m.inputSeq, InputTopic: m.inputTopic, Failure: m.failure,
		}
		for _, h := range m.Draft.Headers {
			out.Headers = append(out.Headers, &api.Header{BinaryKey: []byte(h.Key), Value: h.Value})
		}
		if u := m.Unchanged; u != nil {
			out.Unchanged = &api.Unchanged{Filters: u.Filters, SinceSeq: u.Since}
		}
		outputs = append(outputs, out)
		return nil
	})
	return outputs, err
}

// eachBinary passes the messages of a binary body to take. An empty body has none.
func (x *exchange) eachBinary(take func(*binaryMessage) error) error {
	body, err := x.body(api.MaxMessageBytes)
	if err != nil || len(body) == 0 {
		return err
	}
	return decodeBinary(body, budget.OfRequest(x.r), take)
}

// decodeBinary passes each message to take, which must not keep the pointer. Payloads and values point into the body.
func decodeBinary(body []byte, call *budget.Call, take func(*binaryMessage) error) error {
	rest, ok := bytes.CutPrefix(body, []byte(messagesMagic))
	if !ok {
		return invalid("the body lacks the 4 bytes with which %s begins: add them, or send JSON with another "+
			"Content-Type", messagesType)
	}

	d := &binaryDecoder{rest: rest, elementCounts: elementCounts{call: call}}
	for i := 0; len(d.rest) > 0; i++ {
		err := d.next()
		if err == nil {
			err = take(&d.current)
		}
		if exceedsLimit(err) {
			return err
		} else if err != nil {
			return invalid("message %d: %v", i, err)
		}
	}
	return nil
}

// binaryMessage is a message in a binary body.
type binaryMessage struct {
	message.Entry
	flags uint32

	inputSeq            uint64
	inputTopic, failure string
}

// binaryDecoder takes fields from the start of a body. After its first error, all fields are empty.
type binaryDecoder struct {
	elementCounts
	rest    []byte
	err     error
	current binaryMessage
}

// next decodes a message into d.current.
func (d *binaryDecoder) next() error {
	if err := d.countMessage(); err != nil {
		return err
	}
	flags, topicBytes, bodyBytes := d.uint32(), d.uint32(), d.uint32()
	if flags&^knownFlags != 0 {
		return fmt.Errorf("unknown flags %#x", flags&^knownFlags)
	}

	m := &d.current
	*m = binaryMessage{flags: flags, Entry: message.Entry{Topic: m.Topic}}
	if name := d.bytes(topicBytes); string(name) != m.Topic { // a run of one topic shares its string
		m.Topic = d.toText(name)
	}
	if body := d.bytes(bodyBytes); d.err == nil {
		m.Draft, d.err = message.ParseBody(body, d.countHeader)
	}

	if flags&hasExpect != 0 {
		m.Expected = new(d.uint64())
	}
	if flags&hasUnchanged != 0 {
		m.Unchanged = d.unchanged()
	}
	if flags&hasInput != 0 {
		m.inputSeq, m.inputTopic = d.uint64(), d.text()
	}
	if flags&hasFailure != 0 {
		m.failure = d.text()
	}
	return d.err
}

func (d *binaryDecoder) unchanged() *message.Unchanged {
	u := &message.Unchanged{Since: d.uint64()}
	for left := d.uint32(); left > 0 && d.err == nil; left-- {
		d.err = d.countFilter()
		u.Filters = append(u.Filters, d.text())
	}
	return u
}

func (d *binaryDecoder) bytes(n uint32) (field []byte) {
	if d.err == nil && uint64(n) > uint64(len(d.rest)) {
		d.err = errTruncated
	}
	if d.err == nil {
		field, d.rest = d.rest[:n:n], d.rest[n:]
	}
	return field
}

func (d *binaryDecoder) uint32() uint32 {
	if b := d.bytes(4); d.err == nil {
		return binary.LittleEndian.Uint32(b)
	}
	return 0
}

func (d *binaryDecoder) uint64() uint64 {
	if b := d.bytes(8); d.err == nil {
		return binary.LittleEndian.Uint64(b)
	}
	return 0
}

func (d *binaryDecoder) text() string { return d.toText(d.bytes(d.uint32())) }

func (d *binaryDecoder) toText(b []byte) string {
	if !utf8.Valid(b) {
		d.err = fmt.Errorf("%.40q isn't UTF-8: only payloads and headers can have other bytes", b)
	}
	return string(b)
}
