// Package message defines the encoding of messages. It is the same on the wire, in the Raft log, in
// memory and in files.
//
// An encoded message is called a record. It has a 40-byte head and a body. The publisher encodes the body. The state
// machine completes the head when it assigns the sequence number. After that, the record is copied but never changed.
//
//	offset size
//	0      4    size      bytes of head and body
//	4      4    topic     id of the topic (in a batch: index in the batch's table)
//	8      8    seq       sequence number (in a batch: producer number)
//	16     8    prev      seq of the previous message of the topic, or 0
//	                      (in a batch: 0, or the expected last seq of the topic + 1)
//	24     8    time      nanoseconds since 1970 UTC (in a batch: number of messages left in
//	                      the atomic batch, including this one)
//	32     4    body sum  CRC-32C of the body
//	36     4    head sum  CRC-32C of bytes 0..36 (in a batch: 0, or the number of the
//	                      message's condition on filters, from 1)
//	40          body      uvarint length of the headers, headers, payload
//	            padding   zeros up to a multiple of 8
//
// All integers are little-endian. A header is a key of 1 to 255 bytes and a value, each with a uvarint
// length before it. Records follow each other without further framing.
package message

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"iter"
	"math/bits"

	"chorale/internal/human"
)

const (
	// HeadBytes is the size of a record's head.
	HeadBytes = 40
	// Align is the alignment of records.
	Align = 8
	// MaxHeaderBytes limits the encoded headers of a message. Those that name its publisher or origin don't count, so
	// the cluster or a mirror can add them to any valid message. maxStoredHeaderBytes includes them.
	MaxHeaderBytes       = 64 << 10
	maxStoredHeaderBytes = MaxHeaderBytes + 2*MaxPublisherBytes + maxOriginBytes
	// MaxHeaderKeyBytes limits the key of a header.
	MaxHeaderKeyBytes = 255
	// MaxPayloadBytes is the largest payload limit that a cluster can set. DefaultPayloadLimit applies if no limit is set.
	MaxPayloadBytes     = 16 << 20
	DefaultPayloadLimit = 1 << 20
	// MaxRecordBytes limits a record with its padding.
	MaxRecordBytes = HeadBytes + binary.MaxVarintLen32 + maxStoredHeaderBytes + MaxPayloadBytes + Align
)

// ErrCorrupt marks errors about damaged or malformed bytes.
var ErrCorrupt = errors.New("corrupt message")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Sum returns the CRC-32C checksum of b.
func Sum(b []byte) uint32 { return crc32.Checksum(b, castagnoli) }

// SumMore extends a checksum with b. The checksum of no bytes is 0.
func SumMore(sum uint32, b []byte) uint32 { return crc32.Update(sum, castagnoli, b) }

// Record is an encoded message without its padding. Its accessors assume valid bytes, so call Check or Split first.
type Record []byte

// Size returns the size that is stored in the head. Unlike len(r), it is correct even if r extends past the record.
func (r Record) Size() int { return int(binary.LittleEndian.Uint32(r)) }

// Topic returns the id of the topic.
func (r Record) Topic() uint32 { return binary.LittleEndian.Uint32(r[4:]) }

// Seq returns the sequence number.
func (r Record) Seq() uint64 { return binary.LittleEndian.Uint64(r[8:]) }

// Prev returns the sequence number of the previous message of the topic, or 0.
func (r Record) Prev() uint64 { return binary.LittleEndian.Uint64(r[16:]) }

// Time returns when the leader received the message, in nanoseconds since 1970 UTC.
func (r Record) Time() int64 { return int64(binary.LittleEndian.Uint64(r[24:])) }

// Body returns the encoded headers and the payload.
func (r Record) Body() []byte { return r[HeadBytes:] }

// Payload returns the payload. It is never nil.
func (r Record) Payload() []byte {
	n, w := binary.Uvarint(r[HeadBytes:])
	return r[HeadBytes+w+int(n):]
}

// Headers returns the encoded headers.
func (r Record) Headers() []byte {
	n, w := binary.Uvarint(r[HeadBytes:])
	return r[HeadBytes+w : HeadBytes+w+int(n)]
}

// EachHeader calls f for each header until f returns false.
func (r Record) EachHeader(f func(key string, value []byte) bool) {
	b := r.Headers()
	for len(b) > 0 {
		k, rest, _ := lengthPrefixed(b)
		v, tail, _ := lengthPrefixed(rest)
		if !f(string(k), v) {
			return
		}
		b = tail
	}
}

// Stride returns the size of a record with its padding.
func Stride(size int) int { return (size + Align - 1) &^ (Align - 1) }

