package web

import (
	"bytes"
	"encoding/json"

	"chorale/api"
)

// The content types of responses. A stream has one JSON object per line (NDJSON), server-sent events for browsers,
// or binary frames for the client libraries.
const (
	jsonType   = "application/json"
	ndjsonType = "application/x-ndjson"
	sseType    = "text/event-stream"
	framesType = "application/vnd.chorale.frames"
)

// appendJSON appends v as one line.
func appendJSON(dst []byte, v any) []byte {
	b := bytes.NewBuffer(dst)
	e := json.NewEncoder(b)
	e.SetEscapeHTML(false)
	if err := e.Encode(v); err != nil {
		panic(err) // all types of this package can be encoded
	}
	return b.Bytes()
}

// strictDecoder decodes the body of a request. It refuses unknown fields, so that a misspelled condition isn't ignored.
// It skips a byte order mark, which a file from Windows may have.
func strictDecoder(b []byte) *json.Decoder {
	d := json.NewDecoder(bytes.NewReader(bytes.TrimPrefix(b, []byte("\ufeff"))))
	d.DisallowUnknownFields()
	return d
}

// maxNameBytes is enough for the name of any field, even if all its characters are escaped.
const maxNameBytes = 128

// checkFields limits the number of fields and lists in JSON, and the length of names. It allocates nothing, and leaves
// the syntax to the decoder. That one doesn't stop at an unknown field, but quotes each whole name in a new error.
func checkFields(text []byte, limit int) error {
	fields, lastString := 0, 0
	for i := 0; i < len(text); i++ {
		switch text[i] {
		case '"':
			lastString = stringBytes(text[i+1:])
			i += lastString + 1
		case ':', '[':
			if fields++; fields > limit {
				return invalid("the body has more than %d fields and lists: send fewer at a time", limit)
			}
			if text[i] == ':' && lastString > maxNameBytes {
				return invalid("the body has an unknown field whose name has %d bytes: check its quotes", lastString)
			}
		}
	}
	return nil
}

// stringBytes returns the index of the first quote that isn't escaped, or the length of the text.
func stringBytes(text []byte) int {
	for end := 0; ; end++ {
		next := bytes.IndexByte(text[end:], '"')
		if next < 0 {
			return len(text)
		}

		end += next
		backslashes := end - len(bytes.TrimRight(text[:end], `\`))
		if backslashes%2 == 0 {
			return end
		}
	}
}

// messageEvent is a message in a subscription. Event tells it from the stream's other lines, such as "progress".
type messageEvent struct {
	Event string `json:"event"`
	*api.DeliveryJSON
}
