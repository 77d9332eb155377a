package format

import (
	"bytes"
	"fmt"
	"io"
	"runtime"
	"slices"
	"testing"

	"chorale/internal/message"

	"pgregory.net/rapid"
)

// drawn is a stream of messages over a small tree, some of whose topics are large.
func drawn(t *rapid.T) (names []string, records []message.Record) {
	sizes := make(map[uint32]int)
	for i := range rapid.IntRange(1, 30).Draw(t, "topics") {
		name := fmt.Sprintf("%c/%d", 'a'+i%3, i/3%4)
		if i%5 > 0 {
			name += fmt.Sprintf("/%d", i)
		}
		if !slices.Contains(names, name) {
			sizes[uint32(len(names))] = rapid.SampledFrom([]int{1, 100, 3000, 30_000, 100_000}).Draw(t, "size")
			names = append(names, name)
		}
	}
	for seq := range uint64(rapid.IntRange(1, 60).Draw(t, "messages")) {
		id := rapid.Uint32Range(0, uint32(len(names)-1)).Draw(t, "topic")
		payload := make([]byte, rapid.IntRange(0, sizes[id]).Draw(t, "bytes"))
		records = append(records, message.NewRecord(message.Draft{Payload: payload}, id, seq+1, 0, 0))
	}
	return names, records
}

// block is the records of a block.
type block []message.Record

func (b block) bytes() (n int) {
	for _, r := range b {
		n += message.Stride(len(r))
	}
	return n
}

func (b block) topics() (ids []uint32) {
	for _, r := range b {
		if !slices.Contains(ids, r.Topic()) {
			ids = append(ids, r.Topic())
		}
	}
	return ids
}

// layOut writes a row group and returns its blocks.
func layOut(t rapid.TB, names []string, records []message.Record) (out []block) {
	var file bytes.Buffer
	w := NewWriter(&file, Header{First: 1, Last: uint64(len(records))})
	g := newRowGroup(w, func(id uint32) string { return names[id] }, func() {})
	for _, r := range records {
		g.add(message.AppendPadded(nil, r), RowGroupBytes)
	}
	g.write(w)
	if _, err := w.Finish(); err != nil {
		t.Fatal(err)
	}
	f, x := openFile(t, file.Bytes())
	for _, e := range x.blocks {
		rest, err := f.Decompress(nil, e, file.Bytes()[e.Off:][:e.Stored])
		if err != nil {
			t.Fatal(err)
		}
		var b block
		for len(rest) > 0 {
			var r message.Record
			if r, rest, err = message.Split(rest); err != nil {
				t.Fatal(err)
			}
			b = append(b, r)
		}
		out = append(out, b)
	}
	return out
}

// TestBlockOfExactlyTheLimit pins where a block ends, on which all nodes must agree.
func TestBlockOfExactlyTheLimit(t *testing.T) {
	var records []message.Record
	for seq := range uint64(1000) {
		r := message.NewRecord(message.Draft{}, 0, seq+1, seq, 1)
		records = append(records, message.NewRecord(message.Draft{Payload: make([]byte, 4096-len(r))}, 0, seq+1, seq, 1))
	}
	if got := layOut(t, []string{"a"}, records)[0].bytes(); got != BlockBytes {
		t.Errorf("the first block has %d bytes, want %d", got, BlockBytes)
	}
}

// TestRowGroup checks that each record is in exactly one block, in stream order. Blocks must respect the size
// limit, and each topic's blocks must be in the order of its messages. Large topics must not share blocks.
func TestRowGroup(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		names, records := drawn(t)
		blocks := layOut(t, names, records)
		volume := make(map[uint32]int)
		for _, r := range records {
			volume[r.Topic()] += message.Stride(len(r))
		}
		seen, newest := make(map[uint64]bool), make(map[uint32]uint64)
		for i, b := range blocks {
			if len(b) > 1 && b.bytes() > BlockBytes {
				t.Fatalf("block %d: %d records of %d bytes", i, len(b), b.bytes())
			}
			seq := uint64(0)
			for _, r := range b {
				if r.Seq() <= seq || seen[r.Seq()] || !bytes.Equal(r, records[r.Seq()-1]) {
					t.Fatalf("block %d: seq %d after %d", i, r.Seq(), seq)
				}
				seq, seen[r.Seq()] = r.Seq(), true
			}
			for _, r := range b {
				if r.Seq() <= newest[r.Topic()] {
					t.Fatalf("block %d: seq %d after %d of the same topic", i, r.Seq(), newest[r.Topic()])
				}
				newest[r.Topic()] = r.Seq()
			}
			ids := b.topics()
			for _, id := range ids {
				if len(ids) > 1 && volume[id] >= SeparateBytes {
					t.Fatalf("block %d: %s has %d bytes and shares a block", i, names[id], volume[id])
				}
			}
		}
		if len(seen) != len(records) {
			t.Fatalf("%d records of %d", len(seen), len(records))
		}
	})
}

