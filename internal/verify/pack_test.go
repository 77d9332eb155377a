package verify

import (
	"bytes"
	"compress/flate"
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chorale/internal/must"
	"chorale/internal/retention"
)

// behindTenants returns a position before the starts of some tenants with random names. The first few also have a span.
func behindTenants(tenants, spans int) Position {
	rng := rand.New(rand.NewPCG(1, 2))
	p := Position{Cluster: "c", Seq: 5000, Filters: []string{"tenants/**"}, History: History{End: 1e9}}
	for i := range tenants {
		filter := fmt.Sprintf("tenants/%08x-%04x-4%03x-a%03x-%012x/**",
			rng.Uint32(), rng.IntN(1<<16), rng.IntN(1<<12), rng.IntN(1<<12), rng.Int64N(1<<48))
		start := 6000 + rng.Uint64N(1e8)
		if i < spans {
			start = 1 + rng.Uint64N(4000)
			p.Spans = append(p.Spans, Span{Filter: filter, From: start, After: start, Last: start + 900, Until: 1e9})
		}
		p.History.starts = append(p.History.starts, retention.TrimPoint{Filter: filter, Seq: start})
	}
	p.History.Pinned = p.History.Unread()
	return p
}

// startsAfterResume tells for each subtree before which seq a resume at p takes expired messages for no gap.
func startsAfterResume(p Position) func(filter string) uint64 {
	unread := p.History.Unread()
	return func(filter string) uint64 {
		if unread.Of(filter) <= p.Seq {
			return 0
		}
		return max(p.History.MaxStart(filter), p.Seq+1)
	}
}

// hiddenGap describes a gap that a resume from exact would report, but one from got wouldn't, or returns "".
func hiddenGap(exact, got Position, tenants []retention.TrimPoint) string {
	exactStart, gotStart := startsAfterResume(exact), startsAfterResume(got)
	for _, s := range append(tenants, retention.TrimPoint{Filter: "tenants/new"}) {
		if start := gotStart(s.Filter); start > max(exactStart(s.Filter), exact.Seq+1) {
			return fmt.Sprintf("%s starts at %d", s.Filter, start)
		}
	}
	for _, s := range exact.Spans {
		for _, prev := range []uint64{s.After + 1, s.Last} {
			name := strings.TrimSuffix(s.Filter, "**") + "x"
			reveals := func(own Span) bool { return own.has(name, prev, s.Until) }
			if !slices.ContainsFunc(got.Spans, reveals) || prev < gotStart(name) {
				return fmt.Sprintf("seq %d of %s", prev, name)
			}
		}
	}
	return ""
}

func withChecksum(text string) string { return text + sumKey + checksum([]byte(text)) }

// TestShortPositionIsExact checks the position of a batch, and those that a client derives from it for each message.
func TestShortPositionIsExact(t *testing.T) {
	for _, c := range []struct{ tenants, spans int }{{1, 0}, {30, 0}, {30, 30}, {300, 100}, {retention.MaxRules, 0}} {
		p := behindTenants(c.tenants, c.spans)
		short := p.Short()
		for _, seq := range []uint64{p.Seq, 5e7, 2e8, p.History.End} {
			template, _ := short.Template(seq, p.History.End)
			text := template.At(seq)
			want, got := p.At(seq), must.Get(ParsePosition(text))

			if len(text) > maxPlainBytes+MaxPackedBytes || got.CheckFilters(p.Filters) != nil {
				t.Errorf("%v at %d: the position has %d bytes, or has lost its filters", c, seq, len(text))
			}
			if lost := hiddenGap(want, got, p.History.starts); lost != "" {
				t.Errorf("%v at %d: it hides a gap: %s", c, seq, lost)
			}
			if len(got.Spans) != c.spans || slices.ContainsFunc(got.Spans, func(s Span) bool { return s.Merged }) {
				t.Errorf("%v at %d: got %d spans, or merged ones", c, seq, len(got.Spans))
			}
			startOf := startsAfterResume(got)
			for _, s := range p.History.starts {
				if start := startOf(s.Filter); s.Seq > seq && start != s.Seq {
					t.Fatalf("%v at %d: %s starts at %d, want %d", c, seq, s.Filter, start, s.Seq)
				}
			}
		}

		if end := short.At(p.History.End).String(); c.spans == 0 && len(end) > 100 {
			t.Errorf("%v: the position after the history still has %d bytes", c, len(end))
		}
	}
}

// TestShortPositionHidesNoGap gives the subtrees too little room. It also resumes like a version that doesn't know the
// field "packed".
func TestShortPositionHidesNoGap(t *testing.T) {
	packed := regexp.MustCompile(`&packed=[^&]*|&sum=.*`)
	for _, p := range []Position{behindTenants(300, 0), behindTenants(300, 100), behindTenants(2500, 100)} {
		for _, room := range []int{-1, 500, 5000, MaxPackedBytes} {
			text := p.ShortWithin(room).String()
			summary := withChecksum(packed.ReplaceAllString(text, ""))
			if len(summary) > maxPlainBytes || len(text) > maxPlainBytes+max(room, 0) {
				t.Errorf("with room for %d bytes, it has %d, and %d without that field", room, len(text), len(summary))
			}

			for _, text := range []string{text, summary} {
				if lost := hiddenGap(p.At(p.Seq), must.Get(ParsePosition(text)), p.History.starts); lost != "" {
					t.Errorf("with room for %d bytes, %.200s hides a gap: %s", room, text, lost)
				}
			}
		}
	}
}

func TestShortPositionLeavesOutOtherSubtrees(t *testing.T) {
	p := behindTenants(300, 0)
	own := p.History.starts[7]
	p.Filters = []string{own.Filter}

	text := p.Short().String()
	if got := startsAfterResume(must.Get(ParsePosition(text)))(own.Filter); got != own.Seq || len(text) > 300 {
		t.Errorf("%.400s starts at %d, want %d in a short text", text, got, own.Seq)
	}
}

func TestForgedPackedSubtrees(t *testing.T) {
	deflate := func(text string) string {
		var b bytes.Buffer
		w := must.Get(flate.NewWriter(&b, flate.BestSpeed))
		must.Get(w.Write([]byte(text)))
		must.OK(t, w.Close())
		return base64.RawURLEncoding.EncodeToString(b.Bytes())
	}

	for packed, want := range map[string]string{
		deflate("pinned=5+a"):     "<nil>",
		deflate("pinned=5+a")[:8]: "malformed",
		"*":                       "malformed",
		deflate("start=5+a//b"):   "a//b",
		deflate("start=x+a"):      "invalid syntax",
		deflate("pinned=5+" + strings.Repeat("a", maxUnpackedBytes)):             "too many",
		deflate(strings.Repeat("pinned=5+a&", maxUnpackedFields) + "pinned=5+a"): "too many",
	} {
		_, err := ParsePosition(withChecksum(PositionPrefix + "cluster=x&filters=x&packed=" + packed + "&seq=1"))
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%.20s: got %.200v, want %s", packed, err, want)
		}
	}
}
