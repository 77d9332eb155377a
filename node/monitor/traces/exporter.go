package traces

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/sdk/resource"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
	"golang.org/x/net/http/httpguts"
)

// At most maxPending spans wait for the receiver, and they are sent once per sendEvery. That limits a node to about
// 16,000 spans per second, and so what one tenant's traces can cost it.
const (
	maxPending = 4096
	sendEvery  = 250 * time.Millisecond
)

// Options configure an Exporter. The SDK takes all other settings from the OTEL_* variables.
type Options struct {
	// Endpoint is "", or a base URL that passes CheckEndpoint. It takes precedence over the variables.
	Endpoint string
	// FromEnvironment lets the variables turn tracing on without an Endpoint.
	FromEnvironment bool
	// Node and Version describe the source of the spans.
	Node, Version string
	Log           hclog.Logger
}

// Exporter sends spans to an OTLP receiver. It drops spans rather than delaying messages. It is safe for
// concurrent use. On a nil Exporter, Publish and Deliver do nothing.
type Exporter struct {
	provider      *sdk.TracerProvider
	tracer        trace.Tracer
	followsParent bool // the sampler never picks a span whose parent isn't sampled
	pending       atomic.Int64
	dropped       atomic.Uint64
}

// CheckEndpoint returns an error if endpoint can't be the URL of a receiver.
func CheckEndpoint(endpoint string) error {
	if u, err := url.Parse(endpoint); err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Host == "" {
		return errors.New("want the URL of an OTLP receiver, such as http://localhost:4318")
	}
	return nil
}

// New returns an exporter for a node, or nil if tracing is off. A wrong variable is only logged. The caller must call
// Close.
func New(o Options) *Exporter {
	if !o.on() {
		return nil
	}

	to, err := connect(o.Endpoint)
	if err != nil {
		o.Log.Warn("tracing is off: correct the OTEL_EXPORTER_OTLP variables, and restart the node", "error", err)
		return nil
	}
	o.Log.Info("tracing is on")

	source, err := resource.New(context.Background(), resource.WithAttributes(attribute.String("service.name", "chorale"),
		attribute.String("service.instance.id", o.Node), attribute.String("service.version", o.Version)),
		resource.WithFromEnv())
	if err != nil {
		o.Log.Warn("the spans lack some of OTEL_RESOURCE_ATTRIBUTES", "error", err)
	}

	sampler := choice("OTEL_TRACES_SAMPLER")
	e := &Exporter{followsParent: sampler == "" || strings.HasPrefix(sampler, "parentbased_")}
	// The SDK's queue has room to spare. So it drops no span without our count, and no full batch is sent early.
	e.provider = sdk.NewTracerProvider(sdk.WithResource(source), sdk.WithBatcher(
		&sender{SpanExporter: to, exporter: e, log: o.Log},
		sdk.WithBatchTimeout(sendEvery), sdk.WithMaxQueueSize(2*maxPending), sdk.WithMaxExportBatchSize(2*maxPending)))
	e.tracer = e.provider.Tracer("chorale")
	return e
}

// on reports whether somebody has asked for traces. The SDK's default would make every node call localhost.
func (o Options) on() bool {
	exporters := choice("OTEL_TRACES_EXPORTER")
	onlyOthers := exporters != "" && !slices.Contains(strings.Split(exporters, ","), "otlp")
	if onlyOthers || choice("OTEL_SDK_DISABLED") == "true" {
		return false
	}
	return o.Endpoint != "" || (o.FromEnvironment && cmp.Or(exporters, otlp("ENDPOINT")) != "")
}

// choice returns a variable whose case and spaces don't count.
func choice(name string) string { return strings.ToLower(strings.ReplaceAll(os.Getenv(name), " ", "")) }

// otlp returns a setting of the exporter. The variable for traces takes precedence over that for all signals.
func otlp(setting string) string {
	return cmp.Or(choice("OTEL_EXPORTER_OTLP_TRACES_"+setting), choice("OTEL_EXPORTER_OTLP_"+setting))
}

// connect returns the SDK's exporter for the protocol that the variables name. It doesn't wait for the receiver.
func connect(endpoint string) (sdk.SpanExporter, error) {
	err := cmp.Or(checkHeaders("OTEL_EXPORTER_OTLP_HEADERS"), checkHeaders("OTEL_EXPORTER_OTLP_TRACES_HEADERS"))
	if err != nil {
		return nil, err
	}

	ctx := context.Background()
	switch protocol := otlp("PROTOCOL"); protocol {
	case "grpc":
		if endpoint == "" {
			return otlptracegrpc.New(ctx)
		}
		return otlptracegrpc.New(ctx, otlptracegrpc.WithEndpointURL(endpoint))
	case "", "http/protobuf":
		options := []otlptracehttp.Option{otlptracehttp.WithProxy(refuseRedirect)}
		if endpoint != "" {
			options = append(options, otlptracehttp.WithEndpointURL(strings.TrimSuffix(endpoint, "/")+"/v1/traces"))
		}
		return otlptracehttp.New(ctx, options...)
	default:
		return nil, fmt.Errorf("the protocol %q isn't supported: use http/protobuf or grpc", protocol)
	}
}

// checkHeaders returns an error if a variable with headers is malformed. The SDK would print it, with its credentials.
func checkHeaders(variable string) error {
	headers := strings.TrimSpace(os.Getenv(variable))
	if headers == "" {
		return nil
	}

	for i, header := range strings.Split(headers, ",") {
		name, value, found := strings.Cut(header, "=")
		_, err := url.PathUnescape(value)
		valid := found && httpguts.ValidHeaderFieldName(strings.TrimSpace(name)) && err == nil
		if !valid && strings.TrimSpace(header) != "" {
			return fmt.Errorf("header %d of %s is malformed: want NAME=VALUE, with %%25 for each %% in the value", i+1, variable)
		}
	}
	return nil
}

// refuseRedirect chooses the proxy for a request, unless it follows a redirect. That would take the keys in the headers
// to another server, and can turn the request into a GET. With an http.Client of our own, the SDK would ignore its
// variables for TLS.
func refuseRedirect(r *http.Request) (*url.URL, error) {
	if r.Response != nil {
		return nil, errors.New("the receiver redirects to this URL: if that is right, make it the endpoint")
	}
	return http.ProxyFromEnvironment(r)
}

// Close sends the spans that are left, until ctx ends.
func (e *Exporter) Close(ctx context.Context) {
	_ = e.provider.Shutdown(ctx) // the sender logs failures, and lost spans are no failure of the node
}

// Dropped returns the number of spans that were lost because too many were waiting, or a request failed.
func (e *Exporter) Dropped() uint64 {
	if e == nil {
		return 0
	}
	return e.dropped.Load()
}

// sender counts what becomes of the spans, and reports failures in the node's log. One goroutine of the SDK uses it.
type sender struct {
	sdk.SpanExporter
	exporter *Exporter
	log      hclog.Logger
	failing  bool
}

// ExportSpans implements sdk.SpanExporter. It returns no error, because the SDK would print each one.
func (s *sender) ExportSpans(ctx context.Context, spans []sdk.ReadOnlySpan) error {
	err := s.SpanExporter.ExportSpans(ctx, spans)
	s.exporter.pending.Add(-int64(len(spans)))
	if err != nil {
		s.exporter.dropped.Add(uint64(len(spans)))
	}

	if err != nil && !s.failing {
		s.log.Warn("dropping spans until the receiver accepts them: "+
			"check --otlp-endpoint and the OTEL_EXPORTER_OTLP variables", "error", err)
	}
	s.failing = err != nil
	return nil
}
