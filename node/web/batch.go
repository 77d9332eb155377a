package web

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"unicode/utf8"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/strictjson"
	"chorale/internal/topic"
	"chorale/node/admission/budget"
)

// This file decodes the JSON body of a batch or a commit, which has a JSON object for each message.
//
// The size of the body is a weak limit: the header {} has 2 bytes, and needs over 100 when it is decoded. So lists are
// decoded one element at a time. Each element is checked, counted and charged to the memory budget before the next.

const (
	// These limits are for all messages of a batch together.
	maxBatchHeaders = 1 << 18
	maxBatchFields  = 1 << 20
	// maxListBytes limits the JSON of one message's headers, and that of its filters.
	maxListBytes = 2 << 20

	// entriesPerCharge is how many elements are charged at a time, because each charge takes a lock.
	entriesPerCharge = 64
	// entryBytes is the memory of a decoded message, header or filter, without its texts.
	entryBytes = 2 * budget.ListEntryBytes
)

var (
	errHeaders = fmt.Errorf(`headers: want a list such as [{"key":"k","value":"v"}] of at most %s, without empty keys`,
		message.Size(message.MaxHeaderBytes))
	errFilters = errors.New(`unchanged: want a list of filters such as ["a/**"]`)
)

// batch reads a body that has one message per line, or the binary body of a commit.
func (x *exchange) batch() (messages []*api.Message, err error) {
	if x.hasBinaryBody() {
		return x.binaryOutputs()
	}

	body, err := x.body(api.MaxMessageBytes)
	if err != nil {
		return nil, err
	}
	if !utf8.Valid(body) { // the decoder would replace the bytes silently
		return nil, invalid("the body isn't UTF-8: use payload_base64 for binary payloads")
	}
	if half := strictjson.LoneSurrogate(body); half != nil { // it would also replace such an escape
		return nil, invalid("the body has %s, which is only half of a character: use payload_base64 for binary payloads",
			half)
	}
	if err := checkFields(body, maxBatchFields); err != nil {
		return nil, err
	}

	d := &batchDecoder{lines: strictDecoder(body), elementCounts: elementCounts{call: budget.OfRequest(x.r)}}
	for {
		m, err := d.next()
		switch {
		case err == io.EOF:
			return messages, nil
		case exceedsLimit(err):
			return nil, err
		case err != nil:
			return nil, invalid(`message %d: %.200v; send lines such as {"topic":"a/b","payload":"text"}`,
				len(messages), err)
		}
		messages = append(messages, m)
	}
}

// line is a message in the body of a batch.
type line struct {
	Topic         string          `json:"topic"`
	Headers       json.RawMessage `json:"headers"`
	Payload       string          `json:"payload"`
	PayloadBase64 []byte          `json:"payload_base64"`
	// Conditions: the topic's last seq must be Expect, and the filters in Unchanged must have no change after Since.
	Expect    *uint64         `json:"expect"`
	Unchanged json.RawMessage `json:"unchanged"`
	Since     *uint64         `json:"since"`
	// These are only for the commit of a slot. They name an output's input, and Failure makes it a dead letter.
	InputTopic string `json:"input_topic"`
	InputSeq   uint64 `json:"input_seq"`
	Failure    string `json:"failure"`
}

// batchDecoder decodes the messages of one body. Don't use it after an error.
type batchDecoder struct {
	elementCounts
	lines *json.Decoder

	// elements reads from list, which has the current list. A new decoder for each list would cost 1 KiB.
	elements *json.Decoder
	list     bytes.Reader
}

// next returns the next message, or io.EOF.
func (d *batchDecoder) next() (*api.Message, error) {
	var in line
	if err := d.lines.Decode(&in); err != nil {
		return nil, explainMismatch(err)
	}
	if in.Topic == "" {
		return nil, topic.Validate(in.Topic)
	}
	if err := d.countMessage(); err != nil {
		return nil, err
	}

	headers, err := d.decodeHeaders(in.Headers)
	if err != nil {
		return nil, err
	}
	filters, err := d.decodeFilters(in.Unchanged)
	if err != nil {
		return nil, err
	}
	condition, err := unchanged(filters, in.Since)
	if err != nil {
		return nil, err
	}

	return &api.Message{
		Topic:           in.Topic,
		Headers:         headers,
		Text:            in.Payload,
		Payload:         in.PayloadBase64,
		ExpectedLastSeq: in.Expect,
		Unchanged:       condition,
		InputTopic:      in.InputTopic,
		InputSeq:        in.InputSeq,
		Failure:         in.Failure,
	}, nil
}

func (d *batchDecoder) decodeHeaders(list json.RawMessage) (headers []*api.Header, err error) {
	if absent(list) {
		return nil, nil
	}

	err = eachElement(d, list, errHeaders, func(h api.HeaderJSON) error {
		if h.Key == "" && len(h.KeyBase64) == 0 {
			return errHeaders
		}

		out := &api.Header{Key: h.Key, BinaryKey: h.KeyBase64, Value: h.ValueBase64}
		if h.Value != nil {
			out.Text = *h.Value
		}
		headers = append(headers, out)
		return d.countHeader()
	})
	return headers, err
}

// decodeFilters returns nil only if the list is absent.
func (d *batchDecoder) decodeFilters(list json.RawMessage) ([]string, error) {
	if absent(list) {
		return nil, nil
	}

	filters := []string{}
	err := eachElement(d, list, errFilters, func(filter string) error {
		filters = append(filters, filter)
		return d.countFilter()
	})
	return filters, err
}

func absent(value json.RawMessage) bool { return value == nil || string(value) == "null" }

// eachElement passes the elements of valid JSON to take. It returns wrongType unless the JSON is a list of T.
func eachElement[T any](d *batchDecoder, list json.RawMessage, wrongType error, take func(T) error) error {
	if list[0] != '[' || len(list) > maxListBytes {
		return wrongType
	}
	if d.elements == nil {
		d.elements = json.NewDecoder(&d.list)
		d.elements.DisallowUnknownFields()
	}

	d.list.Reset(list)
	if _, err := d.elements.Token(); err != nil { // the opening bracket
		return err
	}
	for d.elements.More() {
		var element T
		if d.elements.Decode(&element) != nil {
			return wrongType
		}
		if err := take(element); err != nil {
			return err
		}
	}

	_, err := d.elements.Token() // the closing bracket
	return err
}

// elementCounts says how many elements of a body have been decoded, and limits them.
type elementCounts struct {
	call                       *budget.Call
	messages, headers, filters int
}

func (c *elementCounts) countMessage() error {
	return c.count(&c.messages, message.MaxBatchMessages, "messages")
}

func (c *elementCounts) countHeader() error { return c.count(&c.headers, maxBatchHeaders, "headers") }

func (c *elementCounts) countFilter() error {
	return c.count(&c.filters, message.MaxBatchFilters, "filters in its conditions")
}

// exceedsLimit reports whether an error comes from elementCounts, and so is about the whole body.
func exceedsLimit(err error) bool {
	_, counted := errors.AsType[*problem](err)
	return counted || errors.Is(err, budget.ErrClosed)
}

// count adds an element to one of the counters, and charges its memory until the request ends.
func (c *elementCounts) count(counter *int, limit int, what string) error {
	*counter++
	switch {
	case *counter > limit:
		return invalid("the batch has more than %d %s: send fewer at a time", limit, what)
	case *counter%entriesPerCharge == 0:
		return c.call.ChargeMemory(entriesPerCharge * entryBytes)
	}
	return nil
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
