package web

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"chorale/api"
	"chorale/internal/message"
	"chorale/node/service"
)

// This file serves POST /v1/messages. With a topic in the path, the body is the payload of one message. Without one,
// the body has a JSON object for each message. Both become a call of service.Send. The headers below name a producer
// and number its messages, so that the cluster can recognize a retry.

const (
	producerHeader = "Chorale-Producer"
	numberHeader   = "Chorale-Number"
	instanceHeader = "Chorale-Instance"
	// nextNumberHeader is in each response to a request that has used up numbers. Some refusals do that, such as a
	// failed condition, and others don't, such as a payload that is too large. So a client needs no list of them.
	nextNumberHeader = "Chorale-Next-Number"

	// A decoded header can need far more memory than its JSON. These limits bound the memory for a batch.
	maxHeadersJSON  = 1 << 20 // bytes per message
	maxBatchHeaders = 1 << 18
	maxFiltersJSON  = 2 << 20 // bytes per message
)

func (x *exchange) publish() error {
	m := &api.Message{Topic: x.name}
	expect, err := x.number("expect", 0, unlimited)
	if err != nil {
		return err
	}
	if x.query.Has("expect") {
		m.ExpectedLastSeq = &expect
	}

	var since *uint64
	if seq, err := x.number("since", 0, unlimited); err != nil {
		return err
	} else if x.query.Has("since") {
		since = &seq
	}
	m.Unchanged, err = unchanged(x.query["unchanged"], since)
	if err != nil {
		return invalid("%v", err)
	}

	for _, h := range x.query["header"] {
		key, value, ok := strings.Cut(h, "=")
		if !ok {
			return invalid("a header parameter has no value: use header=KEY=VALUE")
		}
		m.Headers = append(m.Headers, &api.Header{BinaryKey: []byte(key), Value: []byte(value)})
	}

	m.Payload, err = x.publisherBody(service.Send, message.MaxPayloadBytes)
	if err != nil {
		return err
	}
	return x.send(&api.SendRequest{Messages: []*api.Message{m}, Atomic: true})
}

func (x *exchange) publishBatch() error {
	atomic, err := x.flag("atomic")
	if err != nil {
		return err
	}
	messages, err := x.batch(service.Send)
	if err != nil {
		return err
	}
	return x.send(&api.SendRequest{Messages: messages, Atomic: atomic})
}

// batch reads a body that has one message per line.
func (x *exchange) batch(call publishing) (messages []*api.Message, err error) {
	body, err := x.publisherBody(call, api.MaxMessageBytes)
	if err != nil {
		return nil, err
	}
	if !utf8.Valid(body) { // the decoder would replace the bytes silently
		return nil, invalid("the body isn't UTF-8: use payload_base64 for binary payloads")
	}
	if half := loneSurrogate(body); half != nil { // it would also replace such an escape
		return nil, invalid("the body has %s, which is only half of a character: use payload_base64 for binary payloads",
			half)
	}

	headers, filters := 0, 0
	for d := strictDecoder(body); ; {
		m, err := decodeMessage(d)
		if err == io.EOF {
			return messages, nil
		} else if err != nil {
			return nil, invalid(`message %d: %.200v; send lines such as {"topic":"a/b","payload":"text"}`,
				len(messages), err)
		}

		messages = append(messages, m)
		if filters += len(m.Unchanged.GetFilters()); filters > message.MaxBatchFilters {
			return nil, invalid("the conditions have more than %d filters: send fewer at a time", message.MaxBatchFilters)
		}
		headers += len(m.Headers)
		if len(messages) > message.MaxBatchMessages || headers > maxBatchHeaders {
			return nil, invalid("the batch has more than %d messages or %d headers: send fewer at a time",
				message.MaxBatchMessages, maxBatchHeaders)
		}
	}
}

// line is a message in the body of a batch.
type line struct {
	Topic         string          `json:"topic"`
	Headers       json.RawMessage `json:"headers"`
	Payload       string          `json:"payload"`
	PayloadBase64 []byte          `json:"payload_base64"`
	// Conditions: the topic's last seq must be Expect, and the filters in Unchanged must have no change after Since.
	Expect    *uint64    `json:"expect"`
	Unchanged filterList `json:"unchanged"`
	Since     *uint64    `json:"since"`
	// These are only for the commit of a slot. They name an output's input, and Failure makes it a dead letter.
	InputTopic string `json:"input_topic"`
	InputSeq   uint64 `json:"input_seq"`
	Failure    string `json:"failure"`
}

