package packed

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"chorale/internal/message"
	"chorale/internal/must"

	"github.com/klauspost/compress/zstd"
)

var testEncoder, _ = zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest))

func options(compress bool) Options {
	if compress {
		return Options{Compress: testEncoder.EncodeAll, Sums: true}
	}
	return Options{Sums: true}
}

func record(rng *rand.Rand, seq uint64, payload string) []byte {
	body := append([]byte{0}, payload...)
	r := make([]byte, message.Stride(message.HeadBytes+len(body)))
	binary.LittleEndian.PutUint32(r, uint32(message.HeadBytes+len(body)))
	binary.LittleEndian.PutUint32(r[sumsAt:], message.Sum(body))
	copy(r[message.HeadBytes:], body)
	message.Record(r).Stamp(rng.Uint32(), seq, rng.Uint64N(seq), rng.Int64()-1<<62)
	return r
}

// window has the same messages twice: as records, and as a reader of blocks gets them.
type window struct {
	records, stubs [][]byte
	blocks         *message.Blocks
}

// newWindow spreads n messages over some blocks, and leaves a few as records. Each payload names its seq.
func newWindow(rng *rand.Rand, n, blocks int) window {
	w := window{blocks: &message.Blocks{List: make([]message.Block, blocks)}}
	for i := range n {
		seq := 1<<32 - 5 + uint64(i)*3
		r := record(rng, seq, fmt.Sprintf("<%d>%s", seq, strings.Repeat("price ", rng.IntN(40))))
		w.records = append(w.records, r)

		if k := rng.IntN(blocks + 1); k < blocks {
			b, full := &w.blocks.List[k], message.Record(r[:message.Record(r).Size()])
			r = append(slices.Clone(r[:message.HeadBytes]), make([]byte, message.StubBytes-message.HeadBytes)...)
			message.Record(r).MakeStub(len(b.Bodies), len(full.Body()))
			message.Record(r).SetBlock(k)
			b.Bodies = append(b.Bodies, full.Body()...)
			b.Count++
		}
		w.stubs = append(w.stubs, r)
	}

	for k := range w.blocks.List {
		b := &w.blocks.List[k]
		b.PlainBytes = len(b.Bodies)
		if frame := testEncoder.EncodeAll(b.Bodies, nil); len(frame) < len(b.Bodies) {
			b.Bodies = frame
		}
	}
	return w
}

func takeAll(t *testing.T, batch []byte, limit int) (records, content []byte) {
	t.Helper()
	u, err := Unpack(batch)
	must.OK(t, err)
	defer u.Release()

	for !u.Done() {
		part, last := u.Take(limit, func(n int) *[]byte { return new(bytes.Repeat([]byte{0xdd}, n)) })
		list := slices.Collect(message.Records(*part))
		if got := list[len(list)-1].Seq(); got != last || (len(list) > 1 && len(*part) > limit) {
			t.Fatalf("%d records of %d bytes end at seq %d, but Take says %d", len(list), len(*part), got, last)
		}
		records = append(records, *part...)
	}
	return records, slices.Clone(u.content)
}