// TestSliceEnds checks that slices divide their interval evenly, and that a coarse slice ends where a fine one does.
func TestSliceEnds(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		first := rapid.Uint64Range(1, 1<<53).Draw(t, "first")
		in := interval{first, first + rapid.Uint64Range(0, MaxMessages-1).Draw(t, "length")}
		seq := rapid.Uint64Range(in.first, in.last).Draw(t, "seq")
		n := 1 << rapid.IntRange(0, 9).Draw(t, "halvings")

		end := in.sliceEnd(seq, n)
		if end < seq || end > in.last || end-seq > (in.last-in.first)/uint64(n) {
			t.Fatalf("the slice ends at %d", end)
		}
		if in.sliceEnd(end, n) != end || in.sliceEnd(end, 2*n) != end {
			t.Fatalf("the slice ends at %d, but that seq belongs to a later one", end)
		}
	})
}

// TestMemoryPerTopic limits what writing a file allocates if each message has its own topic.
func TestMemoryPerTopic(t *testing.T) {
	const topics = 50_000
	var names []string
	var records []byte
	for id := range uint32(topics) {
		names = append(names, fmt.Sprintf("dev/g%d/d%d/state", id/1000, id))
		records = message.AppendPadded(records, message.NewRecord(message.Draft{}, id, uint64(id)+1, 0, 0))
	}
	var before, after runtime.MemStats
	for range 2 { // the first round also sets up the compressor
		runtime.ReadMemStats(&before)
		w := NewWriter(io.Discard, Header{First: 1, Last: topics})
		if _, err := w.WriteSorted([][]byte{records}, func(id uint32) string {
			return names[id]
		}, func() {}); err != nil {
			t.Fatal(err)
		}
		runtime.ReadMemStats(&after)
	}
	if n := (after.TotalAlloc - before.TotalAlloc) / topics; n > 220 { // 214 with the race detector
		t.Errorf("%d bytes are allocated per topic, want at most 220", n)
	}
}

// TestSubtreesStayTogether checks that blocks end between accounts, however deep these are in the tree.
func TestSubtreesStayTogether(t *testing.T) {
	for _, prefix := range []string{"", "bank/", "a/b/c/d/e/f/"} {
		var names []string
		var records []message.Record
		for account := range 100 {
			for i, kind := range []string{"alert", "limit", "trade"} {
				for range 1 + 15*i {
					records = append(records, message.NewRecord(message.Draft{}, uint32(len(names)), uint64(len(records)+1), 0, 0))
				}
				names = append(names, fmt.Sprintf("%s%d/%s", prefix, account, kind))
			}
		}
		for _, b := range layOut(t, names, records) {
			var kinds [3]int
			for _, id := range b.topics() {
				kinds[id%3]++
			}
			if kinds[0] != kinds[1] || kinds[1] != kinds[2] || b.bytes() > RowGroupSlices*stretch*SeparateBytes {
				t.Errorf("%q: a block of %d bytes has alerts, limits and trades of %v accounts", prefix, b.bytes(), kinds)
			}
		}
	}
}

// TestSmallestSharedBlocks has quiet topics that reach the least size of a shared block exactly: 4 KiB in 16 records,
// in each of the four slices. All nodes must agree on such a case, or they would build different files.
func TestSmallestSharedBlocks(t *testing.T) {
	const topics, payloadOf256Bytes = 64, 208

	var names []string
	for id := range topics {
		names = append(names, fmt.Sprintf("t/%02d", id))
	}
	var records []message.Record
	for n := range uint64(topics * RowGroupSlices) {
		draft := message.Draft{Payload: make([]byte, payloadOf256Bytes)}
		records = append(records, message.NewRecord(draft, uint32(n%topics), n+1, 0, 0))
	}

	// Only the first set of topics is that small. The next one is stretched to the end.
	for i, b := range layOut(t, names, records)[:RowGroupSlices] {
		if len(b) != 16 || b.bytes() != 4<<10 {
			t.Errorf("block %d has %d records with %d bytes", i, len(b), b.bytes())
		}
	}
}
