package packed

import (
	"encoding/binary"
	"fmt"
	"slices"
	"sync"

	"chorale/internal/message"
)

// PaddingBytes is the step to which a batch with blocks of a file is padded. Without it, someone who publishes next to
// a secret and watches the network could see, to the byte, how well a guess compresses with that secret.
const PaddingBytes = 4 << 10

// Options says how Append packs.
type Options struct {
	// Compress, if not nil, is applied to the columns, and to the bodies that aren't in a whole block. It appends a zstd
	// frame with src to dst, and must be safe for concurrent use.
	Compress func(src, dst []byte) []byte
	// Sums adds the checksums of the records, for a client that verifies them.
	Sums bool
}

// packer is the memory that Append reuses.
type packer struct {
	columns
	uses   []blockUse // by the index of the block
	whole  []int      // the indexes of the blocks that are passed on
	loose  []byte     // the other bodies
	planes []byte
	zstd   []byte
}

// blockUse is what a batch takes from a block.
type blockUse struct{ stubs, offset int }

var packers = sync.Pool{New: func() any { return new(packer) }}

// Estimate returns how large a buffer for Append should be. That is enough unless Append must decompress blocks.
func Estimate(records []byte, blocks *message.Blocks) int {
	return len(records) + int(blocks.Bytes()) + 2*PaddingBytes
}

// Append appends padded records to dst as a packed batch. There must be at least one. If some are stubs, blocks has
// their bodies.
//
// A block goes out as it is only if each of its messages is among the records. So whatever has removed a stub, such as
// a deletion or the end of the read, needn't know about blocks: no byte of that message leaves the node. Append
// decompresses any other block, in place, and takes just the bodies that it needs.
//
// The error wraps message.ErrCorrupt.
func Append(dst, records []byte, blocks *message.Blocks, o Options) ([]byte, error) {
	p := packers.Get().(*packer)
	defer packers.Put(p)

	var list []message.Block
	if blocks != nil {
		list = blocks.List
	}
	n := p.countUses(records, list)
	looseAt := p.placeBlocks(list, n*columnsBytes)
	if o.Compress != nil {
		looseAt += resetBytes
	}
	if err := p.fillColumns(records, list, n, looseAt); err != nil {
		return dst, err
	}

	start := len(dst)
	s := newSplicer(append(dst, make([]byte, headBytes)...))
	if err := p.splice(&s, list, o); err != nil {
		return dst, err
	}
	dst = s.finish()
	for i, number := range [...]int{n, s.size, len(dst) - s.start} {
		binary.LittleEndian.PutUint32(dst[start+4*i:], uint32(number))
	}

	if o.Sums {
		for r := range message.Records(records) {
			dst = append(dst, r[sumsAt:message.HeadBytes]...)
		}
	}
	if len(p.whole) > 0 {
		dst = append(dst, make([]byte, (start-len(dst))&(PaddingBytes-1))...)
	}
	return dst, nil
}

// countUses counts the stubs of each block, and returns the number of records.
func (p *packer) countUses(records []byte, list []message.Block) (n int) {
	p.uses = append(p.uses[:0], make([]blockUse, len(list))...)
	for r := range message.Records(records) {
		if r.IsStub() {
			block, _, _ := r.Place()
			p.uses[block].stubs++
		}
		n++
	}
	return n
}

// placeBlocks chooses the blocks that are passed on, and gives them their offsets in the content, from "at" on. It
// returns the offset after them. The other blocks keep the offset 0.
func (p *packer) placeBlocks(list []message.Block, at int) int {
	p.whole = p.whole[:0]
	for i, b := range list {
		if isCompressed := len(b.Bodies) != b.PlainBytes; isCompressed && p.uses[i].stubs == b.Count {
			p.whole = append(p.whole, i)
			p.uses[i].offset = at + resetBytes
			at += resetBytes + b.PlainBytes
		}
	}
	return at
}

// fillColumns also gathers the bodies that aren't in a whole block, which will begin at the offset looseAt.
func (p *packer) fillColumns(records []byte, list []message.Block, n, looseAt int) error {
	p.resize(n)
	p.loose = p.loose[:0]

	i := 0
	for r := range message.Records(records) {
		offset, length := looseAt+len(p.loose), len(r.Body())
		if !r.IsStub() {
			p.loose = append(p.loose, r.Body()...)
		} else if block, within, bytes := r.Place(); p.uses[block].offset > 0 {
			offset, length = p.uses[block].offset+within, bytes
		} else {
			body, err := bodyOf(r, &list[block])
			if err != nil {
				return err
			}
			p.loose, length = append(p.loose, body...), bytes
		}

		c := &p.columns
		c[seqs][i], c[prevs][i], c[times][i] = r.Seq(), r.Prev(), uint64(r.Time())
		c[topicsAndOffsets][i], c[lengths][i] = uint64(r.Topic())|uint64(offset)<<32, uint64(length)
		i++
	}
	return nil
}

// bodyOf returns the verified body of a stub. It leaves the block decompressed.
func bodyOf(stub message.Record, b *message.Block) ([]byte, error) {
	if len(b.Bodies) != b.PlainBytes {
		plain, err := decompress(nil, b.Bodies, b.PlainBytes)
		if err != nil {
			return nil, err
		}
		b.Bodies = plain
	}

	_, offset, length := stub.Place()
	body := b.Bodies[offset:][:length]
	if got, want := message.Sum(body), binary.LittleEndian.Uint32(stub[sumsAt:]); got != want {
		return nil, fmt.Errorf("%w: seq %d: body checksum %08x, want %08x", message.ErrCorrupt, stub.Seq(), got, want)
	}
	return body, nil
}

// splice adds the columns, the whole blocks and the other bodies to the frame.
func (p *packer) splice(s *splicer, list []message.Block, o Options) error {
	size := len(p.columns[seqs]) * columnsBytes
	p.planes = slices.Grow(p.planes[:0], size)[:size]
	p.split(p.planes)
	if o.Compress == nil {
		s.addRuns(p.planes)
	} else if err := p.addCompressed(s, p.planes, o); err != nil {
		return err
	}

	for _, i := range p.whole {
		if err := s.addFrame(list[i].Bodies, list[i].PlainBytes); err != nil {
			return err
		}
	}

	if o.Compress != nil && len(p.loose) > 0 {
		return p.addCompressed(s, p.loose, o)
	}
	s.addRaw(p.loose)
	return nil
}

func (p *packer) addCompressed(s *splicer, content []byte, o Options) error {
	p.zstd = o.Compress(content, p.zstd[:0])
	return s.addFrame(p.zstd, len(content))
}
