// Package kcat turns the output of "kcat -J" into messages, and tracks which Kafka records are stored.
// docs/how-to/export.md describes the result for users.
package kcat

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"chorale/client"
	"chorale/internal/strictjson"
)

// Record is a Kafka record. A key, payload or header value is nil if it is null, which differs from being empty.
type Record struct {
	Topic     string
	Partition int32
	Offset    int64
	Time      int64 // ms since 1970 UTC, or NoTime
	Headers   []client.Header
	Key       []byte
	Payload   []byte
}

// NoTime is Kafka's timestamp for a record that has none.
const NoTime = -1

// envelope is a line of kcat's output. It isn't quite JSON: kcat escapes control characters, but copies all bytes
// above 127 into a string, whether they are UTF-8 or not. So binary data arrives intact, but encoding/json would
// replace it with U+FFFD. That is why the fields with data stay raw, for cutBytes.
type envelope struct {
	Topic     string          `json:"topic"`
	Partition *int32          `json:"partition"`
	Offset    *int64          `json:"offset"`
	TimeType  string          `json:"tstype"`
	Time      int64           `json:"ts"`
	Broker    int64           `json:"broker"`
	Headers   json.RawMessage `json:"headers"`
	Key       json.RawMessage `json:"key"`
	Payload   json.RawMessage `json:"payload"`

	// kcat adds these if it has decoded Avro, or has failed to.
	KeySchema     *int64  `json:"key_schema_id"`
	PayloadSchema *int64  `json:"value_schema_id"`
	KeyError      *string `json:"key_error"`
	PayloadError  *string `json:"payload_error"`
}

var (
	validTopic = regexp.MustCompile(`^[A-Za-z0-9._-]+$`)

	errDecoded = errors.New("the record was deserialized, so its original bytes are missing: run kcat without -s")
)

// Parse reads one line. It returns an error unless the line has a whole record with its original bytes. The result
// shares no memory with the line.
func Parse(line []byte) (Record, error) {
	const advice = "pass the output of kcat -C -J unchanged"

	e := envelope{Time: NoTime}
	switch err := strictjson.Unmarshal(line, &e); {
	case err != nil:
		return Record{}, fmt.Errorf("the line is cut off or isn't a record (%w): %s", err, advice)
	case e.Partition == nil || e.Offset == nil || e.Key == nil || e.Payload == nil:
		return Record{}, errors.New("a record needs a partition, an offset, a key and a payload: " + advice)
	case !validTopic.MatchString(e.Topic) || *e.Partition < 0 || *e.Offset < 0:
		return Record{}, errors.New("the topic, partition or offset isn't valid in Kafka: " + advice)
	case e.KeySchema != nil || e.PayloadSchema != nil || e.KeyError != nil || e.PayloadError != nil:
		return Record{}, errDecoded
	}
	if e.TimeType == "unknown" && e.Time == 0 { // kcat was built with a library that has no timestamps
		e.Time = NoTime
	}

	key, _, badKey := cutBytes(e.Key)
	payload, _, badPayload := cutBytes(e.Payload)
	headers, badHeaders := parseHeaders(e.Headers)
	return Record{
		Topic: e.Topic, Partition: *e.Partition, Offset: *e.Offset, Time: e.Time,
		Headers: headers, Key: key, Payload: payload,
	}, cmp.Or(badKey, badPayload, badHeaders)
}

// parseHeaders reads valid JSON in which names and values alternate. kcat writes ["a", "1", "b", null], although its
// help shows {"a": "1", "b": null}. In both forms, a name can repeat.
func parseHeaders(raw []byte) (headers []client.Header, err error) {
	if raw == nil || string(raw) == "null" {
		return nil, nil
	}
	errForm := errors.New(`the headers must have the form ["name", "value"]: pass the output of kcat unchanged`)
	if raw[0] != '[' && raw[0] != '{' {
		return nil, errForm
	}

	const separators = ",: \t\r\n"
	for rest := bytes.Trim(raw[1:len(raw)-1], separators); len(rest) > 0; {
		var name, value []byte
		if name, rest, err = cutBytes(bytes.TrimLeft(rest, separators)); err != nil || name == nil {
			return nil, errForm
		}
		if value, rest, err = cutBytes(bytes.TrimLeft(rest, separators)); err != nil {
			return nil, errForm
		}
		headers = append(headers, client.Header{Key: string(name), Value: value})
	}
	return headers, nil
}

// cutBytes decodes the string or null at the start of raw, and returns what follows. The syntax must have been checked.
func cutBytes(raw []byte) (value, rest []byte, err error) {
	if rest, isNull := bytes.CutPrefix(raw, []byte("null")); isNull {
		return nil, rest, nil
	}
	rest, isString := bytes.CutPrefix(raw, []byte(`"`))
	if !isString {
		return nil, nil, errDecoded
	}

	value = []byte{}
	for {
		plain := bytes.IndexAny(rest, `"\`)
		value = append(value, rest[:plain]...)
		if rest[plain] == '"' {
			return value, rest[plain+1:], nil
		}

		var r rune
		r, rest = cutEscape(rest[plain:])
		if utf16.IsSurrogate(r) {
			var low rune
			if rest[0] == '\\' {
				low, rest = cutEscape(rest)
			}
			if r = utf16.DecodeRune(r, low); r == utf8.RuneError {
				return nil, nil, errors.New("a string has half of a surrogate pair: pass the output of kcat unchanged")
			}
		}
		value = utf8.AppendRune(value, r)
	}
}

// cutEscape decodes the valid escape sequence at the start of raw, and returns what follows.
func cutEscape(raw []byte) (r rune, rest []byte) {
	if raw[1] == 'u' {
		code, _ := strconv.ParseUint(string(raw[2:6]), 16, 16)
		return rune(code), raw[6:]
	}

	const letters, meanings = `"\/bfnrt`, "\"\\/\b\f\n\r\t"
	return rune(meanings[strings.IndexByte(letters, raw[1])]), raw[2:]
}
