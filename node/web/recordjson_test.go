package web

import (
	"math/rand/v2"
	"testing"
	"time"
	"unicode/utf8"

	"chorale/api"
	"chorale/internal/message"

	"google.golang.org/protobuf/types/known/timestamppb"
)

func TestRecordHasTheJSONOfItsDelivery(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	pieces := []string{"a", `"`, `\`, "<&>", "é", "\u2027", "\u2028", "\u2029", "\u20a8", "\ufffd", "😀", "\xe2"}
	random := func() (b []byte) {
		for range rng.IntN(4) {
			b = append(b, pieces[rng.IntN(len(pieces))]...)
			b = append(b, byte(rng.IntN(135)))[:len(b)+rng.IntN(2)]
		}
		return b
	}
	split := func(b []byte) (string, []byte) {
		if utf8.Valid(b) {
			return string(b), nil
		}
		return "", b
	}

	for range 2000 {
		at := time.Unix(rng.Int64N(1<<32), rng.Int64N(3)*rng.Int64N(5e8))
		want := &api.Delivery{Seq: rng.Uint64(), Prev: rng.Uint64N(3), Time: timestamppb.New(at), Topic: `a/"é"`}
		draft := message.Draft{Payload: random()}
		want.Text, want.Payload = split(draft.Payload)
		for range rng.IntN(3) {
			h := message.Header{Key: []string{string(random()), message.PublisherHeader}[rng.IntN(2)], Value: random()}
			decoded := new(api.Header)
			decoded.Key, decoded.BinaryKey = split([]byte(h.Key))
			decoded.Text, decoded.Value = split(h.Value)
			draft.Headers, want.Headers = append(draft.Headers, h), append(want.Headers, decoded)
		}

		r := message.NewRecord(draft, 1, want.Seq, want.Prev, at.UnixNano())
		got := "{" + string(appendMessageFields(nil, r, want.Topic)) + "}\n"
		if want := string(appendJSON(nil, want.JSON())); got != want {
			t.Fatalf("got  %swant %s", got, want)
		}
	}
}
