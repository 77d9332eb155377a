package format

import (
	"bytes"
	"testing"

	"chorale/message"
)

// FuzzHeader: whatever is accepted is encoded again as the same bytes.
func FuzzHeader(f *testing.F) {
	f.Add(Header{First: 1, Last: 9, FirstTime: 3, LastTime: 4}.Encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		h, err := DecodeHeader(b)
		if err == nil && !bytes.Equal(h.Encode(), b[:HeaderBytes]) {
			t.Fatalf("%+v is not %x", h, b)
		}
		if len(b) >= HeaderBytes { // get past the checksum
			_, _ = DecodeHeader(resum(bytes.Clone(b[:HeaderBytes])))
		}
	})
}

// FuzzFooter: whatever is accepted is encoded again as the same bytes, and its
// tables lie within the file.
func FuzzFooter(f *testing.F) {
	whole := small(f, 1, 9)
	f.Add(whole[len(whole)-FooterBytes:], int64(len(whole)))
	f.Fuzz(func(t *testing.T, b []byte, size int64) {
		if len(b) == FooterBytes {
			b = bytes.Clone(b)
			s := message.Sum(b[:52])
			b[52], b[53], b[54], b[55] = byte(s), byte(s>>8), byte(s>>16), byte(s>>24)
		}
		tr, err := DecodeFooter(b, size)
		if err != nil {
			return
		}
		if !bytes.Equal(tr.Encode(), b) {
			t.Fatalf("%+v is not %x", tr, b)
		}
		last := tr.Sections[sectionCount-1]
		if tr.Sections[0].Off != HeaderBytes+tr.Blocks || last.Off+last.Bytes+FooterBytes != size {
			t.Fatalf("tables %+v in a file of %d", tr.Sections, size)
		}
	})
}

// FuzzTopicList checks that a topic list with a valid checksum is decoded or refused without a panic.
func FuzzTopicList(f *testing.F) {
	for _, n := range []int{1, 20, 300} {
		whole := small(f, 1, n)
		file, _ := openFile(f, whole)
		ref := file.Footer.Sections[TopicList]
		f.Add(whole[ref.Off:ref.Off+ref.Bytes], file.Footer.Topics)
	}
	f.Fuzz(func(t *testing.T, b []byte, topics uint32) {
		_, _ = decodeTopicList(b, Header{First: 1, Last: 9}, topics)
	})
}

// FuzzExamine checks that Examine never panics.
func FuzzExamine(f *testing.F) {
	f.Add(small(f, 1, 3))
	f.Add(small(f, 9, 40))
	f.Fuzz(func(t *testing.T, b []byte) { examine(b) })
}
