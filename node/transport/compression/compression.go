// Package compression compresses what a subscription delivers, with gzip. It borrows an encoder for one batch at a
// time, and never while it waits for a client. So the memory of the encoders depends on the number of processors, not
// on the number of subscriptions.
//
// Importing the package registers it as gRPC's gzip compressor. A gRPC server must then use RefuseRequests.
package compression

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"runtime"
	"sync/atomic"

	"github.com/klauspost/compress/flate"
)

// Name is the name of the encoding, in gRPC and in HTTP.
const Name = "gzip"

// level is low, because higher ones take much longer for little gain.
const level = 2

// The parts of a gzip stream that never change (RFC 1952 and RFC 1951).
const (
	header     = "\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\xff" // deflate, no name, no time, an unknown operating system
	finalBlock = "\x03\x00"                                 // empty
)

// encoder has about 1 MiB of state after its first use.
type encoder struct {
	deflate *flate.Writer
	out     bytes.Buffer
}

// encoders holds the encoders that aren't in use.
var encoders = func() chan *encoder {
	all := make(chan *encoder, runtime.GOMAXPROCS(0))
	for range cap(all) {
		all <- new(encoder)
	}
	return all
}()

var inputBytes, outputBytes atomic.Uint64

// Totals returns how many bytes this process has compressed, and how many bytes they became. Safe for concurrent use.
func Totals() (input, output uint64) { return inputBytes.Load(), outputBytes.Load() }

// Count adds to the Totals.
func Count(input, output int) {
	inputBytes.Add(uint64(input))
	outputBytes.Add(uint64(output))
}

// Stream is one gzip stream. Its batches don't refer to each other, so it needs no encoder between them. The zero value
// is ready to use. Use it from one goroutine.
type Stream struct {
	started        bool
	checksum, size uint32 // of the input; gzip stores the size modulo 2^32
}

// Append compresses a batch and appends the result to dst. The receiver can decode the whole batch from these bytes,
// without waiting for more. Append waits while all encoders are in use.
func (s *Stream) Append(dst, batch []byte) []byte {
	before := len(dst)
	dst = deflate(s.start(dst), batch)
	s.checksum = crc32.Update(s.checksum, crc32.IEEETable, batch)
	s.size += uint32(len(batch))

	Count(len(batch), len(dst)-before)
	return dst
}

// End appends the end of the stream to dst. Don't use the stream afterwards.
func (s *Stream) End(dst []byte) []byte {
	before := len(dst)
	dst = append(s.start(dst), finalBlock...)
	dst = binary.LittleEndian.AppendUint32(dst, s.checksum)
	dst = binary.LittleEndian.AppendUint32(dst, s.size)
	outputBytes.Add(uint64(len(dst) - before))
	return dst
}

func (s *Stream) start(dst []byte) []byte {
	if s.started {
		return dst
	}
	s.started = true
	return append(dst, header...)
}

// deflate appends deflate blocks that hold the batch. They end at a byte boundary, and none is marked as final.
func deflate(dst, batch []byte) []byte {
	e := <-encoders
	defer func() { encoders <- e }()
	if e.deflate == nil {
		e.deflate, _ = flate.NewWriter(nil, level) // the level is valid
	}

	e.out = *bytes.NewBuffer(dst)
	e.deflate.Reset(&e.out)
	e.deflate.Write(batch) // writes to a bytes.Buffer don't fail
	e.deflate.Flush()

	dst = e.out.Bytes()
	e.out = bytes.Buffer{} // the idle encoder must not keep the caller's buffer
	return dst
}
