package format

import (
	"encoding/binary"
	"errors"
	"fmt"
	"runtime"
	"slices"

	"chorale/internal/message"

	"github.com/klauspost/compress/zstd"
)

// A block stores the bodies of its records first, and then their heads. Bodies are compressed with zstd if that pays
// off. Heads are delta-encoded, which saves as much space as zstd and is much faster.

const (
	// sumsAt is the offset of the two checksums at the end of a record's head. The checksums are stored, never recomputed,
	// so they protect a message all the way from its publisher to its subscribers.
	sumsAt    = 32
	sumsBytes = message.HeadBytes - sumsAt

	// Bodies are stored compressed if that saves at least 1/minSaving of their size.
	minSaving = 8
	// maxSkipped is how many blocks in a row the encoder may store without trying to compress them.
	maxSkipped = 16
	// Bodies of less than smallBodies bytes compress badly even if they contain text.
	smallBodies = 1 << 10
	// decoderSlack is the spare capacity that zstd needs for its fastest loop.
	decoderSlack = 16
)

// head is the head of a record. In a block, each is encoded as its difference from the one before.
type head struct {
	topic                 uint32
	body, seq, prev, time uint64 // body is a size
	sums                  uint64
}

// appendNext encodes the head of the record that follows h, and advances h to it.
func (h *head) appendNext(b []byte, r message.Record) []byte {
	step := r.Seq() - h.seq
	b = binary.AppendUvarint(b, uint64(len(r.Body())))
	b = binary.AppendVarint(b, int64(int32(r.Topic()-h.topic)))
	// In a block of one topic, prev is the seq of the record before. So its likely distance is the step.
	b = appendUvarints(b, step, swap(r.Seq()-r.Prev(), step), uint64(r.Time())-h.time)
	h.topic, h.seq, h.time = r.Topic(), r.Seq(), uint64(r.Time())
	return append(b, r[sumsAt:message.HeadBytes]...)
}

// takeNext advances h to the next encoded head, and returns the rest of b.
func (h *head) takeNext(b []byte) (rest []byte, ok bool) {
	body, i := uvarintAt(b, 0)
	turn, i := uvarintAt(b, i)
	step, i := uvarintAt(b, i)
	back, i := uvarintAt(b, i)
	wait, i := uvarintAt(b, i)
	if i+sumsBytes > len(b) {
		return nil, false
	}

	h.body = body
	h.topic += uint32(turn>>1) ^ -uint32(turn&1) // as in binary.Varint
	h.seq += step
	h.prev = h.seq - swap(back, step)
	h.time += wait
	h.sums = binary.LittleEndian.Uint64(b[i:])
	return b[i+sumsBytes:], true
}

// uvarintAt returns the number at b[i:], and the index after it, which is at most len(b). Unlike takeUvarints, it is
// inlined, and checks nothing: the checksum of the head covers the number.
func uvarintAt(b []byte, i int) (v uint64, next int) {
	for shift := 0; uint(i) < uint(len(b)); shift += 7 {
		c := b[i]
		i++
		v |= uint64(c&0x7f) << (shift & 63)
		if c < 0x80 {
			break
		}
	}
	return v, i
}

// put writes h as the head of a record.
func (h *head) put(dst []byte) {
	le, r := binary.LittleEndian, (*[message.HeadBytes]byte)(dst)
	le.PutUint64(r[:], uint64(h.topic)<<32|(message.HeadBytes+h.body))
	le.PutUint64(r[8:], h.seq)
	le.PutUint64(r[16:], h.prev)
	le.PutUint64(r[24:], h.time)
	le.PutUint64(r[sumsAt:], h.sums)
}

// swap exchanges 0 and a likely value, which then takes one byte. It is its own inverse.
func swap(v, likely uint64) uint64 {
	if v == 0 || v == likely {
		return likely - v
	}
	return v
}

// Compressor appends a zstd frame with src to dst. It must be safe for concurrent use. Tests set one to act as another
// build. nil stands for the compressor of this build.
type Compressor func(src, dst []byte) []byte

