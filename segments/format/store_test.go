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

	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"

	"github.com/cockroachdb/datadriven"
	"pgregory.net/rapid"
)

// fileOf generates messages from seq first on, and writes those whose topic take accepts. groupBytes is the size of a
// row group. It returns the file and its records.
func fileOf(
	t testing.TB, groupBytes int, first uint64, messages, payload int, take func(name string) bool,
) ([]byte, []message.Record) {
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
		last[id], h.LastTime = seq, now
		if take(table.Name(id)) {
			in = append(in, r)
		}
		now += int64(rng.IntN(3)) * 500
	}
	var out bytes.Buffer
	w := NewWriter(&out, h)
	g := newRowGroup(w, table.Name, func() {})
	for _, r := range in {
		for padded := message.AppendPadded(nil, r); len(g.add(padded, groupBytes)) > 0; g = newRowGroup(w, table.Name,
			func() {}) {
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

// indexes holds all indexes of a file.
type indexes struct {
	*Directory
	blocks []Block
	topics []Topic
}

func openFile(t must.T, b []byte) (f *File, x indexes) {
	r := bytes.NewReader(b)
	f, err := Open(r, int64(len(b)), "x")
	must.OK(t, err)
	x.Directory, err = f.Directory(r)
	must.OK(t, err)
	x.blocks, err = f.Blocks(nil, r, x.Directory, 0, len(x.BlockPages))
	must.OK(t, err)
	x.topics, err = f.Topics(nil, r, x.Directory, 0, len(x.TopicPages))
	must.OK(t, err)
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
		for i, e := range x.blocks {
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
	for i, e := range x.blocks {
		records, err := f.Decompress(nil, e, b[e.Off:e.Off+int64(e.Stored)])
		if err != nil {
			t.Fatal(err)
		}
		if e.Count > 1 && len(records) > BlockBytes {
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
	for _, e := range x.topics {
		if list := slices.Collect(e.Blocks()); !slices.Equal(list, holds[e.ID]) {
			t.Fatalf("topic %d is in blocks %v, listed are %v", e.ID, holds[e.ID], list)
		}
	}
	if len(x.topics) != len(holds) {
		t.Fatalf("%d of %d topics are listed", len(x.topics), len(holds))
	}
	if r := Examine(bytes.NewReader(b), int64(len(b)), "x"); r.Err() != nil {
		t.Fatal(r.Findings)
	}
}

// TestBlockList checks that the blocks of a topic survive a round trip, wherever the projection begins.
func TestBlockList(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		want := rapid.SliceOfNDistinct(rapid.Uint32Range(0, 300), 1, -1, rapid.ID).Draw(t, "blocks")
		slices.Sort(want)
		var l blockList
		for _, b := range want {
			if !l.add(b) || l.add(b) {
				t.Fatalf("block %d is new exactly once", b)
			}
		}

		runs, last := l.appendRuns(nil), int(want[len(want)-1])
		projection := rapid.IntRange(0, last+1).Draw(t, "first block of the projection")
		if new(Topic).setRuns(runs, &Directory{Blocks: last}) {
			t.Fatalf("block %d was accepted in a file that ends before it", last)
		}
		var x Topic
		if !x.setRuns(runs, &Directory{Blocks: last + 1, RowGroupBlocks: projection}) {
			t.Fatal("the runs were refused")
		}

		n, _ := slices.BinarySearch(want, uint32(projection))
		inRowGroups, gathered := want[:n], want[n:]
		if len(gathered) == 0 {
			gathered = inRowGroups
		}
		if got := slices.Collect(x.AllBlocks()); !slices.Equal(got, want) {
			t.Fatalf("AllBlocks returns %v, want %v", got, want)
		}
		if got := slices.Collect(x.Blocks()); !slices.Equal(got, inRowGroups) {
			t.Fatalf("Blocks returns %v, want %v", got, inRowGroups)
		}
		if got := slices.Collect(x.GatheredBlocks()); !slices.Equal(got, gathered) {
			t.Fatalf("GatheredBlocks returns %v, want %v", got, gathered)
		}
	})
}

// TestSearch checks that a search finds every page with a matching topic, and at most two more for
// each filter without '*'.
func TestSearch(t *testing.T) {
	var names []string
	var records []byte
	for id := range uint32(20_000) {
		names = append(names, fmt.Sprintf("a%d/b%d/c%d", id%7, id%11, id))
		records = message.AppendPadded(records, message.NewRecord(message.Draft{}, id, uint64(id)+1, 0, 0))
	}
	var file bytes.Buffer
	h := Header{First: 1, Last: uint64(len(names))}
	if _, err := NewWriter(&file, h).WriteSorted([][]byte{records}, func(id uint32) string {
		return names[id]
	}, func() {}); err != nil {
		t.Fatal(err)
	}
	_, x := openFile(t, file.Bytes())
	filter := rapid.Custom(func(t *rapid.T) string {
		name := rapid.SampledFrom(x.topics).Draw(t, "topic").Name
		page := rapid.SampledFrom(x.TopicPages).Draw(t, "page").FirstTopic
		return rapid.SampledFrom([]string{
			name, page, x.LastTopic, name + "x", topic.Head(name, 2) + "/**", topic.Head(name, 1) + "/**", "z", "a", "*/b3/**",
		}).Draw(t, "filter")
	})
	rapid.Check(t, func(t *rapid.T) {
		list := rapid.SliceOfN(filter, 1, 4).Draw(t, "filters")
		f, err := topic.ParseFilters(list...)
		if err != nil {
			t.Fatal(err)
		}
		got, needed := x.Search(f), map[int]bool{}
		for _, e := range x.topics {
			if f.Match(e.Name) {
				needed[x.PageOf(e.Name)] = true
			}
		}
		for page := range needed {
			if !slices.Contains(got, page) {
				t.Fatalf("page %d is missing from %v", page, got)
			}
		}
		if len(got) > len(needed)+2*len(list) && !slices.Contains(list, "*/b3/**") {
			t.Fatalf("%d pages were found, and %d are needed", len(got), len(needed))
		}
	})
}

// TestCompressionForgets: what was compressed before makes no difference, else replicas would
// differ.
func TestCompressionForgets(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for i := range 200 {
		b := make([]byte, 1+rng.IntN(BlockBytes))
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
		f, x := openFile(t, b)
		for _, which := range []Section{BlockIndex, TopicIndex, PageDirectory} {
			ref, found := f.Footer.Sections[which], 0
			for i := range ref.Bytes {
				bad := bytes.Clone(b)
				bad[ref.Off+i] ^= 1
				if which != PageDirectory {
					resumPages(bad, f, x.Directory)
				}
				if Examine(bytes.NewReader(resumAll(bad)), int64(len(bad)), "name").Err() != nil {
					found++
				} else if which != TopicIndex { // it can have another name, which only the index knows
					t.Fatalf("row groups of %d: %s, byte %d", rowGroup, which, i)
				}
			}
			if found == 0 {
				t.Fatal(which)
			}
		}
	}
}

// resumPages makes the checksums in the directory of a file right.
func resumPages(b []byte, f *File, d *Directory) {
	resum := func(p *Page) {
		p.Table.Sum = message.Sum(b[p.Table.Off:][:p.Table.Bytes])
		p.Body.Sum = message.Sum(b[p.Body.Off:][:p.Body.Bytes])
	}
	for i := range d.BlockPages {
		resum(&d.BlockPages[i].Page)
	}
	for i := range d.TimePages {
		resum(&d.TimePages[i].Page)
	}
	for i := range d.TopicPages {
		resum(&d.TopicPages[i].Page)
	}
	copy(b[f.Footer.Sections[PageDirectory].Off:], d.encode(f.Header))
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

// TestWrongProjection writes files whose checksums and indexes are all right, but whose two orders may differ.
func TestWrongProjection(t *testing.T) {
	record := func(payload string) []byte {
		return message.AppendPadded(nil, message.NewRecord(message.Draft{Payload: []byte(payload)}, 0, 1, 0, 0))
	}

	for payload, intact := range map[string]bool{"one": true, "two": false} {
		var out bytes.Buffer
		w := NewWriter(&out, Header{First: 1, Last: 1})
		w.Add(record("one"))
		w.Count(TopicVolume{Name: "a", Messages: 1, Bytes: uint64(len(record("one"))), First: 1, Last: 1})
		w.BeginProjection()
		w.Add(record(payload))
		must.Get(w.Finish())

		if err := examine(out.Bytes()).Err(); (err == nil) != intact {
			t.Errorf("a projection with %q: got %v", payload, err)
		}
	}
}

func TestTopicsAreSortedInTreeOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		names := rapid.SliceOf(rapid.StringMatching(`(a/b)?[-/aé]{1,10}`)).Draw(t, "names")
		var table topicTable
		numbers := make([]int32, len(names))
		for i, name := range names {
			numbers[i] = table.number(uint32(i))
			table.at(numbers[i]).volume.Name = name
		}

		table.sort(numbers, func() {})
		if !slices.IsSortedFunc(numbers, func(a, b int32) int { return topic.Compare(names[a], names[b]) }) {
			t.Fatalf("got the order %v", numbers)
		}
	})
}
