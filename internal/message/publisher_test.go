package message

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// disownedModel is appendDisowned for decoded headers.
func disownedModel(headers []Header) (out []Header) {
	claimed := slices.ContainsFunc(headers, func(h Header) bool { return h.Key == "claimed-publisher" })
	for _, h := range headers {
		if strings.ToLower(h.Key) != "chorale-publisher" {
			out = append(out, h)
		} else if !claimed {
			out, claimed = append(out, Header{"claimed-publisher", h.Value}), true
		}
	}
	return out
}

// TestWithPublisher compares the result with a batch that was built with the right headers.
func TestWithPublisher(t *testing.T) {
	keys := []string{PublisherHeader, "Chorale-PUBLISHER", ClaimedPublisherHeader, PublisherHeader + "s", "a"}
	header := rapid.Custom(func(t *rapid.T) Header {
		return Header{rapid.SampledFrom(keys).Draw(t, "key"), make([]byte, rapid.IntRange(0, 140).Draw(t, "value"))}
	})
	rapid.Check(t, func(t *rapid.T) {
		publisher := rapid.SampledFrom([]string{"", "root", strings.Repeat("x", 400)}).Draw(t, "publisher")
		var sent, stored []Entry
		claims := false
		for range rapid.IntRange(1, 4).Draw(t, "messages") {
			e := Entry{Topic: rapid.SampledFrom([]string{"a", "b/c"}).Draw(t, "topic"), Expected: new(uint64(3))}
			e.Draft = Draft{rapid.SliceOfN(header, 0, 4).Draw(t, "headers"), []byte(PublisherHeader)}
			if rapid.Bool().Draw(t, "condition") {
				e.Unchanged = &Unchanged{Filters: []string{"a/**"}, Since: 5}
			}
			sent = append(sent, e)
			claims = claims || slices.ContainsFunc(e.Draft.Headers, func(h Header) bool {
				return h.Key == keys[0] || h.Key == keys[1]
			})
			e.Draft.Headers = disownedModel(e.Draft.Headers)
			if publisher != "" {
				e.Draft.Headers = append(e.Draft.Headers, Header{PublisherHeader, []byte(publisher)})
			}
			stored = append(stored, e)
		}
		encode := func(entries []Entry) []byte {
			var b Builder
			b.Add(0, append(entries, Write{Key: "k", Value: []byte("v")}.Entry())...)
			return b.Encode(nil, ProducerID{})
		}
		if b, err := ParseBatch(encode(sent)); err != nil || b.ClaimsPublisher() != claims {
			t.Fatalf("ClaimsPublisher must be %v: %v", claims, err)
		}
		got, err := WithPublisher(encode(sent), publisher)
		if want := encode(stored); err != nil || !bytes.Equal(got, want) {
			t.Fatalf("got %q, %v, want %q", got, err, want)
		}
		if value, _ := NewRecord(stored[0].Draft, 0, 1, 0, 0).Publisher(); string(value) != publisher {
			t.Fatalf("the publisher is %q", value)
		}
	})
}

func TestWithPublisherKeepsToTheLimit(t *testing.T) {
	var b Builder
	b.Add(0, slices.Repeat([]Entry{{Topic: "a", Draft: Draft{Payload: make([]byte, 200)}}}, MaxBatchMessages)...)
	batch := b.Encode(nil, ProducerID{})
	if got, err := WithPublisher(batch, ""); err != nil || len(got) != len(batch) {
		t.Errorf("without a publisher, %d bytes have become %d: %v", len(batch), len(got), err)
	}
	if _, err := WithPublisher(batch, "root"); !errors.Is(err, ErrNoCapacity) {
		t.Errorf("got %v", err)
	}
}

// TestHeadersHaveRoomForThePublisher checks that a client and a node agree about headers near the limit. If they are
// valid, then so are those of a copy, and of its copy.
func TestHeadersHaveRoomForThePublisher(t *testing.T) {
	keys := []string{PublisherHeader, "Chorale-PUBLISHER", ClaimedPublisherHeader}
	header := rapid.Custom(func(t *rapid.T) Header {
		return Header{rapid.SampledFrom(keys).Draw(t, "key"), make([]byte, rapid.IntRange(0, 600).Draw(t, "value"))}
	})
	rapid.Check(t, func(t *rapid.T) {
		room := rapid.SampledFrom([]int{-1, 0, 1, 100, 700}).Draw(t, "room")
		d := Draft{Headers: rapid.SliceOfN(header, 0, 3).Draw(t, "headers")}
		d.Headers = append(d.Headers, Header{"k", make([]byte, MaxHeaderBytes-len("..k..")-room)})
		var b Builder
		b.Add(0, Entry{Topic: "a", Draft: d})
		batch, refusal := b.Encode(nil, ProducerID{}), d.Validate(0)
		_, err := ParseBatch(batch)
		if (err == nil) != (refusal == nil) || room < 0 && err == nil || room >= 0 && len(d.Headers) == 1 && err != nil {
			t.Fatalf("Validate: %v; ParseBatch: %v", refusal, err)
		}
		for copies := 0; refusal == nil && copies < 3; copies++ {
			if batch, err = WithPublisher(batch, strings.Repeat("x", 476)); err == nil {
				_, err = ParseBatch(batch)
			}
			if err != nil {
				t.Fatalf("copy %d: %v", copies, err)
			}
		}
	})
}
