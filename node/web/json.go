package web

import (
	"bytes"
	"encoding/json"

	"chorale/api"
)

// The content types of responses. A stream has one JSON object per line (NDJSON), or server-sent events for browsers.
const (
	jsonType   = "application/json"
	ndjsonType = "application/x-ndjson"
	sseType    = "text/event-stream"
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

// messageEvent is a message in a subscription. Event tells it from the stream's other lines, such as "progress".
type messageEvent struct {
	Event string `json:"event"`
	*api.DeliveryJSON
}
