package packed

import (
	"encoding/binary"
	"fmt"

	"chorale/internal/message"

	"github.com/klauspost/compress/zstd"
)

// This file joins zstd frames into one, without decompressing them. A block of a file has about 24 small messages, and
// starting a new frame costs Python and Node.js several times as much as decoding it.
//
// A frame is a header and a list of zstd blocks (RFC 8878, section 3.1.1). Its blocks refer only to each other, so they
// can follow those of another frame, with one exception: a frame begins with the "repeat offsets" 1, 4 and 8. So a
// small block of our own restores these before each frame.

// resetBlock is a compressed block with no literals and three matches of 3 bytes, at the offsets 8, 4 and 1. It repeats
// bytes of the earlier content, and no message refers to the result.
const (
	resetBlock = "\x44\x00\x00" + // the header: compressed, 8 bytes
		"\x00\x03" + // no literals, three sequences
		"\x44\x00\x00" + // one literal length (0) and one match length (3); the offsets use the predefined table
		"\xb8\xdd\x4a" // 1 00101 011 01110 11 01110 00: a marker, and then the state and the extra bits of each offset
	resetBytes = 9 // of its content
)

const (
	// frameHeader is the magic number, and says that the window is the whole content, whose size follows in 4 bytes.
	frameHeader = "\x28\xb5\x2f\xfd\xa0"
	// lastBlock is empty, and ends the frame.
	lastBlock = "\x01\x00\x00"

	// A block's header has a flag for the last block, 2 bits for the type, and the size.
	blockHeadBytes = 3
	rawType        = 0
	runType        = 1 // has one byte, whatever its size is
	maxBlockBytes  = 128 << 10
)

// splicer builds a zstd frame at the end of a buffer.
type splicer struct {
	out   []byte
	start int // of the frame in out
	size  int // of the content so far
}

func newSplicer(dst []byte) splicer {
	return splicer{out: append(append(dst, frameHeader...), 0, 0, 0, 0), start: len(dst)}
}

// addRaw adds content without compressing it.
func (s *splicer) addRaw(content []byte) {
	s.size += len(content)
	for len(content) > 0 {
		n := min(len(content), maxBlockBytes)
		s.addBlock(rawType, n, content[:n])
		content = content[n:]
	}
}

func (s *splicer) addBlock(kind, size int, bytes []byte) {
	s.out = append(append(s.out, byte(size<<3|kind<<1), byte(size>>5), byte(size>>13)), bytes...)
}

// addRuns is like addRaw, but a long run of one byte takes only four. zstd's compressor would save about three bytes
// more of a message's columns, for a sixth of all that the message costs the node.
func (s *splicer) addRuns(content []byte) {
	const leastRun, eachByte = 64, 0x0101010101010101
	le, raw := binary.LittleEndian, 0 // where the bytes begin that aren't added yet
	for at := 0; at+leastRun <= len(content); {
		word, end := uint64(content[at])*eachByte, at
		for end+8 <= min(len(content), at+maxBlockBytes) && le.Uint64(content[end:]) == word {
			end += 8
		}
		if end-at < leastRun {
			at = end + leastRun/4
			continue
		}

		s.addRaw(content[raw:at])
		s.addBlock(runType, end-at, content[at:at+1])
		s.size += end - at
		raw, at = end, end
	}
	s.addRaw(content[raw:])
}

// addFrame adds a frame whose content has the given size. Unless it is the first, resetBytes come before that content,
// and the earlier content must have at least 8 bytes.
func (s *splicer) addFrame(frame []byte, size int) error {
	var h zstd.Header
	if err := h.Decode(frame); err != nil || h.Skippable || h.DictionaryID != 0 {
		return fmt.Errorf("%w: a block isn't a plain zstd frame", message.ErrCorrupt)
	}
	if s.size > 0 {
		s.out = append(s.out, resetBlock...)
		s.size += resetBytes
	}

	for rest := frame[h.HeaderSize:]; len(rest) >= blockHeadBytes; {
		head := int(rest[0]) | int(rest[1])<<8 | int(rest[2])<<16
		n := blockHeadBytes + head>>3
		if head>>1&3 == runType {
			n = blockHeadBytes + 1
		}
		if n > len(rest) {
			break
		}

		s.out = append(s.out, rest[:n]...)
		if isLast := head&1 == 1; isLast {
			s.out[len(s.out)-n] &^= 1
			s.size += size
			return nil
		}
		rest = rest[n:]
	}
	return fmt.Errorf("%w: the zstd frame of a block is incomplete", message.ErrCorrupt)
}

// finish returns the buffer, with the complete frame.
func (s *splicer) finish() []byte {
	binary.LittleEndian.PutUint32(s.out[s.start+len(frameHeader):], uint32(s.size))
	return append(s.out, lastBlock...)
}
