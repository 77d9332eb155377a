package messagefile

import (
	"bytes"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"

	"chorale/internal/message"
)

// record builds a JSON object without indentation, and remembers its fields for a Template. A reader reuses it for all
// records of a file.
type record struct {
	text   []byte
	names  []string
	values []jsontext.Value

	decoder jsontext.Decoder
}

func (r *record) reset() {
	r.text, r.names, r.values = append(r.text[:0], '{'), r.names[:0], r.values[:0]
}

// add adds a field. The function appends its value.
func (r *record) add(name string, appendValue func([]byte) ([]byte, error)) (err error) {
	if len(r.names) > 0 {
		r.text = append(r.text, ',')
	}
	r.text, err = jsontext.AppendQuote(r.text, name)
	if err != nil {
		return err
	}

	start := len(r.text) + 1
	text, err := appendValue(append(r.text, ':'))
	if err == nil {
		r.text, r.names, r.values = text, append(r.names, name), append(r.values, text[start:])
	}
	return err
}

// close returns the whole object.
func (r *record) close() []byte {
	r.text = append(r.text, '}')
	return r.text
}

var errNoObject = errors.New(`this is no JSON object: want a record such as {"account": "alice"}`)

// parse fills the record from JSON. The values keep their digits and escapes.
func (r *record) parse(text []byte) error {
	if len(text) > 2*message.MaxPayloadBytes { // even without its indentation
		return fmt.Errorf("record of %s: at most %s are allowed",
			message.Size(len(text)), message.Size(message.MaxPayloadBytes))
	}

	r.reset()
	d := &r.decoder
	d.Reset(bytes.NewBuffer(text))
	token, err := d.ReadToken()
	if err == nil && token.Kind() != '{' {
		return errNoObject
	}
	for err == nil {
		token, err = d.ReadToken()
		if err != nil || token.Kind() == '}' {
			break
		}
		err = r.add(token.String(), r.appendNextValue)
	}
	if err != nil {
		return explainJSON(text, err)
	}

	if _, err := d.ReadToken(); err != io.EOF {
		return errors.New("there is more text after the JSON object: give each record a line of its own")
	}
	return nil
}

func (r *record) appendNextValue(b []byte) ([]byte, error) {
	value, err := r.decoder.ReadValue()
	if kind := value.Kind(); kind == '{' || kind == '[' {
		return appendCompact(b, value)
	}
	return append(b, value...), err
}

// appendCompact appends valid JSON without its indentation.
func appendCompact(b, value []byte) ([]byte, error) {
	return jsontext.AppendFormat(b, value, jsontext.PreserveRawStrings(true))
}
