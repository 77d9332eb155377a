package compression

import (
	"bytes"
	"compress/gzip"
	"io"
	"runtime"
	"testing"

	"google.golang.org/grpc/encoding"
	"pgregory.net/rapid"
)

// drawBatch returns bytes that compress well or not at all, and can be longer than a deflate block.
func drawBatch(t *rapid.T) []byte {
	return bytes.Repeat(rapid.SliceOf(rapid.Byte()).Draw(t, "text"), rapid.IntRange(0, 5000).Draw(t, "repeats"))
}

// TestStream decodes interleaved streams with the standard library. Each batch must be readable before the next one is
// written: the decoder fails if it reads beyond the bytes that were sent.
func TestStream(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var streams [2]struct {
			Stream
			wire    bytes.Buffer
			decoder *gzip.Reader
		}
		send := func(i int, b []byte) io.Reader {
			s := &streams[i]
			s.wire.Write(b)
			if s.decoder == nil {
				var err error
				s.decoder, err = gzip.NewReader(&s.wire)
				if err != nil {
					t.Fatal(err)
				}
				s.decoder.Multistream(false) // like some browsers
			}
			return s.decoder
		}
		for _, i := range rapid.SliceOfN(rapid.IntRange(0, 1), 0, 8).Draw(t, "order") {
			batch := drawBatch(t)
			got := make([]byte, len(batch))
			_, err := io.ReadFull(send(i, streams[i].Append(nil, batch)), got)
			if err != nil || !bytes.Equal(got, batch) {
				t.Fatalf("a batch of %d bytes differs: %v", len(batch), err)
			}
		}
		for i := range streams {
			if rest, err := io.ReadAll(send(i, streams[i].End(nil))); err != nil || len(rest)+streams[i].wire.Len() > 0 {
				t.Fatalf("%d bytes after the last batch: %v", len(rest), err)
			}
		}
	})
}

func TestGRPCMessage(t *testing.T) {
	c := encoding.GetCompressor(Name).(compressor)
	rapid.Check(t, func(t *rapid.T) {
		var wire, want bytes.Buffer
		w, _ := c.Compress(&wire)
		for range rapid.IntRange(0, 3).Draw(t, "parts") {
			io.MultiWriter(w, &want).Write(drawBatch(t))
		}
		w.Close()
		r, err := c.Decompress(&wire)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(r); err != nil || !bytes.Equal(got, want.Bytes()) {
			t.Fatalf("a message of %d bytes differs: %v", want.Len(), err)
		}
	})
}

func TestOpenStreamsHoldNoEncoder(t *testing.T) {
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	batch := bytes.Repeat([]byte("abc"), 1000)
	for range cap(encoders) {
		new(Stream).Append(nil, batch)
	}
	streams, before := make([]Stream, 1000), heap()
	for i := range streams {
		streams[i].Append(nil, batch)
	}
	if grown := heap() - before; grown > 1<<20 || len(encoders) != cap(encoders) {
		t.Errorf("%d streams hold %d bytes and %d encoders", len(streams), grown, cap(encoders)-len(encoders))
	}
	runtime.KeepAlive(streams)
}