// filterList holds the filters of a condition. Like headers, they can need far more memory than their JSON.
type filterList []string

func (l *filterList) UnmarshalJSON(b []byte) error {
	if len(b) > maxFiltersJSON || json.Unmarshal(b, (*[]string)(l)) != nil || len(*l) > message.MaxBatchFilters {
		return fmt.Errorf(`unchanged: want a list such as ["a/**"] of at most %d filters`, message.MaxBatchFilters)
	}
	return nil
}

// unchanged returns the condition that the fields "unchanged" and "since" describe, or nil if both are missing.
func unchanged(filters []string, since *uint64) (*api.Unchanged, error) {
	switch {
	case filters == nil && since == nil:
		return nil, nil
	case filters == nil || since == nil:
		return nil, errors.New("unchanged and since belong together: give the filters, and how far you have read them")
	}
	return &api.Unchanged{Filters: filters, SinceSeq: *since}, nil
}

func decodeMessage(d *json.Decoder) (*api.Message, error) {
	in := line{Headers: []byte("[]")}
	if err := d.Decode(&in); err != nil {
		return nil, explainMismatch(err)
	}

	var headers []api.HeaderJSON
	if len(in.Headers) > maxHeadersJSON || strictDecoder(in.Headers).Decode(&headers) != nil {
		return nil, fmt.Errorf(`headers: want a list such as [{"key":"k","value":"v"}] of at most %s`,
			message.Size(message.MaxHeaderBytes))
	}

	m := &api.Message{Topic: in.Topic, Text: in.Payload, Payload: in.PayloadBase64, ExpectedLastSeq: in.Expect}
	m.InputTopic = in.InputTopic
	m.InputSeq = in.InputSeq
	m.Failure = in.Failure
	var err error
	m.Unchanged, err = unchanged(in.Unchanged, in.Since)
	if err != nil {
		return nil, err
	}

	for _, h := range headers {
		out := &api.Header{Key: h.Key, BinaryKey: h.KeyBase64, Value: h.ValueBase64}
		if h.Value != nil {
			out.Text = *h.Value
		}
		m.Headers = append(m.Headers, out)
	}
	return m, nil
}

// explainMismatch rewrites the decoder's error for a value of the wrong type, which names Go's types.
func explainMismatch(err error) error {
	mismatch, ok := errors.AsType[*json.UnmarshalTypeError](err)
	if !ok {
		return err
	}
	switch mismatch.Field {
	case "":
		return fmt.Errorf("got a JSON %s: want one object per message, without brackets or commas around it", mismatch.Value)
	case "payload":
		return fmt.Errorf("payload is a JSON %s: want a string, so encode the value as text first", mismatch.Value)
	case "expect", "since", "input_seq":
		return fmt.Errorf("%s is a JSON %s: want a seq", mismatch.Field, mismatch.Value)
	}
	return fmt.Errorf("%s has a JSON %s: want a string", mismatch.Field, mismatch.Value)
}

// publishing is a call that stores messages.
type publishing interface {
	service.Call
	Precheck(context.Context, *service.Caller) error
}

// publisherBody authenticates the caller before it reads the body, so that unauthenticated callers can't fill the
// node's memory.
func (x *exchange) publisherBody(call publishing, limit int) ([]byte, error) {
	ctx := x.context()
	if err := x.authenticate(ctx, call); err != nil {
		return nil, err
	}
	if err := call.Precheck(ctx, x.caller); err != nil {
		return nil, err
	}
	return x.body(limit)
}

func (x *exchange) body(limit int) ([]byte, error) {
	if x.r.Header.Get("Content-Encoding") != "" {
		return nil, invalid("Content-Encoding isn't supported: send the body uncompressed")
	}

	if x.r.ContentLength <= int64(limit) {
		b, err := io.ReadAll(http.MaxBytesReader(x.w, x.r.Body, int64(limit)))
		if err == nil {
			return b, nil
		}
		if _, large := errors.AsType[*http.MaxBytesError](err); !large {
			return nil, invalid("read the body: %v", err)
		}
	}
	return nil, service.TooLarge(fmt.Sprintf("the body is too large: at most %s are allowed", message.Size(limit)), limit)
}

