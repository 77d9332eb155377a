package format

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"chorale/message"
	"chorale/topic"

	"github.com/cockroachdb/datadriven"
	"pgregory.net/rapid"
)

// fileOf generates messages from seq first on, and writes those whose topic take accepts. groupBytes is the size of a
// row group. It returns the file and its records.
func fileOf(t testing.TB, groupBytes int, first uint64, messages, payload int, take func(name string) bool) ([]byte, []message.Record) {
	t.Helper()
	table := topic.NewTable()
	rng := rand.New(rand.NewPCG(7, uint64(messages)))
	last := map[uint32]uint64{}
	now := int64(1_700_000_000_000_000_000)
	h := Header{First: first, Last: first + uint64(messages) - 1, FirstTime: now}
	var in []message.Record
	for seq := first; seq <= h.Last; seq++ {
		id, _ := table.Intern([]byte([...]string{"a", "a-b", "a/b", "a/b/c", "a/c/d"}[rng.IntN(5)]))
		r := message.NewRecord(message.Draft{Payload: make([]byte, rng.IntN(payload))}, id, seq, last[id], now)
		if last[id], h.LastTime = seq, now; take(table.Name(id)) {
			in = append(in, r)
		}
		now += int64(rng.IntN(3)) * 500
	}
	var out bytes.Buffer
	w := NewWriter(&out, h, table.Name)
	g := newRowGroup(w, func() {})
	for _, r := range in {
		for padded := message.AppendPadded(nil, r); len(g.add(padded, groupBytes)) > 0; g = newRowGroup(w, func() {}) {
			g.write(w)
		}
	}
	g.write(w)
	if _, err := w.Finish(); err != nil {
		t.Fatal(err)
	}
	return out.Bytes(), in
}

func everyTopic(string) bool  { return true }
func belowA(name string) bool { return strings.HasPrefix(name, "a/") }
func openFile(t interface{ Fatal(...any) }, b []byte) (*File, *Index) {
	f, err := Open(bytes.NewReader(b), int64(len(b)), "x")
	if err != nil {
		t.Fatal(err)
	}
	x, err := f.Index(bytes.NewReader(b))
	if err != nil {
		t.Fatal(err)
	}
	return f, x
}

// TestStoreDump shows a small store to the byte. Run with -rewrite to refresh it; a
// change of it is a change of the format.
func TestStoreDump(t *testing.T) {
	datadriven.RunTest(t, "testdata/dump", func(t *testing.T, d *datadriven.TestData) string {
		var messages int
		rowGroup := RowGroupBytes
		d.ScanArgs(t, "messages", &messages)
		d.MaybeScanArgs(t, "row-group", &rowGroup)
		b, _ := fileOf(t, rowGroup, 1000, messages, 60, belowA)
		f, x := openFile(t, b)
		var out strings.Builder
		dump(&out, "header", b[:HeaderBytes], 0)
		dump(&out, "blocks", b[HeaderBytes:HeaderBytes+f.Footer.Blocks], HeaderBytes)
		for i, ref := range f.Footer.Sections {
			dump(&out, Section(i).String(), b[ref.Off:ref.Off+ref.Bytes], int(ref.Off))
		}
		dump(&out, "footer", b[len(b)-FooterBytes:], len(b)-FooterBytes)
		for i, e := range x.Blocks {
			records, err := f.Decompress(nil, e, b[e.Off:e.Off+int64(e.Stored)])
			if err != nil {
				t.Fatal(err)
			}
			dump(&out, fmt.Sprintf("records of block %d", i), records, 0)
		}
		return out.String()
	})
}

// rowGroups are of a few records, of some blocks, and of everything.
var rowGroups = []int{1 << 10, 200 << 10, RowGroupBytes}

// TestStoreHoldsItsRecords: what went in comes out, block by block, in the order of the
// stream within each, and the lists name exactly the blocks that hold a topic.
func TestStoreHoldsItsRecords(t *testing.T) {
	for _, size := range rowGroups {
		for _, payload := range []int{2, 3000, 200_000} {
			b, want := fileOf(t, size, 5, 3000/payload*20+300, payload, everyTopic)
			holdsItsRecords(t, b, want)
		}
	}
}

