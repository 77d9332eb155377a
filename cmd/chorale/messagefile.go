package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"chorale/client"
	"chorale/internal/message"
	"chorale/internal/strictjson"
	"chorale/internal/textfile"
	"chorale/internal/topic"
	"chorale/internal/tsv"
)

// This file reads messages from JSON lines and sample streams, for the commands import, publish and split. A sample
// stream lists only topics, sizes and short payloads, from which test data is generated.

// maxJSONLineBytes limits a message in JSON, where a control character takes six bytes.
const maxJSONLineBytes = 7 * message.MaxRecordBytes

// entry is a message that was read from a file.
type entry struct {
	client.Message
	number uint64 // of its line or row, from 1
	time   string // as the file has it, or ""
}

// entries iterates over a file. For a malformed entry, it yields a *tsv.LineError and continues. It stops after any
// other error. A message is valid until the next one.
type entries = iter.Seq2[entry, error]

// jsonLine is what subscribe --json, export and the HTTP API write. Only topic, headers, payload and time are used.
// The other fields are declared so that parseJSON doesn't refuse them as unknown.
type jsonLine struct {
	jsonMessage
	Event    string          `json:"event"`
	Position json.RawMessage `json:"position"`
	Stale    json.RawMessage `json:"stale"`
	Appeared json.RawMessage `json:"appeared"`
}

// errNoMessage marks a line that has another event, such as "live" or "progress".
var errNoMessage = errors.New("the line has no message")

// otherEvents are the events of a subscription that have no message. Data of other programs can have a field "event"
// too, and must not be left out silently.
var otherEvents = []string{"opened", "epoch", "trimmed", "expired", "deleted", "progress", "live", "end"}

// parseJSON returns the message of a line. It refuses unknown fields, because a misspelled one would lose data.
func parseJSON(text []byte) (m entry, err error) {
	if !utf8.Valid(text) { // encoding/json would replace such bytes
		return m, errors.New("invalid UTF-8: put a binary payload into payload_base64")
	}
	if half := strictjson.LoneSurrogate(text); half != nil {
		return m, fmt.Errorf("%s is only half of a character: put a binary payload into payload_base64", half)
	}

	var line jsonLine
	if err = strictjson.Unmarshal(text, &line); err != nil { // other events have other fields
		var other struct{ Event string }
		_ = json.Unmarshal(text, &other)
		line.Event = other.Event
	}
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](err); ok && strings.HasSuffix(wrong.Field, "payload") {
		err = errors.New("the payload must be a string; jq can convert it with '.payload |= tojson'")
	}

	switch {
	case line.Event == "error":
		return m, errors.New("the subscription that wrote this file ended with an error at this line, " +
			"so messages may be missing")
	case slices.Contains(otherEvents, line.Event):
		return m, errNoMessage
	case line.Event != "" && line.Event != "message":
		return m, fmt.Errorf(`unknown event %.40q: want an object such as {"topic": "a/b", "payload": "text"}`, line.Event)
	case err != nil:
		return m, fmt.Errorf("invalid JSON message: %w", err)
	}
	if line.Topic == "" {
		return m, errors.New(`no topic: want an object such as {"topic": "a/b", "payload": "text"}`)
	}

	m.time = line.Time
	m.Message, err = line.decode()
	return m, err
}

// decode is the inverse of printJSON, without seq, prev, time and publisher.
func (j *jsonMessage) decode() (m client.Message, err error) {
	m.Topic = j.Topic
	m.Payload, err = eitherForm("payload", j.Payload, j.PayloadBase64)
	for _, h := range j.Headers {
		key, badKey := eitherForm("key", h.Key, h.KeyBase64)
		value, badValue := eitherForm("value", h.Value, h.ValueBase64)
		m.Headers = append(m.Headers, client.Header{Key: string(key), Value: value})
		err = cmp.Or(err, badKey, badValue)
	}

	draft := message.Draft{Headers: m.Headers, Payload: m.Payload}
	// An export can have such records. They aren't malformed: the commands leave them out later.
	if !topic.Builtin(m.Topic) {
		err = cmp.Or(topic.CheckPublishable(m.Topic), err)
	}
	return m, cmp.Or(err, draft.Validate(message.MaxPayloadBytes))
}

// eitherForm is the inverse of jsonBytes.
func eitherForm(name string, text *string, binary []byte) ([]byte, error) {
	switch {
	case text != nil && len(binary) > 0:
		return nil, fmt.Errorf("the %s is given both as text and in binary: leave out one of them", name)
	case text != nil:
		return []byte(*text), nil
	case binary == nil:
		return nil, fmt.Errorf(`the %s is missing: use "" for an empty one`, name)
	}
	return binary, nil
}

// jsonEntries reads JSON lines, plain or compressed. It leaves out empty lines, and events that aren't messages.
func jsonEntries(r io.Reader) entries {
	return func(yield func(entry, error) bool) {
		text, err := tsv.Decompress(r)
		if err != nil {
			yield(entry{}, err)
			return
		}
		defer text.Close()

		lines := bufio.NewScanner(textfile.Decode(text))
		lines.Buffer(make([]byte, 64<<10), maxJSONLineBytes)
		number := uint64(0)
		for lines.Scan() {
			number++
			line := strings.TrimPrefix(lines.Text(), textfile.Mark)
			if strings.TrimSpace(line) == "" {
				continue
			}
			e, err := parseJSON([]byte(line))
			e.number = number
			if err != errNoMessage && !yield(e, malformed(e.number, err)) {
				return
			}
		}

		if err := lines.Err(); err != nil {
			yield(entry{}, fmt.Errorf("after line %d: %w", number, err))
		}
	}
}

// malformed returns the error for a malformed entry, or nil if err is nil.
func malformed(number uint64, err error) error {
	if err == nil {
		return nil
	}
	return &tsv.LineError{Number: number, Reason: err.Error()}
}

// sampleEntries reads a sample stream, and pads its payloads up to a size.
func sampleEntries(r io.Reader, size int64) entries {
	return func(yield func(entry, error) bool) {
		var payload []byte
		for line, err := range tsv.Lines(r) {
			if err == nil {
				payload = line.Payload(payload[:0], size)
			}
			m := client.Message{Topic: line.Topic, Payload: payload}
			if !yield(entry{m, line.Number, formatOriginalTime(time.Unix(line.Time, 0))}, err) {
				return
			}
		}
	}
}