// encodedBlock is a block in its three parts. They are written one after the other, which saves joining them.
type encodedBlock struct{ sizes, bodies, heads []byte }

// splitBlock divides a stored block. It also returns the size that the bodies have without compression.
func splitBlock(stored []byte) (b encodedBlock, plain uint64, ok bool) {
	var n [2]uint64
	rest, ok := takeUvarints(stored, n[:])
	if !ok || n[1] > uint64(len(rest)) {
		return encodedBlock{}, 0, false
	}
	return encodedBlock{stored[:len(stored)-len(rest)], rest[:n[1]], rest[n[1]:]}, n[0], true
}

func (b encodedBlock) size() int { return len(b.sizes) + len(b.bodies) + len(b.heads) }

func (b encodedBlock) sum() uint32 {
	return message.SumMore(message.SumMore(message.Sum(b.sizes), b.bodies), b.heads)
}

// blockEncoder encodes the blocks of one file.
type blockEncoder struct {
	compressor Compressor

	// The records of the open block:
	heads, bodies []byte
	last          head

	sizes, compressed []byte // buffers

	failures int // attempts in a row that didn't save enough
	skip     int // blocks before the next attempt
}

// add adds a record to the open block.
func (e *blockEncoder) add(r message.Record) {
	e.heads = e.last.appendNext(e.heads, r)
	e.bodies = append(e.bodies, r.Body()...)
}

// finish returns the open block, and begins the next one. The result is valid until e is used again.
func (e *blockEncoder) finish() encodedBlock {
	stored := e.compress(e.bodies)
	e.sizes = appendUvarints(e.sizes[:0], uint64(len(e.bodies)), uint64(len(stored)))
	b := encodedBlock{e.sizes, stored, e.heads}

	e.heads, e.bodies, e.last = e.heads[:0], e.bodies[:0], head{}
	return b
}

// encodeBlock encodes padded records as one block.
func encodeBlock(records []byte) encodedBlock {
	var e blockEncoder
	for r := range message.Records(records) {
		e.add(r)
	}
	return e.finish()
}

// StoredBytes returns the size that padded records have as one block of a file.
func StoredBytes(records []byte) int { return encodeBlock(records).size() }

// compress returns the compressed bodies, or the original bodies if compression saves too little. After several such
// failures it stops trying for a few blocks, since neighbouring blocks tend to have similar payloads. Small blocks
// don't count as failures.
func (e *blockEncoder) compress(bodies []byte) []byte {
	if e.skip > 0 {
		e.skip--
		return bodies
	}

	if e.compressor == nil {
		e.compressor = Compress
	}
	e.compressed = e.compressor(bodies, e.compressed[:0])
	if len(e.compressed) < len(bodies)-len(bodies)/minSaving {
		e.failures = 0
		return e.compressed
	}

	if len(bodies) >= smallBodies {
		e.skip = min(e.failures, maxSkipped)
		e.failures++
	}
	return bodies
}

var errBlockSizes = errors.New("the sizes in the block don't add up")

// decodeBlock returns the padded records of a block, given their total size. It reuses buf if buf is large enough.
// If keepRecord isn't nil, the result has only the records for which it returns true.
func decodeBlock(buf, stored []byte, size int, keepRecord func(id uint32, seq uint64) bool) ([]byte, error) {
	b, plain, ok := splitBlock(stored)
	if !ok || plain > uint64(size) {
		return nil, errBlockSizes
	}

	records := slices.Grow(buf[:0], size+decoderSlack)[:size]
	bodies := b.bodies
	if uint64(len(bodies)) != plain {
		// Decompress the bodies into the end of the result buffer. joinRecords then moves each body towards the start, so it
		// never overwrites a body that it still needs.
		var err error
		if bodies, err = decoder.DecodeAll(bodies, records[size-int(plain):][:0]); err != nil {
			return nil, err
		}
	}
	return joinRecords(records, b.heads, bodies, keepRecord)
}

