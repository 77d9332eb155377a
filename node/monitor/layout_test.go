package monitor

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"chorale/api"
	"chorale/segments"

	"pgregory.net/rapid"
)

// drawFiles returns the files of up to 100 runs with ten seqs each.
func drawFiles(t *rapid.T) (files []segments.FileState) {
	for run := range uint64(rapid.IntRange(1, 100).Draw(t, "runs")) {
		tier := rapid.Uint8Range(0, 2).Draw(t, "tier")
		for range 1 + tier {
			meta := segments.FileMeta{First: 10*run + 1, Last: 10*run + 10, Tier: tier, Bytes: 100}
			files = append(files, segments.FileState{FileMeta: meta, Here: rapid.Bool().Draw(t, "here"), Stored: true})
		}
	}
	return files
}

func TestLayout(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		files, seq := drawFiles(t), rapid.Uint64Range(0, 1001).Draw(t, "seq")
		l := Layout(files, seq)
		if known := seq > 0 && seq <= files[len(files)-1].Last; known && l.Run.FirstSeq != seq-(seq-1)%10 ||
			!known && l.Run.LastSeq != l.Tiers[0].LastSeq {
			t.Fatalf("seq %d chose %v", seq, l.Run)
		}
		listed := uint64(0)
		for _, tier := range l.Tiers {
			var count, local uint64
			for _, f := range files {
				if uint32(f.Tier) == tier.Tier {
					if count++; f.Here {
						local += 100
					}
				}
			}
			size := tier.Size
			if size.Files != count || size.LocalBytes != local || size.ObjectBytes != 100*count ||
				tier.Runs*uint64(1+tier.Tier) != count {
				t.Fatalf("%v: want %d files and %d local bytes", tier, count, local)
			}
			if listed += count; tier.Tier == l.Run.Tier && uint64(len(l.Runs)) != min(tier.Runs, listedRuns) {
				t.Fatalf("%d of %d runs are listed", len(l.Runs), tier.Runs)
			}
		}
		if listed != uint64(len(files)) || !slices.Contains(l.Runs, l.Run) || len(l.Stores) != int(1+l.Run.Tier) {
			t.Fatalf("got %v", l)
		}
	})
}

// fakeFiles has a cold range of the seqs 1 to 10, and local ranges up to seq 30.
type fakeFiles struct {
	plan       func(filter string) segments.Plan // for each range
	indexBytes uint64                            // that were read so far
}

func (*fakeFiles) FileStates() (out []segments.FileState) {
	for i := range uint64(3) {
		out = append(out, segments.FileState{FileMeta: segments.FileMeta{First: 10*i + 1, Last: 10*i + 10}, Here: i > 0})
	}
	return out
}

func (f *fakeFiles) ExplainFiles(filter string, after, until uint64, take func(segments.Plan) error) (err error) {
	for ; after < until && err == nil; after += 10 {
		p := f.plan(filter)
		f.indexBytes += p.IndexBytes
		err = take(p)
	}
	return err
}

func plan(wanted, decoded, index uint64) segments.Plan {
	bytes := segments.Amount{Estimate: wanted}
	return segments.Plan{Files: 4, Asked: 1, IndexBytes: index, Decoded: decoded, Bytes: bytes}
}

func TestMeasureWaste(t *testing.T) {
	plans := map[string]segments.Plan{
		"a/tiny": plan(1, 51, 1), "a/large": plan(1000, 1100, 1), "a/pure": plan(7, 7, 1), "new": plan(0, 0, 1),
		"b/x": plan(5, 5, readerIndexBytes), "a/**": plan(1008, 1108, 1),
	}
	topics := topicSlice{{Name: "a/tiny"}, {Name: "a/large"}, {}, {Name: "a/pure"}, {Name: "new"}, {Name: "b/x"}}
	files := &fakeFiles{plan: func(f string) segments.Plan { return plans[f] }}
	w, err := MeasureWaste(t.Context(), files, topics, func() {})
	if err != nil {
		t.Fatal(err)
	}
	if w.AfterSeq != 10 || w.LastSeq != 30 {
		t.Errorf("the sample covers (%d, %d], want only the local files", w.AfterSeq, w.LastSeq)
	}
	describe := func(s *api.WasteSample) string {
		return fmt.Sprintf("%d readers, %d omitted, sum %d, median %s, most %s %d, worst %s %.1f", s.Readers, s.Omitted,
			s.Total.WasteBytes, s.Median.Filter, s.MostWaste.Filter, s.MostWaste.WasteBytes,
			s.WorstRatio.Filter, s.WorstRatio.Ratio)
	}
	for got, want := range map[string]string{
		describe(w.Topics):   "3 readers, 1 omitted, sum 300, median a/tiny, most a/large 200, worst a/tiny 51.0",
		describe(w.Subtrees): "1 readers, 0 omitted, sum 200, median a/**, most a/** 200, worst a/** 1.1",
	} {
		if got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestMeasureWasteIsBounded(t *testing.T) {
	for _, index := range []uint64{1, readerIndexBytes / 4, readerIndexBytes + 1} {
		files := &fakeFiles{plan: func(string) segments.Plan { return plan(1, 2, index) }}
		w, err := MeasureWaste(t.Context(), files, manyTopics(10_000, "%d/a/%d"), func() {})
		if err != nil {
			t.Fatal(err)
		}
		if files.indexBytes > 2*(sampleIndexBytes+2*index) || index == 1 && w.Topics.Readers != sampleReaders {
			t.Errorf("indexes of %d bytes: %d readers cost %d bytes", index, w.Topics.Readers, files.indexBytes)
		}
		if worst := w.Subtrees.WorstRatio; worst != nil && !strings.HasSuffix(worst.Filter, "/**") {
			t.Errorf("%s is no subtree", worst.Filter)
		}
	}
}
