package web

import (
	"encoding/base64"
	"strconv"
	"time"
	"unicode/utf8"

	"chorale/api"
	"chorale/internal/message"
)

// This file writes the JSON form of a message straight from its record. Decoding the record and passing it to
// encoding/json takes several times as long. A test checks that the result is exactly that of api.DeliveryJSON.

// appendMessageFields appends the fields of a message, without the braces around them.
func appendMessageFields(dst []byte, r message.Record, topic string) []byte {
	dst = strconv.AppendUint(append(dst, `"seq":`...), r.Seq(), 10)
	dst = strconv.AppendUint(append(dst, `,"prev":`...), r.Prev(), 10)
	dst = time.Unix(0, r.Time()).UTC().AppendFormat(append(dst, `,"time":"`...), time.RFC3339Nano)
	dst = appendText(append(dst, `","topic":`...), topic)
	if len(r.Headers()) > 0 {
		dst = appendHeaders(dst, r)
	}
	return appendTextOrBase64(append(dst, ','), "payload", r.Payload())
}

// appendHeaders appends the fields publisher and headers, each after a comma.
func appendHeaders(dst []byte, r message.Record) []byte {
	var publisher []byte
	r.EachHeader(func(key string, value []byte) bool {
		if key == message.PublisherHeader {
			publisher = value
		}
		return true
	})
	if len(publisher) > 0 && utf8.Valid(publisher) {
		dst = appendText(append(dst, `,"publisher":`...), publisher)
	}

	dst = append(dst, `,"headers":[`...)
	r.EachHeader(func(key string, value []byte) bool {
		dst = append(dst, '{')
		if key != "" {
			dst = append(appendTextOrBase64(dst, "key", []byte(key)), ',')
		}
		dst = append(appendTextOrBase64(dst, "value", value), "},"...)
		return true
	})
	dst[len(dst)-1] = ']'
	return dst
}

// appendTextOrBase64 appends a field. If the value can't be text, the name gets the suffix _base64.
func appendTextOrBase64(dst []byte, name string, value []byte) []byte {
	dst = append(append(dst, '"'), name...)
	if utf8.Valid(value) && !api.TooLongAsText(value) {
		return appendText(append(dst, `":`...), value)
	}
	return append(base64.StdEncoding.AppendEncode(append(dst, `_base64":"`...), value), '"')
}

// escapes has, for each byte that needs attention in a string, the character after its backslash.
var escapes = func() (e [256]byte) {
	for c := range ' ' {
		e[c] = 'u'
	}
	e['"'], e['\\'], e['\b'], e['\f'], e['\n'], e['\r'], e['\t'] = '"', '\\', 'b', 'f', 'n', 'r', 't'
	e[separatorStart] = 'u'
	return e
}()

// separatorStart is the first byte of U+2028 and U+2029, which some readers take for the end of a line.
const separatorStart = 0xe2

// appendText appends valid UTF-8 as a JSON string.
func appendText[T string | []byte](dst []byte, text T) []byte {
	const hex = "0123456789abcdef"
	dst = append(dst, '"')
	done := 0 // bytes of the text
	for i := 0; i < len(text); i++ {
		c := text[i]
		switch escape := escapes[c]; {
		case escape == 0:
		case c == separatorStart:
			if text[i+1] == 0x80 && text[i+2]&^1 == 0xa8 {
				dst = append(append(dst, text[done:i]...), '\\', 'u', '2', '0', '2', hex[text[i+2]&0xf])
				done = i + 3
			}
		case escape == 'u':
			dst = append(append(dst, text[done:i]...), '\\', 'u', '0', '0', hex[c>>4], hex[c&0xf])
			done = i + 1
		default:
			dst = append(append(dst, text[done:i]...), '\\', escape)
			done = i + 1
		}
	}
	return append(append(dst, text[done:]...), '"')
}
