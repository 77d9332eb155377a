package web

import (
	"encoding/binary"
	"slices"

	"chorale/internal/message"
)

// This file lays out the messages of a batch field by field, so that an interpreter needs no loop to decode them, and
// Arrow can use them as they are. "Columns" in docs/reference/http.md describes the bytes.

// appendColumns appends the columns of n verified records.
func appendColumns(dst, records []byte, n int) []byte {
	const fixedBytes = 3*8 + 2*4 // per message
	le, start := binary.LittleEndian, len(dst)

	// These columns and the payloads are shorter than the records, so no append in the loop moves dst.
	dst = slices.Grow(dst, len(records))[:start+fixedBytes*n]
	seqs, prevs, times := dst[start:], dst[start+8*n:], dst[start+16*n:]
	topics, payloadSizes := dst[start+24*n:], dst[start+28*n:]

	i, hasHeaders := 0, false
	for r := range message.Records(records) {
		payload := r.Payload()
		le.PutUint64(seqs[8*i:], r.Seq())
		le.PutUint64(prevs[8*i:], r.Prev())
		le.PutUint64(times[8*i:], uint64(r.Time()))
		le.PutUint32(topics[4*i:], r.Topic())
		le.PutUint32(payloadSizes[4*i:], uint32(len(payload)))
		dst = append(dst, payload...)

		hasHeaders = hasHeaders || len(r.Body()) > len(payload)+1 // without headers, only their length 0 comes first
		i++
	}

	if hasHeaders {
		return appendHeaderColumns(dst, records, n)
	}
	return dst
}

// appendHeaderColumns appends how many headers each record has, and how many bytes their keys and values have together.
// Then come the lengths of all keys and values, and then their bytes.
func appendHeaderColumns(dst, records []byte, n int) []byte {
	le, counts, sizes := binary.LittleEndian, len(dst), len(dst)+4*n
	dst = append(dst, make([]byte, 8*n)...)

	i := 0
	for r := range message.Records(records) {
		fields, size := 0, 0
		for rest := r.Headers(); len(rest) > 0; fields++ {
			var field []byte
			field, rest = nextHeaderField(rest)
			dst = le.AppendUint32(dst, uint32(len(field)))
			size += len(field)
		}
		le.PutUint32(dst[counts+4*i:], uint32(fields/2))
		le.PutUint32(dst[sizes+4*i:], uint32(size))
		i++
	}

	for r := range message.Records(records) {
		for rest := r.Headers(); len(rest) > 0; {
			var field []byte
			field, rest = nextHeaderField(rest)
			dst = append(dst, field...)
		}
	}
	return dst
}

// nextHeaderField splits the first key or value off a record's verified headers.
func nextHeaderField(headers []byte) (field, rest []byte) {
	length, width := binary.Uvarint(headers)
	return headers[width:][:length], headers[width:][length:]
}
