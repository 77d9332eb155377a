package main

import (
	"fmt"
	"net"
	"net/http"
	"time"

	"chorale/node/monitor"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// serveMetrics serves /metrics for a command that runs outside the nodes, in the background, until stop is called.
func serveMetrics(registry *prometheus.Registry, address string) (stop func() error, err error) {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("--metrics-addr: %w. Choose a free address, such as 127.0.0.1:7079", err)
	}

	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(monitor.MarkExperimental(registry), promhttp.HandlerOpts{}))
	const timeout = time.Minute
	server := &http.Server{Handler: mux, ReadTimeout: timeout, WriteTimeout: timeout}
	go server.Serve(l) // it returns when the server is closed
	return server.Close, nil
}
