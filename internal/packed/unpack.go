package packed

import (
	"encoding/binary"
	"fmt"
	"sync"
	"unsafe"

	"chorale/internal/memory"
	"chorale/internal/message"
)

// Unpacked is a decompressed batch, from which Take rebuilds the records a few at a time. All records at once would
// double its memory, and leave the processor's cache before they are verified.
type Unpacked struct {
	columns
	content, sums []byte
	next          int // the index of the next message
}

var unpackeds = sync.Pool{New: func() any { return new(Unpacked) }}

// Unpack decompresses a batch that has checksums, and checks its sizes. It doesn't verify the checksums, and doesn't
// keep the argument. The error wraps message.ErrCorrupt. Call Release afterwards.
func Unpack(batch []byte) (*Unpacked, error) {
	u := unpackeds.Get().(*Unpacked)
	if err := u.fill(batch); err != nil {
		u.Release()
		return nil, fmt.Errorf("packed batch: %w", err)
	}
	return u, nil
}

func (u *Unpacked) fill(batch []byte) (err error) {
	if len(batch) < headBytes {
		return fmt.Errorf("%w: it has only %d bytes", message.ErrCorrupt, len(batch))
	}
	le, rest := binary.LittleEndian, batch[headBytes:]
	n, size, frameBytes := uint64(le.Uint32(batch)), uint64(le.Uint32(batch[4:])), uint64(le.Uint32(batch[8:]))
	if n == 0 || size > MaxBytes || n*columnsBytes > size || frameBytes+n*sumsBytes > uint64(len(rest)) {
		return fmt.Errorf("%w: %d messages, %d bytes of content and %d compressed bytes don't fit its %d bytes",
			message.ErrCorrupt, n, size, frameBytes, len(batch))
	}

	u.content, err = decompress(u.content, rest[:frameBytes], int(size))
	if err != nil {
		return err
	}
	u.sums = append(u.sums[:0], rest[frameBytes:][:n*sumsBytes]...)
	u.next = 0
	u.resize(int(n))
	u.join(u.content)

	total := n * columnsBytes // bodies that overlap could otherwise make the records far larger than the content
	for i, length := range u.columns[lengths] {
		if total += length; total > size || u.columns[topicsAndOffsets][i]>>32+length > size {
			return fmt.Errorf("%w: the body of seq %d lies outside of it", message.ErrCorrupt, u.columns[seqs][i])
		}
	}
	return nil
}

// Done reports whether Take has returned all messages.
func (u *Unpacked) Done() bool { return u.next == len(u.columns[seqs]) }

// Take returns the next padded records, in a buffer from get, and the seq of the last one. Only a single record may
// exceed the limit in bytes. It requires that u isn't done.
func (u *Unpacked) Take(limit int, get func(bytes int) *[]byte) (records *[]byte, last uint64) {
	c := &u.columns
	from, size := u.next, 0
	for ; !u.Done(); u.next++ {
		stride := message.Stride(message.HeadBytes + int(c[lengths][u.next]))
		if size > 0 && size+stride > limit {
			break
		}
		size += stride
	}

	le := binary.LittleEndian
	records = get(size)
	dst := *records
	for i := from; i < u.next; i++ {
		u.prefetch(i + 16)
		topicAndOffset, length := c[topicsAndOffsets][i], int(c[lengths][i])
		r := dst[:message.Stride(message.HeadBytes+length)]
		le.PutUint64(r[len(r)-8:], 0) // the padding
		le.PutUint32(r, uint32(message.HeadBytes+length))
		le.PutUint32(r[4:], uint32(topicAndOffset))
		le.PutUint64(r[8:], c[seqs][i])
		le.PutUint64(r[16:], c[prevs][i])
		le.PutUint64(r[24:], c[times][i])
		le.PutUint64(r[sumsAt:], le.Uint64(u.sums[i*sumsBytes:]))
		copy(r[message.HeadBytes:], u.content[topicAndOffset>>32:][:length])
		dst = dst[len(r):]
	}
	return records, c[seqs][u.next-1]
}

// prefetch lets the processor load the body of a message that comes soon. The bodies aren't in the order of the stream.
func (u *Unpacked) prefetch(i int) {
	const bytes = 192
	if list := u.columns[topicsAndOffsets]; i < len(list) {
		memory.PrefetchBytes(uintptr(unsafe.Pointer(unsafe.SliceData(u.content)))+uintptr(list[i]>>32), bytes)
	}
}

// Release returns the memory to a pool. Records from Take stay valid.
func (u *Unpacked) Release() { unpackeds.Put(u) }