// The client gets exactly the records that the node has kept, and no byte of the others.
func TestRoundTrip(t *testing.T) {
	padded := 0
	for seed := range uint64(300) {
		rng := rand.New(rand.NewPCG(seed, 0))
		w := newWindow(rng, 1+rng.IntN(1<<rng.IntN(12)), rng.IntN(20))

		var stubs, want []byte
		var removed []uint64
		dropOneIn := []int{1 << 30, 200, 3}[rng.IntN(3)]
		for i, r := range w.records {
			if i > 0 && rng.IntN(dropOneIn) == 0 {
				removed = append(removed, message.Record(r).Seq())
			} else {
				stubs, want = append(stubs, w.stubs[i]...), append(want, r...)
			}
		}
		if got := message.FullBytes(stubs); got != len(want) {
			t.Fatalf("seed %d: FullBytes is %d, want %d", seed, got, len(want))
		}

		o := options(rng.IntN(2) == 0)
		batch, err := Append([]byte("head"), stubs, w.blocks, o)
		must.OK(t, err)
		batch = batch[len("head"):]

		got, content := takeAll(t, batch, rng.IntN(5000))
		if !bytes.Equal(got, want) {
			t.Fatalf("seed %d: the records have changed", seed)
		}
		for _, seq := range removed {
			if bytes.Contains(content, fmt.Appendf(nil, "<%d>", seq)) {
				t.Fatalf("seed %d: the removed seq %d is in the batch", seed, seq)
			}
		}

		isWhole := func(b message.Block) bool { return len(b.Bodies) != b.PlainBytes }
		if len(removed) == 0 && slices.ContainsFunc(w.blocks.List, isWhole) {
			padded++
			if len(batch)%PaddingBytes != 0 {
				t.Fatalf("seed %d: a batch with blocks has %d bytes, so it isn't padded", seed, len(batch))
			}
		}
	}
	if padded < 50 {
		t.Errorf("only %d batches have passed blocks on", padded)
	}
}

// Other compressors begin a frame with its initial repeat offsets, which an earlier frame has replaced.
func TestSplicingRestoresRepeatOffsets(t *testing.T) {
	for repeat, want := range []string{"abcdefghhhh", "abcdefghefg", "abcdefghabc"} {
		// 8 literals, and a match of 3 bytes at the first, second or third repeat offset
		code, bits := "\x00", "\x01"
		if repeat > 0 {
			code, bits = "\x01", string(rune(1+repeat))
		}
		frame := []byte("\x28\xb5\x2f\xfd\x00\x00\x7d\x00\x00\x40abcdefgh\x01\x54\x08" + code + "\x00" + bits)
		alone, err := decompress(nil, frame, len(want))
		must.OK(t, err)
		must.Equal(t, string(alone), want)

		first := []byte(strings.Repeat("0123456789ABCDEFGHIJ", 50))
		s := newSplicer(nil)
		must.OK(t, s.addFrame(testEncoder.EncodeAll(first, nil), len(first)))
		must.OK(t, s.addFrame(frame, len(want)))
		content, err := decompress(nil, s.finish(), s.size)
		must.OK(t, err)
		must.Equal(t, string(content[len(first)+resetBytes:]), want)
	}
}

func TestSplicingCopiesRuns(t *testing.T) {
	want := []byte(strings.Repeat("a", 1000) + "bcd")
	inner := newSplicer(nil)
	inner.addRuns(want)

	s := newSplicer(nil)
	must.OK(t, s.addFrame(inner.finish(), len(want)))
	must.Equal(t, must.Get(decompress(nil, s.finish(), s.size)), want)
}

func TestRunsTakeLittleRoom(t *testing.T) {
	for seed := range uint64(100) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var want []byte
		most := 20
		for range 1 + rng.IntN(30) {
			n := rng.IntN(1 << rng.IntN(19))
			want = append(want, bytes.Repeat([]byte{byte(rng.IntN(3))}, n)...)
			most += min(n, 160) + 16
		}

		s := newSplicer(nil)
		s.addRuns(want)
		frame := s.finish()
		got, err := decompress(nil, frame, s.size)
		if err != nil || !bytes.Equal(got, want) || len(frame) > most {
			t.Fatalf("seed %d: %d bytes became %d, and then %d: %v", seed, len(want), len(frame), len(got), err)
		}
	}
}

func TestLargeBodies(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	want := append(record(rng, 7, strings.Repeat("x", 3*maxBlockBytes+1)), record(rng, 8, "")...)
	for _, compress := range []bool{false, true} {
		batch, err := Append(nil, want, nil, options(compress))
		must.OK(t, err)
		if got, _ := takeAll(t, batch, 100); !bytes.Equal(got, want) || (len(batch) < 1000) != compress {
			t.Errorf("compress %t: %d bytes of records became %d, and then %d", compress, len(want), len(batch), len(got))
		}
	}
}

