package format

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"chorale/internal/message"
	"chorale/internal/topic"
)

// small writes a file of a few topics and returns its bytes.
func small(t testing.TB, first uint64, messages int) []byte {
	b, _ := fileOf(t, RowGroupBytes, first, messages, 60, everyTopic)
	return b
}

func examine(b []byte) *Report { return Examine(bytes.NewReader(b), int64(len(b)), "x.seg") }

func TestWrittenFileIsIntact(t *testing.T) {
	for _, n := range []int{1, 2, 50, 2000} {
		if r := examine(small(t, 1000, n)); len(r.Findings) > 0 || r.Last-r.First+1 != uint64(n) {
			t.Fatalf("%d messages: %+v", n, r)
		}
	}
}

// TestExamineFindsEveryBit flips each bit and cuts at each length: Examine has a
// finding, of the right kind, and does not panic.
func TestExamineFindsEveryBit(t *testing.T) {
	whole := small(t, 5, 8)
	for bit := range len(whole) * 8 {
		b := bytes.Clone(whole)
		b[bit/8] ^= 1 << (bit % 8)
		r := examine(b)
		if len(r.Findings) == 0 {
			t.Fatalf("bit %d of byte %d: not found", bit%8, bit/8)
		}
		kind := ErrCorrupt
		if bit/8 < 8 {
			kind = ErrForeign
		}
		if !strings.Contains(strings.Join(r.Findings, "\n"), kind.Error()) {
			t.Fatalf("byte %d: want %q, have %q", bit/8, kind, r.Findings)
		}
	}
	for n := range whole {
		if r := examine(whole[:n]); len(r.Findings) == 0 {
			t.Fatalf("cut at %d: not found", n)
		}
	}
	if r := examine(append(bytes.Clone(whole), 0)); len(r.Findings) == 0 {
		t.Fatal("a byte too many: not found")
	}
}

func TestVersionsCanBeToldApart(t *testing.T) {
	b := Header{First: 1, Last: 2}.Encode()
	b[8]++
	if _, err := DecodeHeader(b); !errors.Is(err, ErrCorrupt) {
		t.Fatalf("a flipped version byte is damage: %v", err)
	}
	b = resum(b)
	if _, err := DecodeHeader(b); !errors.Is(err, ErrNewer) || errors.Is(err, ErrCorrupt) {
		t.Fatalf("a newer version is no damage: %v", err)
	}
	copy(b, "\x89PNG\r\n\x1a\n")
	if _, err := DecodeHeader(b); !errors.Is(err, ErrForeign) {
		t.Fatalf("a foreign file: %v", err)
	}
}

// resum makes the checksum of a header right.
func resum(b []byte) []byte {
	s := message.Sum(b[:60])
	b[60], b[61], b[62], b[63] = byte(s), byte(s>>8), byte(s>>16), byte(s>>24)
	return b
}

func TestTreeOrderKeepsSubtreesTogether(t *testing.T) {
	names := []string{"a/c", "a", "a-b", "a/b", "a/b-1", "a/b/c", "a.b/c", "b", "a/b/c/d", "é/x", "a/é"}
	slices.SortFunc(names, topic.Compare)
	if got, want := fmt.Sprint(names), "[a a/b a/b/c a/b/c/d a/b-1 a/c a/é a-b a.b/c b é/x]"; got != want {
		t.Fatalf("%s, want %s", got, want)
	}
	rng := rand.New(rand.NewPCG(1, 1))
	list := make([]string, 300)
	for i := range list {
		for range 1 + rng.IntN(4) {
			list[i] += "/" + string("ab-."[rng.IntN(4)]) + strings.Repeat("x", rng.IntN(2))
		}
		list[i] = list[i][1:]
	}
	slices.SortFunc(list, topic.Compare)
	list = slices.Compact(list)
	for _, root := range list { // each subtree is one run, after its root
		left := false
		for _, name := range list[slices.Index(list, root):] {
			inside := name == root || strings.HasPrefix(name, root+"/")
			if inside && left {
				t.Fatalf("%q stands apart from %q", name, root)
			}
			left = left || !inside
		}
	}
}

// TestHeaderBounds decodes headers whose checksum is right. Each corrupt one breaks a single rule.
func TestHeaderBounds(t *testing.T) {
	for _, c := range []struct {
		name   string
		header Header
		want   error
	}{
		{"one message", Header{First: 1, Last: 1}, nil},
		{"most messages", Header{First: 1, Last: MaxMessages, LastTime: 1}, nil},
		{"long jump", Header{First: 1, Last: MaxMessages + 1}, nil},
		{"too many messages", Header{First: 1, Last: MaxMessages + 1, LastTime: 1}, ErrCorrupt},
		{"seq 0", Header{Last: 1}, ErrCorrupt},
		{"seqs descend", Header{First: 2, Last: 1}, ErrCorrupt},
		{"times descend", Header{First: 1, Last: 2, FirstTime: 2, LastTime: 1}, ErrCorrupt},
	} {
		if _, err := DecodeHeader(c.header.Encode()); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, err, c.want)
		}
	}
}
