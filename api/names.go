package api

import (
	"slices"
	"unicode/utf8"
	"unsafe"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// Records have only topic IDs, so a frame also has a TopicName for each ID that is new to its subscriber. The codec
// encodes these by hand. If package proto did the work, reading the latest message of each topic would spend a third of
// its time on topic names.

// A protobuf tag is a field's number and its wire type.
const (
	tagTopicID   = 1<<3 | byte(protowire.VarintType)
	tagTopicName = 2<<3 | byte(protowire.BytesType)
)

func appendTopics(dst []byte, topics []*TopicName) []byte {
	const usualBytes = 32
	dst = slices.Grow(dst, len(topics)*usualBytes)
	one := make([]byte, 0, 4*usualBytes)

	for _, t := range topics {
		one = one[:0]
		if t.Id != 0 {
			one = protowire.AppendVarint(append(one, tagTopicID), uint64(t.Id))
		}
		if t.Name != "" {
			one = protowire.AppendString(append(one, tagTopicName), t.Name)
		}
		dst = protowire.AppendBytes(protowire.AppendTag(dst, fieldTopics, protowire.BytesType), one)
	}
	return dst
}

// decodeTopic adds a topic. It uses package proto unless b is exactly an ID followed by a name.
func (f *Frame) decodeTopic(b []byte) error {
	if len(b) > 0 && b[0] == tagTopicID {
		if id, n := protowire.ConsumeVarint(b[1:]); n > 0 && 1+n < len(b) && b[1+n] == tagTopicName {
			if name, size := protowire.ConsumeBytes(b[2+n:]); 2+n+size == len(b) && utf8.Valid(name) {
				f.AddTopic(uint32(id), f.copyName(name))
				return nil
			}
		}
	}

	t := new(TopicName)
	f.Topics = append(f.Topics, t)
	return proto.Unmarshal(b, t)
}

// maxTextBytes limits the size of an allocation that several names share, and thus how much memory
// one name can keep alive.
const maxTextBytes = 1 << 10

// copyName returns a name as a string. Several names share an allocation, because a subscription can
// get millions of them.
func (f *Frame) copyName(name []byte) string {
	if len(name) > cap(f.text)-len(f.text) {
		f.text = make([]byte, 0, max(len(name), min(2*cap(f.text), maxTextBytes)))
	}

	// The string stays immutable, because f.text is only appended to or replaced.
	f.text = append(f.text, name...)
	return unsafe.String(unsafe.SliceData(f.text[len(f.text)-len(name):]), len(name))
}
