package layout

import (
	"context"
	"math"
	"slices"
	"strings"
	"testing"

	"chorale/compactor"
	"chorale/internal/must"
	"chorale/segments"
)

// TestRewrittenBytes lets the compactor erase each topic from real files, under each split.
func TestRewrittenBytes(t *testing.T) {
	volumes := []Volume{
		{"a/a/a/x", 90_000}, {"a/a/a/y", 6000}, {"a/a/b", 4000}, {"b/b/b/x", 1000}, {"b/b/b/y", 2000}, {"b/b/b/z", 7000},
	}
	own := adaptiveCuts(volumes, 2)
	outcomes := compare(t, History{Volumes: volumes, Cuts: own}).Outcomes

	for i, cuts := range [][]string{own, nil, ThreeLevelCuts(volumes), adaptiveCuts(volumes, 3)} {
		var sum uint64
		for _, v := range volumes {
			sum += erase(t, write(t, volumes), cuts, v.Topic)
		}

		want := Outcome{Split: outcomes[i].Split, Stores: len(cuts) + 1, Rewritten: sum / uint64(len(volumes))}
		if outcomes[i] != want {
			t.Errorf("got %+v, but the compactor gives %+v", outcomes[i], want)
		}
	}
}

// erase merges a builder's messages into a run, and rewrites that without one topic. It returns the size of the
// messages in the new files.
func erase(t *testing.T, b *Builder, cuts []string, erased string) (rewritten uint64) {
	t.Helper()
	inputs, err := b.finish()
	must.OK(t, err)
	before, err := b.merge(t.Context(), inputs, cuts)
	must.OK(t, err)
	run, err := b.open(segments.Manifest{Files: before})
	must.OK(t, err)

	trimPoint := func(_ uint32, name string) uint64 {
		if name == erased {
			return math.MaxUint64
		}
		return 0
	}
	work := compactor.Work{Pace: func(context.Context, int64) error { return nil }}
	after, err := compactor.Build(t.Context(), run, 2, compactor.Rewrite(before, nil), trimPoint, work)
	must.OK(t, err)

	run, err = b.open(segments.Manifest{Files: after})
	must.OK(t, err)
	for _, f := range after {
		if slices.Contains(before, f) {
			continue
		}
		for v, err := range run.Volumes([]segments.FileMeta{f}) {
			must.OK(t, err)
			rewritten += v.Bytes
		}
	}
	return rewritten
}

// TestReportSaysOnlyWhatWasMeasured has the files that a FILE gives, those of a node, and none, as in a new cluster.
func TestReportSaysOnlyWhatWasMeasured(t *testing.T) {
	wasting := func(bytes uint64) Explain {
		return func(context.Context, string) (Cost, error) { return Cost{Wanted: 1, Wasted: bytes}, nil }
	}

	for _, test := range []struct {
		history History
		want    string // the end of the text about readers
	}{
		{
			History{Explain: wasting(7), ExplainUnsplit: wasting(9)},
			"7 B of other topics on average, and 9 B without a split.",
		},
		{History{Explain: wasting(7), MaxReaders: 2}, "7 B of other topics on average, in a sample of 2 topics."},
		{History{}, ""},
	} {
		test.history.Volumes = []Volume{{"a", 900}, {"b", 60}, {"c", 30}}
		test.history.Cuts = []string{"b"}
		c, err := Compare(t.Context(), test.history)
		must.OK(t, err)
		var text strings.Builder
		must.OK(t, c.WriteTable(&text))

		result, rest, _ := strings.Cut(text.String(), "\n")
		if !strings.HasSuffix(result, "rewrite 30 B on average, instead of 660 B with no split.") {
			t.Errorf("the report begins with %q", result)
		}
		if !strings.Contains(rest, test.want) || strings.Contains(rest, "blocks") != (test.want != "") {
			t.Errorf("want %q about readers, got:\n%s", test.want, rest)
		}
	}
}