// Stamp completes the head of a record when the message becomes part of the stream.
func (r Record) Stamp(topic uint32, seq, prev uint64, time int64) {
	binary.LittleEndian.PutUint32(r[4:], topic)
	binary.LittleEndian.PutUint64(r[8:], seq)
	binary.LittleEndian.PutUint64(r[16:], prev)
	binary.LittleEndian.PutUint64(r[24:], uint64(time))
	binary.LittleEndian.PutUint32(r[36:], Sum(r[:36]))
}

// Check verifies both checksums and the structure of the body.
func (r Record) Check() error {
	if len(r) < HeadBytes || r.Size() != len(r) {
		return fmt.Errorf("%w: a record of %d bytes has a different size in its head", ErrCorrupt, len(r))
	}
	if got, want := Sum(r[:36]), binary.LittleEndian.Uint32(r[36:]); got != want {
		return fmt.Errorf("%w: seq %d: head checksum %08x, want %08x", ErrCorrupt, r.Seq(), got, want)
	}
	if got, want := Sum(r.Body()), binary.LittleEndian.Uint32(r[32:]); got != want {
		return fmt.Errorf("%w: seq %d: body checksum %08x, want %08x", ErrCorrupt, r.Seq(), got, want)
	}
	return checkBody(r.Body())
}

// Split returns the first of several padded records, and the rest. It checks lengths, not checksums.
func Split(b []byte) (r Record, rest []byte, err error) {
	if len(b) < HeadBytes {
		return nil, nil, fmt.Errorf("%w: %d bytes are left, but a record's head has %d", ErrCorrupt, len(b), HeadBytes)
	}

	size := int(binary.LittleEndian.Uint32(b))
	if size <= HeadBytes || size > MaxRecordBytes || Stride(size) > len(b) {
		return nil, nil, fmt.Errorf("%w: a record has %d bytes, but %d are left", ErrCorrupt, size, len(b))
	}
	return Record(b[:size:size]), b[Stride(size):], nil
}

// Records ranges over padded records that are known to be valid. It panics at an impossible size.
func Records(b []byte) iter.Seq[Record] {
	return func(yield func(Record) bool) {
		for rest := b; len(rest) > 0; {
			size := Record(rest).Size() // Split isn't inlined
			if size <= HeadBytes || Stride(size) > len(rest) {
				_, _, err := Split(rest)
				panic(err)
			}
			if !yield(Record(rest[:size:size])) {
				return
			}
			rest = rest[Stride(size):]
		}
	}
}

// Header is a key with a value. Like client.Header, it is an alias, so that a slice of either needs no conversion.
type Header = struct {
	Key   string
	Value []byte
}

// Draft is a message before it is published.
type Draft struct {
	Headers []Header
	Payload []byte
}

// Validate checks the limits. maxPayload is the cluster's payload limit in bytes.
func (d Draft) Validate(maxPayload int) error {
	if len(d.Payload) > maxPayload {
		return fmt.Errorf("payload of %s: at most %s are allowed", Size(len(d.Payload)), Size(maxPayload))
	}
	for _, h := range d.Headers {
		if len(h.Key) == 0 || len(h.Key) > MaxHeaderKeyBytes {
			return fmt.Errorf("header key of %d bytes: 1 to %d are allowed", len(h.Key), MaxHeaderKeyBytes)
		}
	}

	n := headerBytes(d.Headers)
	if n > MaxHeaderBytes && n <= maxStoredHeaderBytes {
		n = countedBytes(appendHeaders(nil, d.Headers))
	}
	if n > MaxHeaderBytes {
		return fmt.Errorf("headers of %s: at most %s are allowed", Size(n), Size(MaxHeaderBytes))
	}
	return nil
}

// Size is a number of bytes that prints as "5 bytes" or "1 MiB (1048576 bytes)".
type Size int64

func (s Size) String() string {
	exact := fmt.Sprintf("%d bytes", int64(s))
	if s < 1024 {
		return exact
	}
	return fmt.Sprintf("%s (%s)", human.Size(s), exact)
}

// EncodedBytes returns the size of the padded record.
func (d Draft) EncodedBytes() int {
	n := headerBytes(d.Headers)
	return Stride(HeadBytes + uvarintLen(uint64(n)) + n + len(d.Payload))
}

// appendRecord appends the padded record of a draft. The fields that Stamp sets are left zero.
func appendRecord(dst []byte, d Draft) []byte {
	start := len(dst)
	dst = append(dst, make([]byte, HeadBytes)...)
	dst = binary.AppendUvarint(dst, uint64(headerBytes(d.Headers)))
	return finishRecord(append(appendHeaders(dst, d.Headers), d.Payload...), start)
}