func holdsItsRecords(t *testing.T, b []byte, want []message.Record) {
	f, x := openFile(t, b)
	var got []message.Record
	holds := map[uint32][]uint32{}
	for i, e := range x.Blocks {
		records, err := f.Decompress(nil, e, b[e.Off:e.Off+int64(e.Stored)])
		if err != nil {
			t.Fatal(err)
		}
		if e.Count > 1 && len(records) > blockTarget {
			t.Fatalf("block %d of %d records has %d bytes", i, e.Count, len(records))
		}
		for before := uint64(0); len(records) > 0; before = got[len(got)-1].Seq() {
			var r message.Record
			if r, records, err = message.Split(records); err != nil || r.Seq() <= before {
				t.Fatalf("seq %d after %d, %v", r.Seq(), before, err)
			}
			got = append(got, r)
			if h := holds[r.Topic()]; len(h) == 0 || h[len(h)-1] != uint32(i) {
				holds[r.Topic()] = append(h, uint32(i))
			}
		}
	}
	slices.SortFunc(got, func(a, b message.Record) int { return cmp.Compare(a.Seq(), b.Seq()) })
	if !slices.EqualFunc(got, want, func(a, b message.Record) bool { return bytes.Equal(a, b) }) {
		t.Fatalf("%d records come out, %d went in", len(got), len(want))
	}
	for id, blocks := range holds {
		if list := x.OfTopics(func(w uint32) bool { return w == id }); !slices.Equal(list, blocks) {
			t.Fatalf("topic %d is in blocks %v, listed are %v", id, blocks, list)
		}
	}
	if len(x.OfTopics(func(uint32) bool { return false })) > 0 || len(x.OfTopics(func(uint32) bool { return true })) != len(x.Blocks) {
		t.Fatal("none or all")
	}
	if r := Examine(bytes.NewReader(b), int64(len(b)), "x"); r.Err() != nil {
		t.Fatal(r.Findings)
	}
}

// TestTopicIndexModel checks that block lists survive a round trip and have a unique encoding.
func TestTopicIndexModel(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		blocks := rapid.IntRange(1, 300).Draw(rt, "blocks")
		var all []*topicEntry
		want := map[uint32][]uint32{}
		for id := range uint32(rapid.IntRange(1, 8).Draw(rt, "topics")) {
			id = id*id*rapid.Uint32Range(1, 1000).Draw(rt, "id") + id
			if want[id] != nil {
				continue
			}
			e := &topicEntry{volume: TopicVolume{ID: id}}
			l := &e.blocks
			share := rapid.IntRange(1, 20).Draw(rt, "share")
			for b := range uint32(blocks) {
				if len(all) == 0 || rapid.IntRange(0, share).Draw(rt, "in") == 0 {
					l.add(b)
					l.add(b)
					want[id] = append(want[id], b)
				}
			}
			if want[id] != nil {
				all = append(all, e)
			}
		}
		slices.SortFunc(all, func(a, b *topicEntry) int { return cmp.Compare(a.volume.ID, b.volume.ID) })
		b := appendTopicIndex(nil, all)
		x := &Index{Blocks: make([]Block, blocks)}
		var err error
		if x.topics, err = decodeTopicIndex(b, uint32(len(all)), blocks); err != nil {
			rt.Fatal(err)
		}
		if !bytes.Equal(b, appendTopicIndex(nil, all)) {
			rt.Fatal("encoded again it differs")
		}
		for id, list := range want {
			if got := x.OfTopics(func(w uint32) bool { return w == id }); !slices.Equal(got, list) {
				rt.Fatalf("topic %d: %v, want %v", id, got, list)
			}
		}
	})
}

// TestCompressionForgets: what was compressed before makes no difference, else replicas would
// differ.
func TestCompressionForgets(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for i := range 200 {
		b := make([]byte, 1+rng.IntN(blockTarget))
		for j := range b {
			b[j] = byte(rng.IntN(1 + i%7*9))
		}
		if !bytes.Equal(encoder.EncodeAll(b, nil), newEncoder().EncodeAll(b, nil)) {
			t.Fatalf("block %d is compressed in two ways", i)
		}
	}
}

// TestEveryFlippedBitOfAStore is found by Examine and named.
func TestEveryFlippedBitOfAStore(t *testing.T) {
	for _, rowGroup := range []int{500, 3000} {
		b, _ := fileOf(t, rowGroup, 1, 120, 60, belowA)
		for i := range b {
			bad := bytes.Clone(b)
			bad[i] ^= 1 << (i % 8)
			r := Examine(bytes.NewReader(bad), int64(len(bad)), "name")
			if r.Err() == nil || !strings.Contains(r.Err().Error(), "name") {
				t.Fatalf("byte %d: %v", i, r.Err())
			}
			if !errors.Is(r.Err(), ErrCorrupt) && !errors.Is(r.Err(), ErrForeign) && !errors.Is(r.Err(), ErrNewer) {
				t.Fatalf("byte %d: %v", i, r.Err())
			}
		}
		for n := range b {
			if Examine(bytes.NewReader(b[:n]), int64(n), "name").Err() == nil {
				t.Fatalf("cut at %d", n)
			}
		}
	}
}