// eachHead passes the topic, the seq, the previous seq and the time of each record in a block to the callback.
func eachHead(stored []byte, take func(id uint32, seq, prev uint64, time int64)) error {
	b, _, ok := splitBlock(stored)
	if !ok {
		return errBlockSizes
	}

	var h head
	for heads := b.heads; len(heads) > 0; {
		if heads, ok = h.takeNext(heads); !ok {
			return errBlockSizes
		}
		take(h.topic, h.seq, h.prev, int64(h.time))
	}
	return nil
}

// joinRecords combines each head with its body and writes the padded records to buf, which must have the size of all
// records. It returns the part of buf that the kept records fill.
func joinRecords(buf, heads, bodies []byte, keep func(id uint32, seq uint64) bool) ([]byte, error) {
	var h head
	dst, left := buf, len(buf)
	for len(heads) > 0 {
		rest, ok := h.takeNext(heads)
		if !ok || h.body > uint64(len(bodies)) {
			return nil, errBlockSizes
		}

		size := message.HeadBytes + int(h.body)
		stride := message.Stride(size)
		left -= stride
		if left < 0 {
			return nil, errBlockSizes
		}

		if keep == nil || keep(h.topic, h.seq) {
			h.put(dst)
			copy(dst[message.HeadBytes:size], bodies)
			clear(dst[size:stride])
			dst = dst[stride:]
		}
		heads, bodies = rest, bodies[h.body:]
	}

	if left+len(bodies) > 0 {
		return nil, errBlockSizes
	}
	return buf[:len(buf)-len(dst)], nil
}

// AppendStubs appends a stub for each record of a block to dst, without decompressing anything. It also returns the
// block's bodies, which lie within stored.
func (f *File) AppendStubs(dst []byte, b Block, stored []byte) ([]byte, message.Block, error) {
	parts, plain, ok := splitBlock(stored)
	start, offset := len(dst), uint64(0)

	var h head
	for heads := parts.heads; ok && len(heads) > 0; offset += h.body {
		if heads, ok = h.takeNext(heads); !ok || h.body > plain-offset {
			return dst[:start], message.Block{}, f.Damage(b.Off, errBlockSizes)
		}
		dst = slices.Grow(dst, message.StubBytes)[:len(dst)+message.StubBytes]
		stub := message.Record(dst[len(dst)-message.StubBytes:])
		h.put(stub)
		stub.MakeStub(int(offset), int(h.body))
	}

	count := (len(dst) - start) / message.StubBytes
	if !ok || offset != plain || plain > uint64(b.Bytes) || count != int(b.Count) {
		return dst[:start], message.Block{}, f.Damage(b.Off, errBlockSizes)
	}
	return dst, message.Block{Bodies: parts.bodies, PlainBytes: int(plain), Count: count}, nil
}

// Compress is the Compressor of this build.
func Compress(src, dst []byte) []byte { return encoder.EncodeAll(src, dst) }

// Encoder and decoder are shared, because their buffers are large. Each can work on one block per processor at a time.
// They are created at program start. If they were created on first use, their goroutines could end up in a
// testing/synctest bubble.
var (
	decoder = newDecoder()
	encoder = newEncoder()
)

func newDecoder() *zstd.Decoder {
	d, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(0), zstd.WithDecoderMaxMemory(message.MaxRecordBytes))
	if err != nil {
		panic(fmt.Sprintf("format: zstd decoder: %v", err))
	}
	return d
}

func newEncoder() *zstd.Encoder {
	e, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest),
		zstd.WithEncoderConcurrency(runtime.GOMAXPROCS(0)),
		zstd.WithEncoderCRC(false), zstd.WithWindowSize(128<<10))
	if err != nil {
		panic(fmt.Sprintf("format: zstd encoder: %v", err))
	}
	e.EncodeAll([]byte{0}, nil) // the first call starts goroutines
	return e
}
