package message

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"slices"
	"unsafe"
)

// A mirror copies messages from one cluster to another, and adds a header that says where each comes from. The header
// ends with a checksum of the topic and the payload. So if an application passes the headers on to a different message,
// that one doesn't count as a copy.
//
// The header lists the clusters that the message has come through, with its seq and time in the first. A mirror skips a
// copy that has already been in its target, so mirrors in a circle don't copy a message forever.

const (
	// OriginHeader marks the copy that a mirror has stored. Its value has the form "CLUSTER,CLUSTER SEQ TIME CHECKSUM".
	OriginHeader = "chorale-origin"
	// OriginIDBytes is how much of a cluster's ID the header has.
	OriginIDBytes = 16
	// maxOriginBytes is how much of the header is exempt from MaxHeaderBytes. It is enough for a chain of 25 mirrors.
	maxOriginBytes = 512
	// originSumBytes is the size of the checksum, with the space before it.
	originSumBytes = 9
)

// OriginID returns the form of a cluster's ID that an OriginHeader has.
func OriginID(cluster string) string { return cluster[:min(len(cluster), OriginIDBytes)] }

// AppendOriginSum completes the value of an OriginHeader with the checksum of its message.
func AppendOriginSum(value []byte, topic string, payload []byte) []byte {
	sum := SumMore(Sum(unsafe.Slice(unsafe.StringData(topic), len(topic))), payload)
	var raw [4]byte
	binary.BigEndian.PutUint32(raw[:], sum)
	return hex.AppendEncode(append(value, ' '), raw[:])
}

// CutOriginSum returns the value of an OriginHeader without its checksum, or nil if it belongs to another message.
func CutOriginSum(value []byte, topic string, payload []byte) []byte {
	var sum [originSumBytes]byte
	if rest, ok := bytes.CutSuffix(value, AppendOriginSum(sum[:0], topic, payload)); ok && len(rest) > 0 {
		return rest
	}
	return nil
}

// FindOrigin returns the value of a message's valid OriginHeader without its checksum, and the header's index. The
// value has the form "CLUSTER,CLUSTER SEQ TIME". It is nil if the message is no copy.
func FindOrigin(headers []Header, topic string, payload []byte) (value []byte, index int) {
	for i, h := range slices.Backward(headers) {
		if h.Key == OriginHeader {
			return CutOriginSum(h.Value, topic, payload), i
		}
	}
	return nil, -1
}
