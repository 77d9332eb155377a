package rpc

import (
	"context"
	"fmt"

	"chorale/node/compression"
	"chorale/node/replica"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
)

// compressResponses turns on compression for a gRPC call that hasn't sent a response yet.
func compressResponses(ctx context.Context) error {
	if grpc.SetSendCompressor(ctx, compression.Name) != nil {
		return fmt.Errorf("%w: compress is set, but grpc-accept-encoding lacks gzip: enable gzip in your gRPC library",
			replica.ErrInvalid)
	}
	return nil
}

func registerCompression(registry *prometheus.Registry) {
	counter := func(name, help string, value func() uint64) {
		o := prometheus.CounterOpts{Namespace: namespace, Name: name, Help: help}
		registry.MustRegister(prometheus.NewCounterFunc(o, func() float64 { return float64(value()) }))
	}
	counter("compression_input_bytes_total", "Bytes for subscribers that asked for compression, before compression.",
		func() uint64 { input, _ := compression.Totals(); return input })
	counter("compression_output_bytes_total", "Bytes for subscribers that asked for compression, after compression.",
		func() uint64 { _, output := compression.Totals(); return output })
}
