package message

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
)

// The leader can add a header to each message that says who has published it. Subscribers can trust that header only if
// no client can write it. So this file rewrites batches: it renames what a client has sent, and adds the real header.

const (
	// PublisherHeader names the authenticated caller that has published a message. Only the leader writes it, and it is
	// always the last header. See node/service/DESIGN.md.
	PublisherHeader = "chorale-publisher"
	// ClaimedPublisherHeader is what becomes of a PublisherHeader that a client sends. Both keys have the same length,
	// so the change can't make a message too large.
	ClaimedPublisherHeader = "claimed-publisher"
	// MaxPublisherBytes is the most that a PublisherHeader adds to a padded record.
	MaxPublisherBytes = 512
)

// ErrNoCapacity means that a batch is too large with its publisher.
var ErrNoCapacity = errors.New("the messages are too large with the publisher that the cluster adds")

// isPublisherHeader reports whether a key is PublisherHeader in any case. Many programs that pass headers on ignore
// their case.
func isPublisherHeader(key []byte) bool {
	return len(key) == len(PublisherHeader) && bytes.EqualFold(key, []byte(PublisherHeader))
}

// nextHeader splits valid encoded headers.
func nextHeader(headers []byte) (key, value, rest []byte) {
	key, rest, _ = lengthPrefixed(headers)
	value, rest, _ = lengthPrefixed(rest)
	return key, value, rest
}

// countedBytes returns how much of valid encoded headers counts toward MaxHeaderBytes. The PublisherHeader and the
// ClaimedPublisherHeader have MaxPublisherBytes each for free, and the OriginHeader maxOriginBytes. So every valid
// message has room for its publisher, and can be copied.
func countedBytes(headers []byte) int {
	publisher, claimed, origin := 0, 0, 0
	for rest := headers; len(rest) > 0; {
		key, _, tail := nextHeader(rest)
		switch string(key) {
		case PublisherHeader:
			publisher += len(rest) - len(tail)
		case ClaimedPublisherHeader:
			claimed += len(rest) - len(tail)
		case OriginHeader:
			origin += len(rest) - len(tail)
		}
		rest = tail
	}

	return len(headers) - min(publisher, MaxPublisherBytes) - min(claimed, MaxPublisherBytes) - min(origin, maxOriginBytes)
}

// Publisher returns the value of the PublisherHeader, or nil, and the encoded headers before it.
func (r Record) Publisher() (value, others []byte) {
	headers := r.Headers()
	for rest := headers; len(rest) > 0; {
		key, value, tail := nextHeader(rest)
		if len(tail) == 0 && string(key) == PublisherHeader {
			return value, headers[:len(headers)-len(rest)]
		}
		rest = tail
	}
	return nil, headers
}

// ClaimsPublisher reports whether a message of the batch has a PublisherHeader. The batch must come from ParseBatch.
func (v *Batch) ClaimsPublisher() bool {
	for r := range Records(v.Records) {
		if hasHeader(r.Headers(), isPublisherHeader) {
			return true
		}
	}
	return false
}

func hasHeader(headers []byte, matches func(key []byte) bool) bool {
	for len(headers) > 0 {
		key, _, rest := nextHeader(headers)
		if matches(key) {
			return true
		}
		headers = rest
	}
	return false
}

// WithPublisher returns a copy of a batch that has passed ParseBatch. Each message of the copy has the publisher as its
// only PublisherHeader, or none if the publisher is "".
//
// A PublisherHeader that a message has already becomes a ClaimedPublisherHeader. If the message has one of those too,
// that one stays. So a copy of a copy names the first publisher, and doesn't grow.
//
// WithPublisher returns ErrNoCapacity if the batch becomes too large.
func WithPublisher(batch []byte, publisher string) ([]byte, error) {
	v, err := ReadBatch(batch)
	if err != nil {
		return nil, err
	}

	var stamp []byte
	if publisher != "" {
		stamp = appendHeader(nil, PublisherHeader, []byte(publisher))
	}
	if len(stamp) > MaxPublisherBytes-2*Align { // the padding and the length of the headers can grow, too
		return nil, fmt.Errorf("the name of the publisher is too long: it has %d bytes", len(publisher))
	}

	start := BatchHeadBytes + int(binary.LittleEndian.Uint32(batch[36:]))
	out := make([]byte, 0, min(len(batch)+v.Count*Stride(len(stamp)+1), MaxBatchBytes))
	out = append(out, batch[:start]...)

	var headers []byte
	for r := range Records(v.Records) {
		if IsRegister(v.Topics[r.Topic()]) {
			out = AppendPadded(out, r)
			continue
		}
		headers = append(appendDisowned(headers[:0], r.Headers()), stamp...)
		out = appendWithHeaders(out, r, headers)
	}
	out = append(out, batch[start+len(v.Records):]...) // the conditions

	if len(out) > MaxBatchBytes {
		return nil, fmt.Errorf("%w: they have %s, but at most %s are allowed: send fewer at a time",
			ErrNoCapacity, Size(len(out)), Size(MaxBatchBytes))
	}

	// The batch's head needs the new size and checksum.
	binary.LittleEndian.PutUint32(out[8:], uint32(len(out)))
	binary.LittleEndian.PutUint32(out[4:], Sum(out[8:]))
	return out, nil
}

// appendDisowned appends encoded headers, with each PublisherHeader renamed or left out.
func appendDisowned(dst, headers []byte) []byte {
	claimed := hasHeader(headers, func(key []byte) bool { return string(key) == ClaimedPublisherHeader })
	for len(headers) > 0 {
		key, value, rest := nextHeader(headers)
		if !isPublisherHeader(key) {
			dst = append(dst, headers[:len(headers)-len(rest)]...)
		} else if !claimed {
			dst = appendHeader(dst, ClaimedPublisherHeader, value)
			claimed = true
		}
		headers = rest
	}
	return dst
}

// appendWithHeaders appends the padded record of a batch, with other encoded headers.
func appendWithHeaders(dst []byte, r Record, headers []byte) []byte {
	start := len(dst)
	dst = append(dst, r[:HeadBytes]...)
	dst = append(binary.AppendUvarint(dst, uint64(len(headers))), headers...)
	return finishRecord(append(dst, r.Payload()...), start)
}
