package traces

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"sync/atomic"
	"time"

	"chorale/internal/wait"

	"github.com/hashicorp/go-hclog"
	commonpb "go.opentelemetry.io/proto/slim/otlp/common/v1"
	resourcepb "go.opentelemetry.io/proto/slim/otlp/resource/v1"
	tracepb "go.opentelemetry.io/proto/slim/otlp/trace/v1"
	"google.golang.org/protobuf/proto"
)

const (
	maxQueued = 4096 // spans
	// sendEvery is the pause between requests. With maxQueued, it limits a node to about 16,000 spans per second.
	sendEvery = 250 * time.Millisecond
	sendWait  = 10 * time.Second
)

// Exporter sends spans to an OTLP/HTTP receiver. It drops spans rather than delaying messages. It is safe for
// concurrent use. On a nil Exporter, Publish and Deliver do nothing.
type Exporter struct {
	url      string
	resource *resourcepb.Resource
	log      hclog.Logger
	queue    chan *tracepb.Span
	dropped  atomic.Int64
	lastWait time.Duration // for the last requests of a node that stops
}

// CheckEndpoint returns an error if endpoint can't be the base URL of a receiver.
func CheckEndpoint(endpoint string) error {
	if u, err := url.Parse(endpoint); err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" {
		return errors.New("want the URL of an OTLP/HTTP receiver, such as http://localhost:4318")
	}
	return nil
}

// New returns an exporter for a node. The endpoint must pass CheckEndpoint. The caller must call Run.
func New(endpoint, node, version string, log hclog.Logger) *Exporter {
	target, _ := url.JoinPath(endpoint, "v1/traces")
	return &Exporter{
		url: target, log: log, queue: make(chan *tracepb.Span, maxQueued), lastWait: time.Second,
		resource: &resourcepb.Resource{Attributes: []*commonpb.KeyValue{
			text("service.name", "chorale"), text("service.instance.id", node), text("service.version", version),
		}},
	}
}

// Dropped returns the number of spans that were lost because the queue was full or a request failed.
func (e *Exporter) Dropped() int64 {
	if e == nil {
		return 0
	}
	return e.dropped.Load()
}

// full reports whether the queue is full. If so, it counts one span as dropped, and the caller can
// skip building that span.
func (e *Exporter) full() bool {
	full := len(e.queue) == maxQueued
	if full {
		e.dropped.Add(1)
	}
	return full
}

func (e *Exporter) add(s *tracepb.Span) {
	select {
	case e.queue <- s:
	default:
		e.dropped.Add(1)
	}
}

// Run sends spans until ctx ends, and then sends those that are left.
func (e *Exporter) Run(ctx context.Context) error {
	sending, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(e.lastWait, cancel) })()
	for running, failing := true, false; running; {
		running = wait.Sleep(ctx, sendEvery)
		spans := make([]*tracepb.Span, len(e.queue))
		if len(spans) == 0 {
			continue
		}
		for i := range spans {
			spans[i] = <-e.queue
		}
		err := e.send(sending, spans)
		if err != nil {
			e.dropped.Add(int64(len(spans)))
		}
		if withURL, ok := errors.AsType[*url.Error](err); ok { // the URL can contain a key
			err = withURL.Err
		}
		if err != nil && !failing {
			e.log.Warn("dropping spans until the receiver accepts them: check --otlp-endpoint", "error", err)
		}
		failing = err != nil
	}
	return nil
}

func (e *Exporter) send(ctx context.Context, spans []*tracepb.Span) error {
	// Use TracesData instead of ExportTraceServiceRequest, whose package would pull in a gRPC gateway. Both have the same
	// encoding.
	body, err := proto.Marshal(&tracepb.TracesData{ResourceSpans: []*tracepb.ResourceSpans{{
		Resource:   e.resource,
		ScopeSpans: []*tracepb.ScopeSpans{{Scope: &commonpb.InstrumentationScope{Name: "chorale"}, Spans: spans}},
	}}})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, sendWait)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, e.url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/x-protobuf")
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	_, _ = io.CopyN(io.Discard, response.Body, 4<<10) // so that the connection is reused
	if response.StatusCode/100 != 2 {
		return fmt.Errorf("the receiver answered %s", response.Status)
	}
	return nil
}
