package web

import (
	"bytes"
	"encoding/json"
	"strings"
	"time"

	"chorale/api"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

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

func strictDecoder(b []byte) *json.Decoder {
	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	return d
}

// delivery has the same fields as the output of "chorale subscribe --output json", plus Event.
type delivery struct {
	Event         string    `json:"event,omitempty"`
	Seq           uint64    `json:"seq"`
	Prev          uint64    `json:"prev"`
	Time          time.Time `json:"time"`
	Topic         string    `json:"topic"`
	Headers       []header  `json:"headers,omitempty"`
	Payload       *string   `json:"payload,omitempty"`
	PayloadBase64 []byte    `json:"payload_base64,omitempty"`
}

type header struct {
	Key         string  `json:"key,omitempty"`
	KeyBase64   []byte  `json:"key_base64,omitempty"`
	Value       *string `json:"value,omitempty"`
	ValueBase64 []byte  `json:"value_base64,omitempty"`
}

// toDelivery converts a message that was requested as text.
func toDelivery(event string, m *api.Delivery) *delivery {
	unless := func(binary []byte, text *string) *string {
		if len(binary) > 0 {
			return nil
		}
		return text
	}
	d := &delivery{event, m.Seq, m.Prev, m.Time.AsTime(), m.Topic, nil, unless(m.Payload, &m.Text), m.Payload}
	for _, h := range m.Headers {
		d.Headers = append(d.Headers, header{h.Key, h.BinaryKey, unless(h.Value, &h.Text), h.Value})
	}
	return d
}

// object converts a protobuf message for encoding/json. Unlike protojson, it keeps 64-bit numbers as numbers. Fields named
// *_time become times. It leaves out only unset times and messages.
func object(message proto.Message) map[string]any {
	m, out := message.ProtoReflect(), map[string]any{}
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		switch f := fields.Get(i); {
		case f.IsList():
			list := m.Get(f).List()
			values := make([]any, list.Len())
			for k := range values {
				values[k] = value(f, list.Get(k))
			}
			out[f.TextName()] = values
		case m.Has(f) || f.Message() == nil && !isTime(f):
			out[f.TextName()] = value(f, m.Get(f))
		}
	}
	return out
}

func value(f protoreflect.FieldDescriptor, v protoreflect.Value) any {
	switch {
	case f.Message() != nil:
		return object(v.Message().Interface())
	case f.Enum() != nil:
		return strings.ToLower(string(f.Enum().Values().ByNumber(v.Enum()).Name()))
	case isTime(f):
		return time.Unix(0, v.Int()).UTC()
	}
	return v.Interface()
}

func isTime(f protoreflect.FieldDescriptor) bool {
	return f.Kind() == protoreflect.Int64Kind && strings.HasSuffix(f.TextName(), "_time")
}
