package client

import (
	"encoding/json"
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"chorale/internal/must"
	"chorale/internal/verify"
)

func positionAt(cluster string, seq uint64, filters ...string) Position {
	return Position{inner: verify.Position{Cluster: cluster, Seq: seq, Filters: filters}}
}

func TestPositionTextIsGoldenAndReadsBack(t *testing.T) {
	p := Position{inner: verify.Position{
		Cluster: "0123abcd",
		Seq:     18_446_744_073_709_551_615,
		Epoch:   12,
		Filters: []string{"a/*/c", "app/ö & ü/**"},
	}}
	const want = "chorale1:cluster=0123abcd&epoch=12&filter=a%2F%2A%2Fc&filter=app%2F%C3%B6+%26+%C3%BC%2F%2A%2A" +
		"&seq=18446744073709551615&sum=22d0670f"
	if got := p.String(); got != want {
		t.Fatalf("%s\nwant %s", got, want)
	}
	var back Position
	if err := back.UnmarshalText([]byte(want)); err != nil || !reflect.DeepEqual(back, p) {
		t.Fatalf("%+v, %v", back, err)
	}
	for i := range len(want) {
		if err := back.UnmarshalText([]byte(want[:i])); !errors.Is(err, ErrInvalid) {
			t.Fatalf("cut to %q: %v", want[:i], err)
		}
		changed := []byte(want)
		changed[i] ^= 1
		if err := back.UnmarshalText(changed); !errors.Is(err, ErrInvalid) {
			t.Fatalf("changed to %q: %v", changed, err)
		}
	}
}

// TestZeroPosition saves a state before its first message, and resumes from it.
func TestZeroPosition(t *testing.T) {
	back := positionAt("c", 7, "a")
	must.OK(t, json.Unmarshal(must.Get(json.Marshal(Position{})), &back))

	o := SubscribeOptions{Filters: []string{"**"}, From: Resume(back), Until: AtTip()}
	if got := rest(t, subscribe(t, filled(t, 1, 10).dial(t, Options{}), o)); len(got) != 10 {
		t.Errorf("got %q, want all 10 messages", got)
	}
}

// FuzzPosition checks that an accepted position survives a round trip through its text form.
func FuzzPosition(f *testing.F) {
	f.Add("chorale1:cluster=c&filter=%2A%2A&seq=1&sum=00000000")
	f.Add(positionAt("c", 0, "**").String())
	f.Fuzz(func(t *testing.T, text string) {
		var p, back Position
		if err := p.UnmarshalText([]byte(text)); err != nil {
			if !errors.Is(err, ErrInvalid) {
				t.Fatal(err)
			}
			return
		}
		if err := back.UnmarshalText([]byte(p.String())); err != nil || !reflect.DeepEqual(p, back) {
			t.Fatalf("%+v became %+v, %v", p, back, err)
		}
	})
}

func TestPositionKeepsSpanFilters(t *testing.T) {
	for _, filter := range []string{"**", "my app/**", " a ", "a\u00a0b", "a&sum=%s+"} {
		p := Position{inner: verify.Position{
			Cluster: "c",
			Seq:     9,
			Filters: []string{"**"},
			Spans: []verify.Span{
				{Filter: filter, From: 1, After: 2, Last: 3, Until: 10}, {Filter: filter, Last: 4, Until: 10, Version: 7},
			},
		}}
		var back Position
		if err := back.UnmarshalText([]byte(p.String())); err != nil || !reflect.DeepEqual(back, p) {
			t.Errorf("%q: %+v, %v", filter, back.inner.Spans, err)
		}
	}
}

// TestResumeBeforeFromTime: positions keep the start time until a message is delivered.
func TestResumeBeforeFromTime(t *testing.T) {
	c := filled(t, 1, 10) // message i has the time of i microseconds
	cl, from := c.dial(t, Options{}), FromTime(time.UnixMicro(15))
	for _, want := range []int{0, 0, 2, 3} {
		s := subscribe(t, cl, SubscribeOptions{Filters: []string{"**"}, From: from, Until: AtTip()})
		got, text := rest(t, s), s.Position().String()
		var p Position
		if err := p.UnmarshalText([]byte(text)); err != nil || len(got) != want ||
			strings.Contains(text, "time=") != (want == 0) {
			t.Fatalf("got %q, want %d messages; position %s: %v", got, want, text, err)
		}
		from = Resume(p)
		c.fill(3)
	}
}
