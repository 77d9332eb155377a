package compression

import (
	"errors"
	"io"
	"slices"

	"chorale/api"

	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	_ "google.golang.org/grpc/encoding/gzip" // registers the standard compressor before init runs
)

func init() { encoding.RegisterCompressor(compressor{encoding.GetCompressor(Name)}) }

// compressor replaces the compressing half of gRPC's standard compressor, which is slower and has no limit on the
// number of encoders. Clients in the same program still need the other half.
type compressor struct{ encoding.Compressor }

// Compress returns a writer for one message.
func (compressor) Compress(w io.Writer) (io.WriteCloser, error) { return &messageWriter{to: w}, nil }

// pieceBytes limits the size of a write. gRPC copies each write into a pooled buffer, and its next size is 1 MiB.
const pieceBytes = 32 << 10

// messageWriter turns one response of a subscription into one gzip stream. Stream borrows a shared encoder only during
// each Append, so thousands of subscriptions need only one encoder per processor.
type messageWriter struct {
	to     io.Writer
	stream Stream
}

func (w *messageWriter) Write(part []byte) (int, error) {
	buffer := api.Buffers.Get(len(part))
	defer api.Buffers.Put(buffer)
	for piece := range slices.Chunk(w.stream.Append((*buffer)[:0], part), pieceBytes) {
		if _, err := w.to.Write(piece); err != nil {
			return 0, err
		}
	}
	return len(part), nil
}

func (w *messageWriter) Close() error {
	_, err := w.to.Write(w.stream.End(nil))
	return err
}

// RefuseRequests makes a gRPC server refuse compressed requests without decompressing them. Otherwise, a registered
// compressor works in both directions, and anybody could turn a health check of 32 KiB into 32 MiB of memory.
func RefuseRequests() grpc.ServerOption {
	//lint:ignore SA1019 No other option overrides a registered compressor for one server. gRPC 1.x keeps this one.
	return grpc.RPCDecompressor(refusal{})
}

type refusal struct{}

func (refusal) Type() string { return Name }

func (refusal) Do(io.Reader) ([]byte, error) {
	return nil, errors.New("nodes accept no compressed requests: to get compressed responses, set the field compress")
}