// TestStoreTablesThatLie uses indexes that have valid checksums but contradict the records.
func TestStoreTablesThatLie(t *testing.T) {
	for _, rowGroup := range []int{500, 3000} {
		b, _ := fileOf(t, rowGroup, 1, 120, 60, belowA)
		f, _ := openFile(t, b)
		for _, which := range []Section{BlockIndex, TopicList, TopicIndex} {
			ref := f.Footer.Sections[which]
			found := 0
			for i := range ref.Bytes {
				bad := bytes.Clone(b)
				bad[ref.Off+i] ^= 1
				tr := f.Footer
				tr.Sections[which].Sum = message.Sum(bad[ref.Off : ref.Off+ref.Bytes])
				copy(bad[len(bad)-FooterBytes:], tr.Encode())
				if Examine(bytes.NewReader(bad), int64(len(bad)), "name").Err() == nil {
					if which == TopicList {
						continue // another name, which only the table knows
					}
					t.Fatalf("row groups of %d: %s, byte %d", rowGroup, which, i)
				}
				found++
			}
			if found == 0 {
				t.Fatal(which)
			}
		}
	}
}

// FuzzStoreIndex: past their checksums, the indexes of a store are decoded or refused without a panic.
func FuzzStoreIndex(f *testing.F) {
	for _, n := range []int{3, 30, 3000} {
		for _, size := range rowGroups {
			b, _ := fileOf(f, size, 1, n, 100, everyTopic)
			file, x := openFile(f, b)
			blocks, topics := file.Footer.Sections[BlockIndex], file.Footer.Sections[TopicIndex]
			f.Add(b[blocks.Off:blocks.Off+blocks.Bytes], b[topics.Off:topics.Off+topics.Bytes], uint64(n), file.Footer.Topics, len(x.Blocks), file.Footer.Blocks)
		}
	}
	f.Fuzz(func(t *testing.T, blocks, topics []byte, messages uint64, count uint32, n int, bytesOfBlocks int64) {
		if messages == 0 || messages > MaxMessages || n < 0 || n > 1<<16 {
			return
		}
		h := Header{First: 1, Last: messages, FirstTime: 1, LastTime: 2}
		_, _ = decodeBlocks(blocks, h, bytesOfBlocks)
		if l, err := decodeTopicIndex(topics, count, n); err == nil {
			x := Index{Blocks: make([]Block, n), topics: l}
			if got := x.OfTopics(func(uint32) bool { return true }); len(got) > n {
				t.Fatal(got)
			}
		}
	})
}

// FuzzStore: a store of any bytes is reported, never a panic; also past its checksums.
func FuzzStore(f *testing.F) {
	for _, n := range []int{3, 40} {
		for _, size := range rowGroups {
			b, _ := fileOf(f, size, 9, n, 60, everyTopic)
			f.Add(b)
		}
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		Examine(bytes.NewReader(b), int64(len(b)), "x")
		if len(b) < HeaderBytes+FooterBytes {
			return
		}
		b = resumAll(b)
		if r := Examine(bytes.NewReader(b), int64(len(b)), "x"); r.Err() == nil && r.Messages == 0 {
			t.Fatalf("%+v", r)
		}
	})
}

// resumAll makes all checksums of a store right, as far as the lengths allow it.
func resumAll(b []byte) []byte {
	b = bytes.Clone(b)
	copy(b, resum(b[:HeaderBytes]))
	tail := b[len(b)-FooterBytes:]
	copy(tail[52:], le32(message.Sum(tail[:52])))
	tr, err := DecodeFooter(tail, int64(len(b)))
	if err != nil {
		return b
	}
	for i, ref := range tr.Sections {
		tr.Sections[i].Sum = message.Sum(b[ref.Off : ref.Off+ref.Bytes])
	}
	tr.HeaderSum = message.Sum(b[:60])
	copy(tail, tr.Encode())
	return b
}

func le32(v uint32) []byte { return []byte{byte(v), byte(v >> 8), byte(v >> 16), byte(v >> 24)} }
