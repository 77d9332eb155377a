package history

import "encoding/binary"

// Payload returns the part of the body that follows the headers. The body must not be shortened.
func (m Message) Payload() []byte {
	headers, size := binary.Uvarint(m.Body)
	return m.Body[size+int(headers):]
}

// Header returns the value of the last header with a key, or "".
func (m Message) Header(key string) (value string) {
	field := func(b []byte) (field, rest []byte) {
		n, size := binary.Uvarint(b)
		return b[size : size+int(n)], b[size+int(n):]
	}

	for rest, _ := field(m.Body); len(rest) > 0; {
		var k, v []byte
		k, rest = field(rest)
		v, rest = field(rest)
		if string(k) == key {
			value = string(v)
		}
	}
	return value
}
