package verify

import (
	"encoding/binary"
	"encoding/hex"
	"hash/crc32"
	"strconv"
	"strings"
)

// Template is the text that the positions of neighbouring messages share: all fields except the seq and the checksum.
//
// A position can list many subtrees, and formatting that list for each message would cost more than the message. So a
// node formats it once for a batch. A client of the HTTP API gets only one position with each batch, and derives the
// others by replacing the seq, just as At does.
//
// Say a batch has the seqs 100 to 200, and a span covers (150, 180]. The text for seq 160 then still has that whole
// span, although the subscriber hasn't passed all of it. ParsePosition cuts the span to (150, 160], so the text means
// the same as Position.At(160).
//
// The zero value gives empty texts. A Template is immutable.
type Template struct {
	head, tail string // the text before and after the digits of the seq, without the checksum
	headSum    uint32
}

// Template returns the template for the seqs from first to last, or for as many of them as can share one. The result
// covers at least first, and ends at the returned seq.
//
// Some fields leave a position when it passes their seq, and a template can't express that. Each of them does so only
// once, so they rarely end a batch.
func (p Position) Template(first, last uint64) (t Template, through uint64) {
	through = last
	endBefore := func(seq uint64) {
		if seq > first {
			through = min(through, seq-1)
		}
	}
	endBefore(p.Latest)
	endBefore(p.LastDeletion)
	endBefore(p.History.End)
	for _, start := range p.History.starts {
		endBefore(start.Seq)
	}

	// The values are escaped, so these keys occur only once.
	text, _, _ := strings.Cut(p.At(through).String(), sumKey)
	digits := strings.Index(text, seqKey) + len(seqKey)
	t.head = text[:digits]
	t.tail = strings.TrimLeft(text[digits:], "0123456789")
	t.headSum = crc32.Checksum([]byte(t.head), castagnoli)
	return t, through
}

// At returns the text of the position at a seq that the template covers.
func (t Template) At(seq uint64) string {
	if t.head == "" {
		return ""
	}

	const maxDigits, sumBytes = 20, len(sumKey) + 2*crc32.Size
	rest := make([]byte, 0, maxDigits+len(t.tail)+sumBytes)
	rest = strconv.AppendUint(rest, seq, 10)
	rest = append(rest, t.tail...)

	var sum [crc32.Size]byte
	binary.BigEndian.PutUint32(sum[:], crc32.Update(t.headSum, castagnoli, rest))
	rest = hex.AppendEncode(append(rest, sumKey...), sum[:])
	return t.head + string(rest)
}