func TestDamagedBlocksAreNotPacked(t *testing.T) {
	for name, damage := range map[string]func(w *window){
		"no frame":  func(w *window) { w.blocks.List[0].Bodies[0]++ },
		"skippable": func(w *window) { w.blocks.List[0].Bodies = []byte("\x50\x2a\x4d\x18\x03\x00\x00\x00\x01\x00\x00") },
		"cut short": func(w *window) { w.blocks.List[0].Bodies = w.blocks.List[0].Bodies[:40] },
		"another body, in a block that isn't whole": func(w *window) {
			b := &w.blocks.List[0]
			b.Bodies = testEncoder.EncodeAll(make([]byte, b.PlainBytes), nil)
			b.Count++
		},
	} {
		w := newWindow(rand.New(rand.NewPCG(1, 0)), 100, 1)
		damage(&w)
		_, err := Append(nil, bytes.Join(w.stubs, nil), w.blocks, Options{})
		if !errors.Is(err, message.ErrCorrupt) {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestStubsKeepTheChecksumOfTheHead(t *testing.T) {
	w := newWindow(rand.New(rand.NewPCG(1, 0)), 10, 100)
	stub := message.Record(w.stubs[0])
	must.OK(t, stub.CheckStub())
	if !stub.IsStub() || stub.Check() == nil {
		t.Error("a stub must not pass for a record")
	}
	stub[16]++
	if !errors.Is(stub.CheckStub(), message.ErrCorrupt) {
		t.Error("a stub with another prev has passed")
	}
}

// batchOf returns a batch with the given columns of offsets and lengths, and 100 bytes after the columns.
func batchOf(places ...[2]uint64) []byte {
	var c columns
	c.resize(len(places))
	for i, p := range places {
		c[topicsAndOffsets][i], c[lengths][i] = p[0]<<32, p[1]
	}
	content := make([]byte, len(places)*columnsBytes+100)
	c.split(content)

	frame := testEncoder.EncodeAll(content, nil)
	var batch []byte
	for _, n := range []int{len(places), len(content), len(frame)} {
		batch = binary.LittleEndian.AppendUint32(batch, uint32(n))
	}
	return append(append(batch, frame...), make([]byte, len(places)*sumsBytes)...)
}

func TestUnpackIsBounded(t *testing.T) {
	good := batchOf([2]uint64{36, 100})
	takeAll(t, good, 1)
	with := func(at int, n uint32) []byte {
		b := slices.Clone(good)
		binary.LittleEndian.PutUint32(b[at:], n)
		return b
	}

	for name, batch := range map[string][]byte{
		"no head":             good[:headBytes-1],
		"no checksums":        good[:len(good)-1],
		"no messages":         with(0, 0),
		"too many messages":   append(with(0, 4), make([]byte, 100)...),
		"too large":           with(4, MaxBytes+1),
		"larger than it says": with(4, 135),
		"smaller":             with(4, 137),
		"a body at the end":   batchOf([2]uint64{37, 100}),
		"overlapping bodies":  batchOf([2]uint64{72, 100}, [2]uint64{72, 1}),
	} {
		if _, err := Unpack(batch); !errors.Is(err, message.ErrCorrupt) {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func FuzzUnpack(f *testing.F) {
	f.Add(batchOf([2]uint64{72, 10}, [2]uint64{82, 0}))
	f.Fuzz(func(t *testing.T, batch []byte) {
		u, err := Unpack(batch)
		if err != nil {
			return
		}
		defer u.Release()

		total := 0
		for !u.Done() {
			records, _ := u.Take(1000, func(n int) *[]byte { return new(make([]byte, n)) })
			total += len(*records)
		}
		if total > 2*len(u.content) {
			t.Errorf("%d bytes of content became %d bytes of records", len(u.content), total)
		}
	})
}
