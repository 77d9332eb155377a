package segments

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/segments/format"
	"chorale/segments/scan"

	"github.com/cockroachdb/datadriven"
)

// layoutShapes has streams whose topics lie close to the thresholds of a merge. Each function gets the number of a
// message, and returns its topic. A segment has 512 records of 512 bytes, and a merge gathers two segments.
var layoutShapes = map[string]func(n int) string{
	"64-KiB-per-segment": func(n int) string { return fmt.Sprint("prices/", n%4) },
	"51-KiB-per-segment": func(n int) string { return fmt.Sprint("prices/", n%5) },
	"32-KiB-per-segment": func(n int) string { return fmt.Sprint("prices/", n%8) },
	"28-KiB-per-segment": func(n int) string { return fmt.Sprint("prices/", n%9) },
	"8-KiB-per-segment":  func(n int) string { return fmt.Sprint("prices/", n%32) },
	"accounts":           interleaved,
	"two-bursts":         func(n int) string { return fmt.Sprint("builds/", n/16%128) },
	"three-bursts":       func(n int) string { return fmt.Sprint("builds/", n/16%86) },
	"flat-orders":        func(n int) string { return fmt.Sprint("orders/", n/4) },
	"orders-of-customers": func(n int) string {
		return fmt.Sprintf("customers/%d/orders/%d", n/4%50, n/4)
	},
	"busy-beside-quiet": func(n int) string {
		if n%2 == 0 {
			return "symbols/0/trades"
		}
		return fmt.Sprintf("symbols/%d/status", n/2%20)
	},
}

// TestLayout pins what a merge writes. All nodes must build the same content, so a change of testdata/layout needs a
// feature level; see raftfsm/DESIGN.md.
//
//	merge shape=NAME    merges eight segments of layoutShapes[NAME] into one store
func TestLayout(t *testing.T) {
	datadriven.RunTest(t, "testdata/layout", func(t *testing.T, d *datadriven.TestData) string {
		var shape string
		d.ScanArgs(t, "shape", &shape)

		s := segmentsOf(t, disk.NewMem(1).Mount(), 8, 512, layoutShapes[shape])
		s.gatherBytes = 2 * 512 * 512
		s.compact(t, 0, 8, nil)
		s.expect(t, 0, 1<<20, "**")
		return s.describeStore(t)
	})
}

// segmentsOf returns a stream of segments, each with so many records of 512 bytes.
func segmentsOf(t *testing.T, fsys disk.FS, segments, records int, name func(n int) string) *stream {
	s := newStream(t, fsys)
	for range segments {
		s.entry(records, func() (string, int) { return name(len(s.all)), layoutPayload })
		must.OK(t, s.log.Cut())
	}
	s.build(t)
	return s
}

// layoutPayload is the size of the payload in a record of 512 bytes.
const layoutPayload = 464

// describeStore says where the first file of the manifest has its topics.
func (s *stream) describeStore(t *testing.T) string {
	f := s.log.view.Load().files[0]
	r := bytes.NewReader(s.contents(t, f.Meta))
	dir := must.Get(f.Directory(r))
	topics := must.Get(f.Topics(nil, r, dir, 0, len(dir.TopicPages)))

	var out strings.Builder
	projected := slices.DeleteFunc(slices.Clone(topics), func(t format.Topic) bool { return !t.Projected() })
	fmt.Fprintf(&out, "content %08x, %d quiet bytes\n", f.Meta.Content, f.Meta.QuietBytes)
	fmt.Fprintf(&out, "%d blocks in row groups, %d in the projection\n", dir.RowGroupBlocks, dir.Blocks-dir.RowGroupBlocks)
	fmt.Fprintf(&out, "%d of %d topics are projected\n", len(projected), len(topics))
	for _, x := range topics[:2] {
		fmt.Fprintln(&out, x.Name, "is in the blocks", slices.Collect(x.Blocks()), "and is projected:", x.Projected())
	}
	return out.String()
}

// TestGatheredBlocksNeedNoLargeWindow reads 64 medium topics, whose blocks are gathered from eight segments. The
// reader of everything must hold only one slice at a time. The reader of one topic needs a single read.
func TestGatheredBlocksNeedNoLargeWindow(t *testing.T) {
	const sliceBytes = 4096 * 512 / format.RowGroupSlices
	s := segmentsOf(t, disk.NewMem(1).Mount(), 8, 4096, func(n int) string { return fmt.Sprint("prices/", n%64) })
	s.gatherBytes = 8 * 4096 * 512
	s.compact(t, 0, 8, nil)
	s.log.scanner.Window = 16 << 10

	r := s.slowReader(t, "**")
	for r.at < s.log.End() {
		r.step(t)
		if used := s.log.Stats().WindowBytes; used > 2*sliceBytes {
			t.Fatalf("the window has %d bytes", used)
		}
	}
	r.finish(t, "**", 0)

	const indexReads = 2
	must.Equal(t, s.diskReads(t, "prices/7"), indexReads+1)
}

// TestMediumTopicsInSharedBlocks merges topics that are medium on average, but quiet in the first segment. There they
// share a block with each other and with quiet topics. The merge must take that block apart, whatever else is in it,
// or the index of the store wouldn't find each topic.
func TestMediumTopicsInSharedBlocks(t *testing.T) {
	const records, mediumRecords = 512, 64

	// Each letter is a topic in the shared block: m for a medium one, and q for a quiet one.
	for _, block := range []string{"m", "mq", "qm", "mm", "mqq", "qmq", "qqm", "mqm", "mmm"} {
		t.Run(block, func(t *testing.T) {
			names := slices.Repeat([]string{"b/busy"}, 2*records)
			for i, kind := range block {
				names[i] = fmt.Sprint("a/", i)
				if kind == 'm' {
					copy(names[records+i*mediumRecords:], slices.Repeat(names[i:i+1], mediumRecords))
				}
			}

			s := segmentsOf(t, disk.NewMem(1).Mount(), 2, records, func(n int) string { return names[n] })
			s.gatherBytes = 2 * records * 512
			s.compact(t, 0, 2, nil)

			s.expect(t, 0, 1<<20, "**")
			for _, name := range names[:len(block)] {
				s.expect(t, 0, 1<<20, name)
			}
			s.examineFiles(t)
		})
	}
}

