package check

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/procstest"

	"go.opentelemetry.io/collector/component"
	"go.opentelemetry.io/collector/component/componenttest"
	"go.opentelemetry.io/collector/consumer"
	"go.opentelemetry.io/collector/pdata/ptrace"
	"go.opentelemetry.io/collector/receiver"
	"go.opentelemetry.io/collector/receiver/otlpreceiver"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"
)

// TestTraces follows a message through three nodes, from OpenTelemetry's propagator to the receiver of its Collector.
func TestTraces(t *testing.T) {
	for _, protocol := range []string{"http/protobuf", "grpc"} {
		t.Run(protocol, func(t *testing.T) { testTraces(t, protocol) })
	}
}

func testTraces(t *testing.T, protocol string) {
	t.Setenv("OTEL_EXPORTER_OTLP_PROTOCOL", protocol)
	t.Setenv("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip")
	endpoint, spans := startReceiver(t, protocol)
	flags := []string{"--otlp-endpoint", endpoint, "--tip-size", "1MiB", "--election-timeout", "2s"}
	cluster := procstest.Start(t, procstest.Options{Binary: build(t), Flags: flags})
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()

	parent := trace.NewSpanContext(trace.SpanContextConfig{
		TraceID: trace.TraceID{1}, SpanID: trace.SpanID{2}, TraceFlags: trace.FlagsSampled, Remote: true,
	})
	missing := map[string]bool{}
	expect := func(span, node string) {
		missing[fmt.Sprint(span, " ", node, " ", parent.TraceID(), " ", parent.SpanID())] = true
	}
	for _, n := range cluster.Nodes {
		c := must.Get(client.Dial([]string{n.API}, client.Options{Nodes: client.GivenOnly}))
		defer c.Close()
		m := client.Message{Topic: "app/orders"}
		propagation.TraceContext{}.Inject(trace.ContextWithSpanContext(ctx, parent), client.Carrier{Headers: &m.Headers})
		must.Get(must.Get(c.Publisher(client.PublisherOptions{})).Publish(ctx, m).Wait(ctx))
		d := must.Get(must.Get(c.Subscribe(ctx, client.SubscribeOptions{Filters: []string{m.Topic}})).Next(ctx))
		if got := trace.SpanContextFromContext(propagation.TraceContext{}.Extract(ctx,
			client.Carrier{Headers: &d.Headers})); !got.Equal(parent) {
			t.Errorf("the subscriber got %v, want %v", got, parent)
		}
		status := must.Get(admin.New(c).Status(ctx, ""))
		expect("publish", status.NodeId)
		expect("deliver", status.NodeId)
	}
	expect("commit", "leader")
	for len(missing) > 0 {
		select {
		case s := <-spans:
			delete(missing, s)
		case <-ctx.Done():
			t.Fatalf("missing spans: %q", slices.Sorted(maps.Keys(missing)))
		}
	}
}

// startReceiver returns the URL of a receiver, and its spans as "name node trace parent".
func startReceiver(t *testing.T, protocol string) (string, <-chan string) {
	spans := make(chan string, 1000)
	sink := must.Get(consumer.NewTraces(func(_ context.Context, traces ptrace.Traces) error {
		for _, r := range traces.ResourceSpans().All() {
			id, _ := r.Resource().Attributes().Get("service.instance.id")
			for _, s := range r.ScopeSpans().At(0).Spans().All() {
				node := id.AsString()
				if s.Name() == "commit" { // an election may change the leader
					node = "leader"
				}
				spans <- fmt.Sprint(s.Name(), " ", node, " ", s.TraceID(), " ", s.ParentSpanID())
			}
		}
		return nil
	}))
	factory, address := otlpreceiver.NewFactory(), must.Get(procs.FreePorts(1))[0]
	config := factory.CreateDefaultConfig().(*otlpreceiver.Config)
	if protocol == "grpc" {
		config.Protocols.GRPC.GetOrInsertDefault().NetAddr.Endpoint = address
	} else {
		config.Protocols.HTTP.GetOrInsertDefault().ServerConfig.NetAddr.Endpoint = address
	}
	settings := receiver.Settings{
		ID: component.NewID(factory.Type()), TelemetrySettings: componenttest.NewNopTelemetrySettings(),
	}
	r := must.Get(factory.CreateTraces(t.Context(), settings, config, sink))
	must.Do(r.Start(t.Context(), componenttest.NewNopHost()))
	t.Cleanup(func() { must.Do(r.Shutdown(context.Background())) })
	return "http://" + address, spans
}
