package messagefile

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"slices"
	"unicode/utf8"

	"chorale/client"
	"chorale/cmd/internal/cli"
	"chorale/internal/message"
	"chorale/internal/strictjson"
	"chorale/internal/textfile"
)

// Unlike encoding/json, version 2 refuses what it would have to replace or drop: invalid UTF-8, half of a surrogate
// pair, and repeated names.

// MaxLineBytes limits a message in JSON, where a control character takes six bytes.
const MaxLineBytes = 7 * message.MaxRecordBytes

// ErrNoMessage marks a line that is empty, or has another event, such as "live" or "progress".
var ErrNoMessage = errors.New("the line has no message")

// otherEvents are the events of a subscription that have no message. Data of other programs can have a field "event"
// too, and must not be left out silently.
var otherEvents = []string{"opened", "epoch", "trimmed", "expired", "deleted", "progress", "live", "end"}

const wantMessage = `want an object such as {"topic": "a/b", "payload": "text"}. ` +
	"For records with fields of their own, use chorale import --topic"

// jsonMessage is what subscribe --json, export and the HTTP API write.
type jsonMessage struct {
	Event         string      `json:"event"`
	Time          string      `json:"time"`
	Topic         string      `json:"topic"`
	Headers       jsonHeaders `json:"headers"`
	Payload       jsonText    `json:"payload"`
	PayloadBase64 jsonText    `json:"payload_base64"`

	// These fields are declared so that they aren't refused as unknown.
	Seq       uint64         `json:"seq"`
	Prev      uint64         `json:"prev"`
	Publisher string         `json:"publisher"`
	Position  jsontext.Value `json:"position"`
	Stale     jsontext.Value `json:"stale"`
	Appeared  jsontext.Value `json:"appeared"`
}

type jsonHeader struct {
	Key         jsonText `json:"key"`
	KeyBase64   jsonText `json:"key_base64"`
	Value       jsonText `json:"value"`
	ValueBase64 jsonText `json:"value_base64"`
}

// jsonText is a JSON string, or nil if that is null or absent.
type jsonText []byte

func (t *jsonText) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	value, err := d.ReadValue()
	switch {
	case err != nil || value.Kind() == 'n':
		return err
	case value.Kind() != '"':
		return errors.New("want a string")
	}
	*t, err = jsontext.AppendUnquote(make([]byte, 0, len(value)), value)
	return err
}

// strict refuses unknown fields, because a misspelled one would lose data.
var strict = json.JoinOptions(json.RejectUnknownMembers(true), json.MatchCaseInsensitiveNames(true))

// jsonHeaders stops decoding at the first bad header, so that a line with millions of them takes little memory.
type jsonHeaders []client.Header

func (list *jsonHeaders) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	switch first, err := d.ReadToken(); {
	case err != nil || first.Kind() == 'n':
		return err
	case first.Kind() != '[':
		return errors.New(`want a list such as [{"key": "k", "value": "v"}]`)
	}

	var h jsonHeader
	for d.PeekKind() != ']' {
		if len(*list) > message.MaxHeaderBytes/2 { // each takes at least three bytes
			return fmt.Errorf("too many headers: at most %s are allowed", message.Size(message.MaxHeaderBytes))
		}

		h = jsonHeader{}
		if err := json.UnmarshalDecode(d, &h); err != nil {
			return err
		}
		key, badKey := textOrBase64("key", h.Key, h.KeyBase64)
		value, badValue := textOrBase64("value", h.Value, h.ValueBase64)
		if err := cmp.Or(badKey, badValue); err != nil {
			return err
		}
		*list = append(*list, client.Header{Key: string(key), Value: value})
	}
	_, err := d.ReadToken()
	return err
}

// textOrBase64 is eitherForm for the fields of a text file.
func textOrBase64(name string, text, encoded jsonText) (binary []byte, err error) {
	if encoded != nil {
		if binary, err = base64.StdEncoding.AppendDecode([]byte{}, encoded); err != nil {
			return nil, fmt.Errorf("%s_base64: %w", name, err)
		}
	}
	return eitherForm(name, text, binary)
}

// parseMessage returns the message in a JSON object, or ErrNoMessage.
func parseMessage(text []byte) (e Entry, err error) {
	var j jsonMessage
	if err = json.Unmarshal(text, &j, strict); err != nil { // other events have other fields
		var other struct {
			Event   string         `json:"event,case:ignore"`
			Payload jsontext.Value `json:"payload,case:ignore"`
		}
		if json.Unmarshal(text, &other) != nil {
			return e, explainJSON(text, err)
		}
		j.Event, j.Payload = other.Event, jsonText(other.Payload)
	}

	switch {
	case j.Event == "error":
		return e, errors.New("the subscription that wrote this file ended with an error at this line, " +
			"so messages may be missing")
	case slices.Contains(otherEvents, j.Event) && j.Payload == nil && j.PayloadBase64 == nil:
		return e, ErrNoMessage
	case j.Event != "" && j.Event != "message":
		return e, fmt.Errorf("unknown event %.40q: %s", j.Event, wantMessage)
	case err != nil:
		return e, explainJSON(text, err)
	case j.Topic == "":
		return e, errors.New("no topic: " + wantMessage)
	}
	return j.entry()
}