// examineFiles checks that the indexes of each file agree with its blocks.
func (s *stream) examineFiles(t *testing.T) {
	for _, f := range s.log.view.Load().files {
		must.OK(t, s.log.readFile(f, func(r io.ReaderAt) error { return format.Examine(r, f.Size, f.Path).Err() }))
	}
}

// TestOnlySegmentsAreGathered merges runs in which each topic has 8 KiB, but only 1 KiB per row group. Gathering those
// would cut the shared blocks into tiny ones.
func TestOnlySegmentsAreGathered(t *testing.T) {
	s := segmentsOf(t, disk.NewMem(1).Mount(), 16, 512, func(n int) string { return fmt.Sprint("bank/", n%256) })
	s.gatherBytes = 16*512*512 - 1

	before := s.rowGroupBlocks(t)
	s.compact(t, 0, 8, nil)
	s.compact(t, 1, 9, nil)
	s.compact(t, 0, 2, nil)
	must.Equal(t, s.rowGroupBlocks(t), before)
}

// TestTinySegmentsAreJoined merges 64 tiny segments in two steps. The result must have the blocks of one large segment.
func TestTinySegmentsAreJoined(t *testing.T) {
	name := func(n int) string { return fmt.Sprint("bank/", n%100) }
	large := segmentsOf(t, disk.NewMem(1).Mount(), 1, 64*50, name)

	s := segmentsOf(t, disk.NewMem(1).Mount(), 64, 50, name)
	for run := range 8 {
		s.compact(t, run, run+8, nil)
	}
	s.compact(t, 0, 8, nil)

	must.Equal(t, s.rowGroupBlocks(t), large.rowGroupBlocks(t))
	s.expect(t, 0, 1<<20, "**")
}

// TestLargestJoinedRuns merges two runs that together have exactly the size up to which ranges are joined, and two that
// have a byte more. All nodes must agree on such a case, or they would build different files.
func TestLargestJoinedRuns(t *testing.T) {
	const segments, records = 4, 50
	for excess, wantJoined := range []bool{true, false} {
		s := segmentsOf(t, disk.NewMem(1).Mount(), segments, records, func(n int) string { return fmt.Sprint("a/", n%10) })
		s.gatherBytes = joinShare * int64(segments*records*512-excess)
		s.compact(t, 0, 2, nil)
		s.compact(t, 1, 3, nil)

		before := s.rowGroupBlocks(t)
		s.compact(t, 0, 2, nil)
		if after := s.rowGroupBlocks(t); (after != before) != wantJoined {
			t.Errorf("with %d bytes too many, %d blocks have become %d", excess, before, after)
		}
	}
}

func (s *stream) rowGroupBlocks(t *testing.T) (n int) {
	for _, f := range s.log.view.Load().files {
		n += must.Get(f.Directory(bytes.NewReader(s.contents(t, f.Meta)))).RowGroupBlocks
	}
	return n
}

// diskReads returns what a reader with cold caches would need.
func (s *stream) diskReads(t *testing.T, list ...string) (n uint64) {
	s.log.ClearCache()
	sel := topic.NewSelection(s.table, filters(t, list...))
	must.OK(t, s.log.Explain(sel, TrimPoints{}, 0, s.log.End(), func(p Plan) error { n += p.Reads; return nil }))
	return n
}

// TestPartCostsNoMoreThanAll reads every n-th account from the row groups. That must not take more reads than all.
func TestPartCostsNoMoreThanAll(t *testing.T) {
	s := segmentsOf(t, disk.NewMem(1).Mount(), 4, 2000, func(n int) string { return fmt.Sprint("bank/", n%500) })
	s.gatherBytes = 1
	s.compact(t, 0, 4, nil)
	s.log.scanner.Order = scan.RowGroups

	every := func(n int) (list []string) {
		for account := 0; account < 500; account += n {
			list = append(list, fmt.Sprint("bank/", account))
		}
		return list
	}

	all := s.diskReads(t, every(1)...)
	for _, n := range []int{2, 10, 20, 50} {
		if reads := s.diskReads(t, every(n)...); reads > all {
			t.Errorf("one account in %d takes %d reads, and all take %d", n, reads, all)
		}
	}
}

// TestMergeStopsWithoutSpace refuses the writes of a merge after some bytes. It must fail, and leave no file behind.
func TestMergeStopsWithoutSpace(t *testing.T) {
	s := segmentsOf(t, disk.NewMem(1).Mount(), 4, 512, interleaved)
	before := must.Get(s.log.o.FS.List(s.log.o.Dir))

	errFull, free := errors.New("no space"), int64(2000)
	_, err := s.log.Merge(MergeOptions{
		Inputs: s.log.Manifest().Files, TrimPoint: func(uint32, string) uint64 { return 0 }, Pace: anyPace,
		Allocate: func(bytes int64) error {
			if free -= bytes; free < 0 {
				return errFull
			}
			return nil
		},
	})

	if after := must.Get(s.log.o.FS.List(s.log.o.Dir)); !errors.Is(err, errFull) || len(after) != len(before) {
		t.Errorf("got %v, and %d files instead of %d", err, len(after), len(before))
	}
}
