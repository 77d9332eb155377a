package verify

import (
	"math/rand/v2"
	"testing"

	"chorale/internal/must"
	"chorale/internal/retention"
)

// TestTemplateMeansTheSameAsAt tries positions whose fields change at random seqs.
func TestTemplateMeansTheSameAsAt(t *testing.T) {
	const last = 30
	random := rand.New(rand.NewPCG(1, 2))
	anySeq := func() uint64 { return random.Uint64N(last + 5) }

	for range 1000 {
		p := Position{Cluster: "c", FiltersSum: "f", WhereSum: "w", Latest: anySeq(), LastDeletion: anySeq()}
		p.History.End = anySeq()
		for _, filter := range []string{"a/**", "b&seq=1&sum=2"}[:random.IntN(3)] {
			p.Spans = append(p.Spans, Span{Filter: filter, After: anySeq(), Last: anySeq(), Until: anySeq()})
			p.History.starts = append(p.History.starts, retention.TrimPoint{Filter: filter, Seq: anySeq()})
		}

		for seq := uint64(1); seq <= last; {
			template, through := p.Template(seq, last)
			if through < seq {
				t.Fatalf("the template for seq %d of %+v ends at %d", seq, p, through)
			}

			for ; seq <= through; seq++ {
				got, err := ParsePosition(template.At(seq))
				must.OK(t, err)
				must.Equal(t, got.String(), p.At(seq).String())
			}
		}
	}
}

// Otherwise each batch of a read that passes removed messages would fall apart.
func TestSpansDontEndATemplate(t *testing.T) {
	p := Position{Cluster: "c", FiltersSum: "f", Spans: []Span{{Filter: "a/**", After: 150, Last: 180, Until: 900}}}
	_, through := p.Template(100, 200)
	must.Equal(t, through, 200)
}