func appendHeaders(dst []byte, headers []Header) []byte {
	for _, h := range headers {
		dst = appendHeader(dst, h.Key, h.Value)
	}
	return dst
}

func appendHeader(dst []byte, key string, value []byte) []byte {
	dst = append(binary.AppendUvarint(dst, uint64(len(key))), key...)
	return append(binary.AppendUvarint(dst, uint64(len(value))), value...)
}

// finishRecord sets the size and the body's checksum of the record in dst[start:], and appends its padding.
func finishRecord(dst []byte, start int) []byte {
	r := Record(dst[start:])
	binary.LittleEndian.PutUint32(r, uint32(len(r)))
	binary.LittleEndian.PutUint32(r[32:], Sum(r.Body()))
	return pad(dst, len(r))
}

// pad appends the padding for a record of this size.
func pad(dst []byte, size int) []byte {
	var zero [Align]byte
	return append(dst, zero[:Stride(size)-size]...)
}

// NewRecord returns a stamped record. It is for tests and tools; published messages come in batches.
func NewRecord(d Draft, topic uint32, seq, prev uint64, time int64) Record {
	padded := appendRecord(nil, d)
	r := Record(padded)[:Record(padded).Size()]
	r.Stamp(topic, seq, prev, time)
	return r
}

// AppendPadded appends a record with its padding.
func AppendPadded(dst []byte, r Record) []byte { return pad(append(dst, r...), len(r)) }

func headerBytes(hs []Header) int {
	n := 0
	for _, h := range hs {
		n += uvarintLen(uint64(len(h.Key))) + len(h.Key) + uvarintLen(uint64(len(h.Value))) + len(h.Value)
	}
	return n
}

func uvarintLen(v uint64) int { return (bits.Len64(v|1) + 6) / 7 }

// ParseBody decodes the body of a record. The payload and the values point into b. It calls admit before it allocates
// each header, and stops if that fails.
func ParseBody(b []byte, admit func() error) (d Draft, err error) {
	if err := checkBody(b); err != nil {
		return d, err
	}

	var headers []byte
	headers, d.Payload, _ = lengthPrefixed(b)
	for len(headers) > 0 {
		if err := admit(); err != nil {
			return d, err
		}
		key, rest, _ := lengthPrefixed(headers)
		h := Header{Key: string(key)}
		h.Value, headers, _ = lengthPrefixed(rest)
		d.Headers = append(d.Headers, h)
	}
	return d, nil
}

// checkBody checks the encoding of the headers.
func checkBody(b []byte) error {
	headers, _, ok := lengthPrefixed(b)
	if !ok || len(headers) > maxStoredHeaderBytes {
		return fmt.Errorf("%w: the headers are longer than the body of %d bytes", ErrCorrupt, len(b))
	}

	all := headers
	for len(headers) > 0 {
		key, rest, ok := lengthPrefixed(headers)
		if !ok || len(key) == 0 || len(key) > MaxHeaderKeyBytes {
			return fmt.Errorf("%w: bad header key", ErrCorrupt)
		}
		if _, headers, ok = lengthPrefixed(rest); !ok {
			return fmt.Errorf("%w: the value of header %q is longer than the headers", ErrCorrupt, key)
		}
	}

	if len(all) > MaxHeaderBytes && countedBytes(all) > MaxHeaderBytes {
		return fmt.Errorf("%w: headers of %s: at most %s are allowed", ErrCorrupt, Size(len(all)), Size(MaxHeaderBytes))
	}
	return nil
}

// lengthPrefixed reads a uvarint length n from b and returns the next n bytes. It refuses a uvarint that is longer than
// necessary, so that each message has exactly one encoding. Appending to the field doesn't overwrite the rest.
func lengthPrefixed(b []byte) (field, rest []byte, ok bool) {
	n, w := binary.Uvarint(b)
	if w != uvarintLen(n) || n > uint64(len(b)-w) {
		return nil, nil, false
	}
	end := w + int(n)
	return b[w:end:end], b[end:], true
}

// Progress is the result of reading a part of the stream, from memory or from files.
type Progress struct {
	// Count is the number of messages that were returned.
	Count int
	// Scanned is the last sequence number that was read. All matching messages up to it were returned.
	Scanned uint64
	// Blocks is nil unless some of the records may be stubs. Only a reader that has asked for blocks gets any.
	Blocks *Blocks
}
