package api

import (
	"encoding/base64"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// Object returns the JSON form of a message, as a map for encoding/json. The HTTP API and the option --json both use
// it. Unlike protojson, it keeps 64-bit integers as numbers.
//
//   - A Timestamp is an RFC 3339 time in UTC.
//   - A Duration is a number of seconds; see Key.
//   - An enum is its name in lower case.
//   - A Delivery is a DeliveryJSON.
//   - A field that isn't set has its zero value, unless it is Omittable.
func Object(m proto.Message) map[string]any { return object(m.ProtoReflect()) }

// Key returns the name of a field in JSON. A Duration with the name age becomes age_seconds.
func Key(f protoreflect.FieldDescriptor) string {
	if isDuration(f) {
		return string(f.Name()) + "_seconds"
	}
	return string(f.Name())
}

// Omittable reports whether Object leaves out a field that isn't set. That applies to optional fields, and to all
// messages except durations.
func Omittable(f protoreflect.FieldDescriptor) bool {
	return f.HasOptionalKeyword() || (f.HasPresence() && !isDuration(f))
}

func isDuration(f protoreflect.FieldDescriptor) bool {
	return f.Message() != nil && f.Message().FullName() == "google.protobuf.Duration"
}

func object(m protoreflect.Message) map[string]any {
	out := map[string]any{}
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		switch v := m.Get(f); {
		case f.IsList():
			list := make([]any, v.List().Len())
			for i := range list {
				list[i] = value(f, v.List().Get(i))
			}
			out[Key(f)] = list
		case f.IsMap():
			entries := map[string]any{}
			for key, entry := range v.Map().Range {
				entries[key.String()] = value(f.MapValue(), entry)
			}
			out[Key(f)] = entries
		case m.Has(f) || !Omittable(f):
			out[Key(f)] = value(f, v)
		}
	}
	return out
}

func value(f protoreflect.FieldDescriptor, v protoreflect.Value) any {
	switch f.Kind() {
	case protoreflect.MessageKind:
		switch m := v.Message().Interface().(type) {
		case *timestamppb.Timestamp:
			return m.AsTime()
		case *durationpb.Duration:
			return m.AsDuration().Seconds()
		case *Delivery:
			return m.JSON()
		}
		return object(v.Message())
	case protoreflect.EnumKind:
		if known := f.Enum().Values().ByNumber(v.Enum()); known != nil {
			return strings.ToLower(string(known.Name()))
		}
		return v.Enum() // from a newer version
	default:
		return v.Interface()
	}
}

// publisherHeader is message.PublisherHeader, which this package can't import.
const publisherHeader = "chorale-publisher"

// DeliveryJSON is the JSON form of a stored message. Bytes that aren't UTF-8 are in the fields that end with _base64.
// So is a payload that is TooLongAsText.
type DeliveryJSON struct {
	Seq           uint64       `json:"seq"`
	Prev          uint64       `json:"prev"`
	Time          time.Time    `json:"time"`
	Topic         string       `json:"topic"`
	Publisher     string       `json:"publisher,omitempty"`
	Headers       []HeaderJSON `json:"headers,omitempty"`
	Payload       *string      `json:"payload,omitempty"`
	PayloadBase64 []byte       `json:"payload_base64,omitempty"`
	Stale         bool         `json:"stale,omitempty"`
	Position      string       `json:"position,omitempty"`
	Appeared      bool         `json:"appeared,omitempty"`
}

// HeaderJSON is the JSON form of a Header.
type HeaderJSON struct {
	Key         string  `json:"key,omitempty"`
	KeyBase64   []byte  `json:"key_base64,omitempty"`
	Value       *string `json:"value,omitempty"`
	ValueBase64 []byte  `json:"value_base64,omitempty"`
}

// JSON converts a message that was requested as text. The result shares memory with m.
func (m *Delivery) JSON() *DeliveryJSON {
	d := &DeliveryJSON{
		Seq: m.Seq, Prev: m.Prev, Time: m.Time.AsTime(), Topic: m.Topic,
		Payload: textUnless(m.Payload, &m.Text), PayloadBase64: m.Payload,
		Stale: m.Stale, Position: m.Position, Appeared: m.Appeared,
	}
	if TooLongAsText(m.Text) {
		d.Payload, d.PayloadBase64 = nil, []byte(m.Text)
	}

	for _, h := range m.Headers {
		d.Headers = append(d.Headers, HeaderJSON{
			Key: h.Key, KeyBase64: h.BinaryKey, Value: textUnless(h.Value, &h.Text), ValueBase64: h.Value,
		})
		if h.Key == publisherHeader {
			d.Publisher = h.Text
		}
	}
	return d
}

// TooLongAsText reports whether JSON has a payload in base64 although it is UTF-8. That applies if its escaped text
// would be longer than 8 MiB, and longer than base64. For example, 16 MiB of zeros would take 96 MiB (\u0000), which is
// more than a node lets a response have, or a client a frame. No payload of up to 1 MiB is too long.
func TooLongAsText[T string | []byte](payload T) bool {
	const maxTextBytes, longestEscape = 8 << 20, len(`\u0000`)
	if len(payload)*longestEscape <= maxTextBytes {
		return false
	}

	escaped := len(payload)
	for i := range len(payload) {
		switch c := payload[i]; {
		case c == '"', c == '\\', c == '\b', c == '\f', c == '\n', c == '\r', c == '\t':
			escaped++
		case c < ' ':
			escaped += longestEscape - 1
		case c&^1 == 0xa8 && i >= 2 && payload[i-2] == 0xe2 && payload[i-1] == 0x80: // U+2028 or U+2029
			escaped += longestEscape - len("\u2028")
		}
	}
	return escaped > max(maxTextBytes, base64.StdEncoding.EncodedLen(len(payload)))
}

// textUnless returns nil if a value has a binary form, so that the JSON has only one of the two fields.
func textUnless(binary []byte, text *string) *string {
	if len(binary) > 0 {
		return nil
	}
	return text
}
