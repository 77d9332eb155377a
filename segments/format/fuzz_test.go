package format

import (
	"bytes"
	"slices"
	"testing"

	"chorale/internal/message"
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

// FuzzTopicPage checks that a leaf of the topic index with a valid checksum is decoded or refused without a panic, and
// that its entries name only blocks that exist.
func FuzzTopicPage(f *testing.F) {
	for _, n := range []int{1, 20, 300} {
		whole, _ := fileOf(f, 1<<10, 1, n, 100, everyTopic)
		_, x := openFile(f, whole)
		f.Add(x.Bound(0), whole[x.TopicPages[0].Body.Off:][:x.TopicPages[0].Body.Bytes], uint16(len(x.blocks)))
	}
	f.Fuzz(func(t *testing.T, key string, b []byte, blocks uint16) {
		d := &Directory{Blocks: int(blocks), RowGroupBlocks: int(blocks) / 2}
		topics, _ := decodeTopics(nil, key, b, Header{First: 1, Last: 9}, d, nil)
		for _, x := range topics {
			if list := slices.Collect(x.GatheredBlocks()); len(list) == 0 || slices.Max(list) >= uint32(blocks) {
				t.Fatalf("%q has the blocks %d of %d", x.Name, list, blocks)
			}
		}
	})
}

// FuzzDirectory checks that a directory and a page of blocks or times are decoded or refused without a panic.
func FuzzDirectory(f *testing.F) {
	whole, _ := fileOf(f, 1<<10, 1, 500, 100, everyTopic)
	file, x := openFile(f, whole)
	part := func(p Part) []byte { return whole[p.Off:][:p.Bytes] }
	for _, page := range []Page{x.BlockPages[0].Page, x.TimePages[0].Page} {
		f.Add(part(file.Footer.Sections[PageDirectory]), part(page.Table), part(page.Body))
	}
	f.Fuzz(func(t *testing.T, directory, table, body []byte) {
		d, err := decodeDirectory(directory, file.Header, file.Footer)
		if err != nil {
			return
		}
		d.PageOf("a/b")
		page := Page{Body: partOf(body)}
		leaves, _, _ := file.DecodeTable(page, table)
		for i, l := range leaves {
			_, _ = file.DecodeBlocks(nil, d, i*LeafBlocks, l, page.Cut(body, l))
			_ = file.EachInstant(l, page.Cut(body, l), func(Instant) {})
		}
	})
}

// FuzzExamine checks that Examine never panics.
func FuzzExamine(f *testing.F) {
	f.Add(small(f, 1, 3))
	f.Add(small(f, 9, 40))
	f.Fuzz(func(t *testing.T, b []byte) { examine(b) })
}
