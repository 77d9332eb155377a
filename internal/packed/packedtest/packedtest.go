// Package packedtest decodes packed batches for tests, as docs/reference/formats.md describes them. It shares no code
// with package packed. Unlike a client, it accounts for every byte, so it finds what a node must not send, such as the
// body of a deleted message that no column points to.
package packedtest

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/klauspost/compress/zstd"
)

const (
	headBytes, columnsBytes, sumsBytes = 12, 36, 8
	// A filler comes before each compressed part of the content, except for the columns.
	fillerBytes = 9
	// PaddingBytes divides the size of each batch that has a block of a file.
	PaddingBytes = 4 << 10
)

// Message is a message of a batch.
type Message struct {
	Seq, Prev uint64
	Time      int64 // ns since 1970
	Topic     uint32
	Body      []byte // the headers and the payload
	offset    int
}

// Batch is a decoded batch.
type Batch struct {
	Messages []Message // at least one
	// Parts counts the compressed parts with bodies. These are the blocks of files. If the client has asked for
	// compression, the other bodies are one more part.
	Parts int
}

// decoder is created at program start, so that its channels don't belong to a testing/synctest bubble.
var decoder, _ = zstd.NewReader(nil) // only an invalid option is an error

// Decode decodes a batch. It has checksums if it comes from gRPC; Decode skips them. It fails if the batch has anything
// but the columns, the bodies that these list, fillers, and zeros as padding. It is safe for concurrent use.
func Decode(batch []byte, hasSums bool) (Batch, error) {
	if len(batch) < headBytes {
		return Batch{}, fmt.Errorf("the batch has only %d bytes", len(batch))
	}
	number := func(i int) int { return int(binary.LittleEndian.Uint32(batch[4*i:])) }
	n, size, frameEnd := number(0), number(1), headBytes+number(2)

	end := frameEnd
	if hasSums {
		end += n * sumsBytes
	}
	if n == 0 || end > len(batch) || n*columnsBytes > size {
		return Batch{}, fmt.Errorf("the numbers %x don't fit a batch of %d bytes", batch[:headBytes], len(batch))
	}
	if len(bytes.TrimLeft(batch[end:], "\x00")) > 0 {
		return Batch{}, errors.New("the padding has more than zeros")
	}

	content, err := decoder.DecodeAll(batch[headBytes:frameEnd], nil)
	if err != nil {
		return Batch{}, err
	}
	if len(content) != size {
		return Batch{}, fmt.Errorf("the content has %d bytes, want %d", len(content), size)
	}

	messages, err := listed(content, n)
	if err != nil {
		return Batch{}, err
	}
	parts, err := countFillers(content, messages)
	return Batch{messages, parts}, err
}

// listed returns the n messages that the columns list.
func listed(content []byte, n int) ([]Message, error) {
	messages := make([]Message, n)
	for i := range messages {
		plane := 0
		next := func(width int) (v uint64) {
			for k := range width {
				v |= uint64(content[plane*n+i]) << (8 * k)
				plane++
			}
			return v
		}

		m := Message{Seq: next(8), Prev: next(8), Time: int64(next(8)), Topic: uint32(next(4)), offset: int(next(4))}
		end := m.offset + int(next(4))
		if end > len(content) {
			return nil, fmt.Errorf("the body of seq %d ends after the content", m.Seq)
		}
		m.Body = content[m.offset:end]
		messages[i] = m
	}
	return messages, nil
}

// countFillers fails unless only fillers lie between the bodies, and nothing after them.
func countFillers(content []byte, messages []Message) (fillers int, err error) {
	at := len(messages) * columnsBytes
	byOffset := func(a, b Message) int { return cmp.Compare(a.offset, b.offset) }
	for _, m := range slices.SortedFunc(slices.Values(messages), byOffset) {
		if m.offset == at+fillerBytes && isFiller(content, at) {
			fillers++
		} else if m.offset != at {
			return 0, fmt.Errorf("the body of seq %d is at offset %d, but the previous one ends at %d", m.Seq, m.offset, at)
		}
		at = m.offset + len(m.Body)
	}

	if at < len(content) {
		return 0, fmt.Errorf("%d bytes follow the last body: %.40q", len(content)-at, content[at:])
	}
	return fillers, nil
}

// isFiller reports whether the bytes at an offset only repeat earlier ones: three each from 8, 4 and 1 bytes back.
func isFiller(content []byte, at int) bool {
	for i, back := range [fillerBytes]int{8, 8, 8, 4, 4, 4, 1, 1, 1} {
		if content[at+i] != content[at+i-back] {
			return false
		}
	}
	return true
}