func (j *jsonMessage) entry() (e Entry, err error) {
	e.Topic, e.Headers, e.Time = j.Topic, j.Headers, j.Time
	e.Payload, err = textOrBase64("payload", j.Payload, j.PayloadBase64)
	return e, cmp.Or(check(e.Message), err)
}

// explainJSON says why the library has refused a text, without the names of Go's types.
func explainJSON(text []byte, err error) error {
	if !utf8.Valid(text) {
		return errors.New("invalid UTF-8: save the file as UTF-8, or put a binary payload into payload_base64")
	}
	if half := strictjson.LoneSurrogate(text); half != nil {
		return fmt.Errorf("%s is only half of a character: put a binary payload into payload_base64", half)
	}
	if syntax, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		if errors.Is(err, jsontext.ErrDuplicateName) {
			return fmt.Errorf("the field %.80q is there twice: remove one", syntax.JSONPointer.LastToken())
		}
		return fmt.Errorf("invalid JSON after %d bytes: %w. Repair it, and remove any NaN, comment or trailing comma",
			syntax.ByteOffset, syntax.Err)
	}

	wrong, ok := errors.AsType[*json.SemanticError](err)
	if !ok {
		return err
	}
	switch field := wrong.JSONPointer.LastToken(); {
	case errors.Is(err, json.ErrUnknownName):
		return fmt.Errorf("unknown field %.80q: %s", field, wantMessage)
	case field == "":
		return errors.New("this is no JSON object: " + wantMessage)
	case field == "payload":
		return errors.New("the payload must be a string; jq can convert it with '.payload |= tojson'")
	case field == "time":
		return errors.New("the time must be a string, such as 2026-01-31T09:00:00Z, because a number has no unit")
	case wrong.Err != nil:
		return fmt.Errorf("the field %.80s: %w", wrong.JSONPointer[1:], wrong.Err)
	}
	return fmt.Errorf("the field %.80s has the wrong type: see chorale import --help", wrong.JSONPointer[1:])
}

// parseJSON returns the message for a JSON object, or ErrNoMessage.
func (o Options) parseJSON(text []byte, r *record) (Entry, error) {
	if o.Topic == nil {
		return parseMessage(text)
	}
	if err := r.parse(text); err != nil {
		return Entry{}, err
	}
	return o.Topic.entry(r)
}

func (o Options) readJSONLines(r io.Reader, yield func(Entry, error) bool) error {
	var reused record
	for lines := cli.NewLineReader(r, MaxLineBytes); ; {
		line, err := lines.Next()
		if err == io.EOF {
			return nil
		}
		if err := cmp.Or(err, o.checkEncoding(line)); err != nil {
			return fmt.Errorf("line %d: %w", lines.Number, err)
		}

		line = trimMark(line)
		if isBlank(line) {
			continue
		}
		e, err := o.parseJSON(line, &reused)
		e.Number = lines.Number
		if err != ErrNoMessage && !yield(e, Malformed(e.Number, err)) {
			return nil
		}
	}
}

// trimMark removes a byte order mark. After cat, any line can have one.
func trimMark(line []byte) []byte { return bytes.TrimPrefix(line, []byte(textfile.Mark)) }

func isBlank(line []byte) bool { return len(bytes.TrimSpace(line)) == 0 }

// readJSONValues reads arrays of objects, or objects that take several lines each.
func (o Options) readJSONValues(r io.Reader, yield func(Entry, error) bool) error {
	limited := &io.LimitedReader{R: r}
	// These rules are checked below, with better errors. After a repeated name, the next record can still be read.
	d := jsontext.NewDecoder(limited, jsontext.AllowInvalidUTF8(true), jsontext.AllowDuplicateNames(true))

	var reused record
	for number := uint64(1); ; number++ {
		limited.N = MaxLineBytes
		text, err := nextValue(d)
		switch {
		case limited.N == 0:
			return fmt.Errorf("record %d: at most %s are allowed", number, message.Size(MaxLineBytes))
		case err == io.EOF:
			return nil
		case err != nil:
			return fmt.Errorf("record %d: %w", number, explainJSON(nil, err))
		case o.checkEncoding(text) != nil:
			return fmt.Errorf("record %d: %w", number, errEncoding)
		}

		e, err := o.parseJSON(text, &reused)
		e.Number = number
		if err != ErrNoMessage && !yield(e, Malformed(number, err)) {
			return nil
		}
	}
}

// nextValue returns the next value that isn't an outermost array.
func nextValue(d *jsontext.Decoder) (jsontext.Value, error) {
	for kind := d.PeekKind(); kind == ']' || (kind == '[' && d.StackDepth() == 0); kind = d.PeekKind() {
		if _, err := d.ReadToken(); err != nil {
			return nil, err
		}
	}
	return d.ReadValue()
}
