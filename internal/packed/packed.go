// Package packed encodes the batches in which a node passes the compressed blocks of its files on to a client.
// "Packed batch" in docs/reference/formats.md has the bytes.
//
// A packed batch is one zstd frame. Its content is the heads of the messages, as columns in the order of the stream,
// and then their bodies in any order. Two of the columns say where each body is. So a client needs one call of a zstd
// library and some slices, and knows nothing about the layout of files.
//
// The node copies the bodies into the frame as the files have them; see splice.go.
package packed

import (
	"encoding/binary"
	"fmt"

	"chorale/internal/message"

	"github.com/klauspost/compress/zstd"
)

const (
	// MaxBytes limits the content of the zstd frame. It is also the limit for a response that isn't packed.
	MaxBytes = 32 << 20

	// headBytes is the size of the three numbers before the zstd frame.
	headBytes = 12
	// columnsBytes is what a message takes in all columns.
	columnsBytes = 36
	// A record's head ends with its two checksums.
	sumsAt, sumsBytes = 32, 8
)

// columns has a number for each message in each list, in the order in which they are encoded.
type columns [5][]uint64

const (
	seqs = iota
	prevs
	times
	topicsAndOffsets // two columns of 4 bytes
	lengths          // 4 bytes
)

// resize gives each list the length n. Its capacity is enough for transposing them in eights.
func (c *columns) resize(n int) {
	for i := range c {
		if cap(c[i]) < n+7 {
			c[i] = make([]uint64, n+n/8+7)
		}
		c[i] = c[i][:n]
	}
}

// The columns are split by byte, like Parquet's BYTE_STREAM_SPLIT: first the lowest bytes of all seqs, then the next
// bytes, and so on. Most of these planes have only one value, and take almost no room.

// split writes the planes.
func (c *columns) split(planes []byte) {
	n := len(c[seqs])
	for k, column := range c {
		own := planes[8*k*n : min(8*k+8, columnsBytes)*n]
		for i := 0; i < n; i += 8 {
			eight := [8]uint64(column[i : i+8])
			transpose(&eight)
			for at, b := i, 0; at < len(own); at, b = at+n, b+1 {
				putLow(own[at:], eight[b], n-i)
			}
		}
	}
}

// join is the inverse of split. The lists must have their length already.
func (c *columns) join(planes []byte) {
	n := len(c[seqs])
	for k, column := range c {
		own := planes[8*k*n : min(8*k+8, columnsBytes)*n]
		for i := 0; i < n; i += 8 {
			eight := (*[8]uint64)(column[i : i+8])
			*eight = [8]uint64{}
			for at, b := i, 0; at < len(own); at, b = at+n, b+1 {
				eight[b] = low(own[at:], n-i)
			}
			transpose(eight)
		}
	}
}

// putLow writes the n lowest bytes of v, but at most 8.
func putLow(dst []byte, v uint64, n int) {
	if n >= 8 {
		binary.LittleEndian.PutUint64(dst, v)
		return
	}
	for i := range n {
		dst[i] = byte(v >> (8 * i))
	}
}

// low is the inverse of putLow.
func low(src []byte, n int) (v uint64) {
	if n >= 8 {
		return binary.LittleEndian.Uint64(src)
	}
	for i := range n {
		v |= uint64(src[i]) << (8 * i)
	}
	return v
}

// transpose mirrors a matrix of 8 by 8 bytes, by swapping its corners of 4 by 4, then those of 2 by 2, and then single
// bytes (Warren, "Hacker's Delight", section 7-3).
func transpose(m *[8]uint64) {
	const halves, quarters, eighths = 0x00000000ffffffff, 0x0000ffff0000ffff, 0x00ff00ff00ff00ff
	swap := func(a, b uint64, bits uint, mask uint64) (uint64, uint64) {
		t := (a>>bits ^ b) & mask
		return a ^ t<<bits, b ^ t
	}

	a, e := swap(m[0], m[4], 32, halves)
	b, f := swap(m[1], m[5], 32, halves)
	c, g := swap(m[2], m[6], 32, halves)
	d, h := swap(m[3], m[7], 32, halves)

	a, c = swap(a, c, 16, quarters)
	b, d = swap(b, d, 16, quarters)
	e, g = swap(e, g, 16, quarters)
	f, h = swap(f, h, 16, quarters)

	m[0], m[1] = swap(a, b, 8, eighths)
	m[2], m[3] = swap(c, d, 8, eighths)
	m[4], m[5] = swap(e, f, 8, eighths)
	m[6], m[7] = swap(g, h, 8, eighths)
}

// decoder is shared, and created at program start, for the same reasons as that of package format.
var decoder = func() *zstd.Decoder {
	d, err := zstd.NewReader(nil,
		zstd.WithDecoderConcurrency(0), zstd.WithDecoderMaxMemory(MaxBytes), zstd.WithDecodeAllCapLimit(true))
	if err != nil {
		panic(fmt.Sprintf("packed: zstd decoder: %v", err))
	}
	return d
}()

// decompress returns the content of a zstd frame, which must have the given size. It reuses buf if it can.
func decompress(buf, frame []byte, size int) ([]byte, error) {
	const slack = 16 // for zstd's fastest loop
	if cap(buf) < size+slack {
		buf = make([]byte, size+size/8+slack)
	}

	content, err := decoder.DecodeAll(frame, buf[:0])
	switch {
	case err != nil:
		return buf, fmt.Errorf("%w: %w", message.ErrCorrupt, err)
	case len(content) != size:
		return buf, fmt.Errorf("%w: a zstd frame has %d bytes, want %d", message.ErrCorrupt, len(content), size)
	}
	return content, nil
}
