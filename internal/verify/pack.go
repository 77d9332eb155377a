package verify

import (
	"bytes"
	"cmp"
	"compress/flate"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"
	"sync"

	"chorale/internal/retention"
)

// This file has the short form of a position, which nodes send with each message, and groups store.
//
// The problem: a position names each subtree with a retention policy that the subscriber is behind. With 300 tenants,
// that is 20 KiB of text, which a URL escapes once more. Leaving a subtree out causes a false gap: what had expired
// there before the subscription began would count as missed.
//
// The rule: if the subtrees don't fit into maxPlainBytes, they are compressed into the field "packed". The ordinary
// fields then have a summary, which can cause a false gap but never hides a real one. So a version that doesn't know
// that field can still resume safely.

const (
	// maxPlainBytes limits a short position without its field "packed".
	maxPlainBytes = 1024
	// MaxPackedBytes limits that field. It has room for retention.MaxRules subtrees with a UUID in their names, and leaves
	// 20 KiB of a request's 64 KiB for the rest.
	MaxPackedBytes = 44 << 10

	// Anybody can forge a position, so these limit what it unpacks to.
	maxUnpackedBytes, maxUnpackedFields = 512 << 10, 4096
)

// Short returns the short form of a position. It has only a checksum of the filters. Use the result only for At,
// Template and String, because its fields may have only the summary. ParsePosition restores the details.
func (p Position) Short() Position { return p.ShortWithin(MaxPackedBytes) }

// ShortWithin is like Short, with another limit for the packed subtrees. If they exceed it, it first merges the spans,
// and then leaves out starts. That can lead to a gap where nothing is missing, but never hides one.
func (p Position) ShortWithin(packedBytes int) Position {
	filters := p.Filters
	if p.Filters != nil {
		p.Filters, p.FiltersSum = nil, filtersSum(p.Filters)
	}
	if p.packed != "" || p.fitsPlain() {
		return p
	}

	// These steps cause no false gap. A subscriber that lags gets new spans each time it resumes, so joining them helps.
	p.Spans = join(p.Spans)
	p.History = p.History.without(func(t retention.TrimPoint) bool {
		return t.Seq <= p.Seq || (filters != nil && !overlap(t.Filter, filters...))
	})
	if !p.fitsPlain() {
		p.Spans = widen(p.Spans, func(s Span) bool { return s.Version > 0 })
	}
	if p.fitsPlain() {
		return p
	}

	summary := p
	summary.Spans = widen(p.Spans, func(s Span) bool { return s.Version == 0 })
	summary.History = p.History.shorten(0)

	summary.packed = pack(p.Spans, p.History, packedBytes)
	for keep := p.History.subtrees(); summary.packed == "" && keep > 0; keep = keep * 3 / 4 {
		summary.packed = pack(summary.Spans, p.History.shorten(keep), packedBytes)
	}
	return summary
}

// PackedBytes returns the size of the packed subtrees in the result of Short, or 0.
func (p Position) PackedBytes() int { return len(p.packed) }

// fitsPlain reports whether the text of a position has at most maxPlainBytes.
func (p Position) fitsPlain() bool {
	const smallestField = len("&unread=a")
	if hopeless := len(p.Spans)+p.History.subtrees() > maxPlainBytes/smallestField; hopeless {
		return false
	}
	return len(p.String()) <= maxPlainBytes
}

// compressors holds writers of package flate, each of which takes about 1 MiB.
var compressors = sync.Pool{New: func() any {
	w, _ := flate.NewWriter(nil, flate.DefaultCompression) // only an invalid level is an error
	return w
}}

// pack returns the value of the field "packed": fields as in a position, compressed with DEFLATE, in URL-safe base64.
// It returns "" if they exceed a limit. Each start has its seq, so the value is also right for a later position.
func pack(spans []Span, h History, limit int) string {
	type field struct{ key, numbers, filter string }
	var fields []field
	for _, s := range spans {
		fields = append(fields, field{"deleted", s.numbers(), s.Filter})
	}
	for _, s := range h.Pinned.List() {
		fields = append(fields, field{"pinned", fmt.Sprint(s.Seq), s.Filter})
	}
	for _, s := range h.starts {
		fields = append(fields, field{"start", fmt.Sprint(s.Seq), s.Filter})
	}

	// A filter costs almost nothing if it has just occurred.
	slices.SortStableFunc(fields, func(a, b field) int { return cmp.Compare(a.filter, b.filter) })
	var text []byte
	for _, f := range fields {
		text = fmt.Appendf(text, "&%s=%s+%s", f.key, f.numbers, url.QueryEscape(f.filter))
	}
	if len(fields) > maxUnpackedFields || len(text) > maxUnpackedBytes {
		return ""
	}

	var compressed bytes.Buffer
	w := compressors.Get().(*flate.Writer)
	defer compressors.Put(w)
	w.Reset(&compressed)
	_, _ = w.Write(bytes.TrimPrefix(text, []byte("&"))) // a buffer takes everything
	_ = w.Close()

	if base64.RawURLEncoding.EncodedLen(compressed.Len()) > limit {
		return ""
	}
	return base64.RawURLEncoding.EncodeToString(compressed.Bytes())
}

// unpack replaces the summary in the fields of a position with the packed subtrees, if there are any.
func unpack(fields url.Values) error {
	if !fields.Has("packed") {
		return nil
	}

	compressed := base64.NewDecoder(base64.RawURLEncoding, strings.NewReader(fields.Get("packed")))
	text, err := io.ReadAll(io.LimitReader(flate.NewReader(compressed), maxUnpackedBytes+1))
	if err != nil {
		return fmt.Errorf("the packed subtrees are malformed: %w", err)
	}
	if len(text) > maxUnpackedBytes || bytes.Count(text, []byte("&")) >= maxUnpackedFields {
		return errors.New("it has too many packed subtrees")
	}

	subtrees, err := parseFields(string(text))
	for _, key := range subtreeKeys {
		fields[key] = subtrees[key]
	}
	return err
}

// join merges each span into the one that it continues. The result covers the same messages. But the earlier ones stay
// open for longer, so a subscriber that resumes can hear of a real gap again.
//
// A span covers the seqs (After, Last] of a filter, and stays open until the subscriber passes Until.
// A span with a Version comes from a policy that keeps only the last messages.
func join(spans []Span) (out []Span) {
	newest := map[string]int{} // by filter: an index into out
	for _, next := range spans {
		if next.Version > 0 { // addSpan has joined these
			out = append(out, next)
			continue
		}
		if i, ok := newest[next.Filter]; ok && out[i].Last == next.After {
			out[i].From = min(out[i].From, next.From)
			out[i].Last = next.Last
			out[i].Until = max(out[i].Until, next.Until)
			continue
		}
		newest[next.Filter] = len(out)
		out = append(out, next)
	}
	return out
}

// widen replaces the chosen spans with one span that covers them all.
func widen(spans []Span, chosen func(Span) bool) []Span {
	first := slices.IndexFunc(spans, chosen)
	if first < 0 {
		return spans
	}

	all, out := spans[first], []Span(nil)
	for _, s := range spans {
		if !chosen(s) {
			out = append(out, s)
			continue
		}
		all = Span{
			Filter: retention.WholeStream, From: min(all.From, s.From), After: min(all.After, s.After),
			Last: max(all.Last, s.Last), Until: max(all.Until, s.Until), Version: max(all.Version, s.Version),
			Merged: s.Version == 0,
		}
	}
	return append(out, all)
}