// send publishes the messages. An atomic request has one outcome, which determines the HTTP status. For any other
// request, the response has one line per message.
func (x *exchange) send(q *api.SendRequest) (err error) {
	q.Producer = x.r.Header.Get(producerHeader)
	if text := x.r.Header.Get(numberHeader); text != "" {
		q.Number, err = parseNumber(numberHeader, text, 1, unlimited)
		if err != nil {
			return err
		}
	}
	if text := x.r.Header.Get(instanceHeader); text != "" {
		q.Instance, err = parseNumber(instanceHeader, text, 0, api.MaxInstance)
		if err != nil {
			return err
		}
	}

	answer, err := unary(x, service.Send, q)
	if err != nil {
		return err
	}

	if q.Producer != "" {
		x.w.Header().Set(nextNumberHeader, strconv.FormatUint(q.Number+uint64(len(answer.Acks)), 10))
	}
	if q.Atomic {
		return x.replyJSON(outcome(answer.Acks[0], q.Messages))
	}

	// The highest status wins: 200 if all are duplicates, 201 if one was stored, and 207 if one was refused.
	status := http.StatusOK
	var lines []byte
	for i, a := range answer.Acks {
		one, v := outcome(a, q.Messages[i:i+1])
		if one >= http.StatusBadRequest {
			one = http.StatusMultiStatus
		}
		status = max(status, one)
		lines = appendJSON(lines, v)
	}
	return x.reply(status, ndjsonType, lines)
}

type ack struct {
	Seq       uint64 `json:"seq"`
	Duplicate bool   `json:"duplicate,omitempty"`
}

// outcome returns the answer to an atomic batch, which can be a single message.
func outcome(a *api.Ack, messages []*api.Message) (status int, body any) {
	var p *problem
	switch a.Outcome {
	case api.Outcome_STORED:
		return http.StatusCreated, ack{Seq: a.Seq}
	case api.Outcome_DUPLICATE:
		return http.StatusOK, ack{Seq: a.Seq, Duplicate: true}
	case api.Outcome_OUTCOME_FORGOTTEN:
		p = refuse(http.StatusGone, a.Outcome.String(),
			"the message may or may not be stored: the cluster has forgotten the outcome of its number; "+
				"read the topic to find out")
	case api.Outcome_CONDITION_FAILED:
		// A reused number gets the outcome of an earlier atomic batch, which can be longer.
		m := messages[min(int(a.Index), len(messages)-1)]
		p = refuse(http.StatusPreconditionFailed, a.Outcome.String(),
			"the condition of message %d failed: the version (last seq) of topic %q is %d, not %d; read the topic again",
			a.Index, m.Topic, a.LastSeq, m.GetExpectedLastSeq())
		p.Index, p.LastSeq = &a.Index, &a.LastSeq
	case api.Outcome_CHANGED, api.Outcome_TOO_OLD:
		p = refuse(http.StatusPreconditionFailed, a.Outcome.String(), "the condition of message %d failed: %s",
			a.Index, message.WhyChanged(a.LastSeq, a.Outcome == api.Outcome_TOO_OLD))
		p.Index = &a.Index
		if a.Outcome == api.Outcome_CHANGED {
			p.LastSeq = &a.LastSeq
		}
	case api.Outcome_STORAGE_FULL:
		p = refuse(http.StatusConflict, a.Outcome.String(),
			"the quota for stored bytes is used up: try again later, or ask an operator to delete messages or raise the quota")
	case api.Outcome_TOO_MANY_TOPICS:
		p = refuse(http.StatusConflict, a.Outcome.String(),
			"the topic is new, and the topic limit is reached: use an existing topic, or ask an operator to raise the limit. "+
				"Deleted topics can count for another 30 s")
	default:
		p = refuse(http.StatusConflict, a.Outcome.String(), "the cluster refused the message")
	}
	return p.status, p
}

// loneSurrogate returns the first escape in JSON text that is half of a UTF-16 surrogate pair, or nil.
func loneSurrogate(text []byte) []byte {
	for {
		at := bytes.IndexByte(text, '\\')
		if at < 0 {
			return nil
		}
		text = text[at:]
		switch first := codeUnit(text); {
		case !utf16.IsSurrogate(first):
			text = text[min(2, len(text)):] // the second byte may be a backslash, too
		case utf16.DecodeRune(first, codeUnit(text[escapeBytes:])) == utf8.RuneError:
			return text[:escapeBytes]
		default:
			text = text[2*escapeBytes:]
		}
	}
}

const escapeBytes = len(`\u0000`)

// codeUnit returns the value of the \u escape at the start of text, or 0 if there is none.
func codeUnit(text []byte) rune {
	if len(text) < escapeBytes || !bytes.HasPrefix(text, []byte(`\u`)) {
		return 0
	}
	n, _ := strconv.ParseUint(string(text[2:escapeBytes]), 16, 16) // the decoder reports bad digits
	return rune(n)
}
