package format

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"

	"chorale/internal/message"

	"pgregory.net/rapid"
)

// TestBlockRoundTrip checks that any records are decoded to the same bytes, compressed or not.
func TestBlockRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var records, kept []byte
		keep := func(id uint32, seq uint64) bool { return (uint64(id)+seq)%2 == 0 }
		for range rapid.IntRange(1, 20).Draw(t, "records") {
			payload := bytes.Repeat(rapid.SliceOf(rapid.Byte()).Draw(t, "payload"), rapid.IntRange(1, 50).Draw(t, "repeats"))
			records = message.AppendPadded(records, message.NewRecord(message.Draft{Payload: payload},
				rapid.Uint32().Draw(t, "topic"), rapid.Uint64().Draw(t, "seq"), rapid.Uint64().Draw(t, "prev"),
				rapid.Int64().Draw(t, "time")))
		}
		for r := range message.Records(records) {
			if keep(r.Topic(), r.Seq()) {
				kept = message.AppendPadded(kept, r)
			}
		}
		stored := encodeBlock(records).joined()
		if got, err := decodeBlock(nil, stored, len(records), keep); err != nil || !bytes.Equal(got, kept) {
			t.Fatalf("kept %x, error %v; want %x", got, err, kept)
		}
		if got, err := decodeBlock(bytes.Repeat([]byte{0xdd}, 2000), stored, len(records), nil); err != nil ||
			!bytes.Equal(got, records) {
			t.Fatalf("got %x, error %v; want %x", got, err, records)
		}
		if len(stored) > 2*len(records) {
			t.Fatalf("%d bytes are stored as %d, which the block index doesn't allow", len(records), len(stored))
		}
	})
}

func (b encodedBlock) joined() []byte { return slices.Concat(b.sizes, b.bodies, b.heads) }

// TestCompressionResumes checks that payloads that don't compress keep only a few later blocks from being compressed.
func TestCompressionResumes(t *testing.T) {
	noise, zeros := make([]byte, 4<<10), make([]byte, 4<<10)
	rand.NewChaCha8([32]byte{}).Read(noise)
	for noisy := 1; noisy < 400; noisy++ {
		var e blockEncoder
		for range noisy {
			e.compress(noise)
		}
		for skipped := 0; len(e.compress(zeros)) == len(zeros); skipped++ {
			if skipped == min(noisy-1, maxSkipped) {
				t.Fatalf("after %d blocks of noise, more than %d others weren't compressed", noisy, skipped)
			}
		}
	}
}

// FuzzBlock checks that any bytes are decoded or refused without a panic.
func FuzzBlock(f *testing.F) {
	for _, payload := range []int{0, 500} {
		r := message.AppendPadded(nil, message.NewRecord(message.Draft{Payload: make([]byte, payload)}, 1, 2, 0, 3))
		f.Add(encodeBlock(bytes.Repeat(r, 2)).joined(), uint16(2*len(r)))
	}
	f.Fuzz(func(t *testing.T, b []byte, size uint16) {
		_, all := decodeBlock(nil, b, int(size), nil)
		if _, some := decodeBlock(nil, b, int(size), func(_ uint32, seq uint64) bool {
			return seq%2 == 0
		}); (all == nil) != (some == nil) {
			t.Fatalf("the error is %v for all records, but %v for some", all, some)
		}
	})
}
