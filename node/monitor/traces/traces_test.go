package traces

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/raftfsm"

	"github.com/hashicorp/go-hclog"
	collectorpb "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

const sampled = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"

func draft(traceparent string) message.Draft {
	return message.Draft{
		Headers: []message.Header{{Key: "by", Value: []byte("test")}, {Key: header, Value: []byte(traceparent)}},
	}
}

func name(uint32) string { return "a/\xff" }

// export returns an exporter that has sent what use adds, and the spans as text. The variables have the form
// NAME=VALUE.
func export(t *testing.T, status int, use func(*Exporter), variables ...string) (e *Exporter, spans []string) {
	var mu sync.Mutex
	receiver := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		var data tracepb.TracesData // it has the same encoding as a request
		body, _ := io.ReadAll(r.Body)
		if err := proto.Unmarshal(body, &data); err != nil || r.URL.Path != "/v1/traces" {
			t.Errorf("%s: %v", r.URL, err)
			return
		}
		for _, s := range data.ResourceSpans[0].ScopeSpans[0].Spans {
			if got := fmt.Sprintf("00-%x-%x-01", s.TraceId, s.ParentSpanId); got != sampled ||
				s.EndTimeUnixNano < s.StartTimeUnixNano {
				t.Errorf("wrong span: %v", s)
			}
			line := s.Name + s.Status.GetMessage()
			for _, a := range s.Attributes[1:] {
				line += fmt.Sprintf(" %s%.0d", a.Value.GetStringValue(), a.Value.GetIntValue())
			}
			spans = append(spans, line)
		}
		w.WriteHeader(status)
	}))
	defer receiver.Close()
	setenv(t, append(variables, "OTEL_EXPORTER_OTLP_TIMEOUT=600000", "OTEL_BSP_EXPORT_TIMEOUT=600000")...)
	e = New(Options{Endpoint: receiver.URL + "/", Log: hclog.NewNullLogger()})
	use(e)
	e.Close(t.Context())
	mu.Lock()
	defer mu.Unlock()
	return e, spans
}

func setenv(t *testing.T, variables ...string) {
	for _, v := range variables {
		name, value, _ := strings.Cut(v, "=")
		t.Setenv(name, value)
	}
}

// recent returns a padded record with a header traceparent.
func recent(traceparent string) []byte {
	return message.AppendPadded(nil, message.NewRecord(draft(traceparent), 0, 1, 0, time.Now().UnixNano()))
}

func TestSpans(t *testing.T) {
	var b message.Builder
	b.Add(0, message.Entry{Topic: "plain"}, message.Entry{Topic: "a", Draft: draft(sampled)})
	b.Add(0, message.Entry{Topic: "unsampled", Draft: draft(strings.TrimSuffix(sampled, "1") + "0")})
	b.Add(0, message.Entry{Topic: "b", Draft: draft(sampled)})
	batch := b.Encode(nil, message.ProducerID{})
	var records []byte
	for seq, age := range []time.Duration{2 * maxAge, 0, -time.Hour} {
		records = message.AppendPadded(records,
			message.NewRecord(draft(sampled), 0, uint64(seq+1), 0, time.Now().Add(-age).UnixNano()))
	}
	calls := 0
	done := func([]raftfsm.Outcome, error) { calls++ }
	_, got := export(t, http.StatusOK, func(e *Exporter) {
		e.Publish("publish", batch, done)([]raftfsm.Outcome{
			{Kind: raftfsm.Stored, AtomicBatches: 2}, {Kind: raftfsm.ConditionFailed, AtomicBatches: 1},
		}, nil)
		e.Publish("commit", batch, done)(nil, errors.New(": no leader"))
		e.Publish("invalid", batch[:len(batch)-1], done)(nil, message.ErrCorrupt)
		e.Deliver(records, name)
	})
	want := []string{
		"publish a STORED", "publish b " + api.Outcome_CONDITION_FAILED.String(),
		"commit: no leader a", "commit: no leader b", "deliver a/? 2", "deliver a/? 3",
	}
	if !slices.Equal(got, want) || calls != 3 {
		t.Errorf("got %q and %d results, want %q and 3", got, calls, want)
	}

	var off *Exporter
	if n := testing.AllocsPerRun(10, func() {
		off.Publish("publish", batch, done)(nil, nil)
		off.Deliver(records, name)
	}); n > 0 {
		t.Errorf("%v allocations without an exporter", n)
	}
}

func TestSamplers(t *testing.T) {
	records := slices.Concat(recent(sampled), recent(strings.TrimSuffix(sampled, "1")+"0"), recent("no parent"))
	for sampler, want := range map[string]int{"": 1, "parentbased_always_off": 1, "always_on": 2, "always_off": 0} {
		t.Run(sampler, func(t *testing.T) {
			var variables []string
			if sampler != "" {
				variables = append(variables, "OTEL_TRACES_SAMPLER="+sampler)
			}
			e, spans := export(t, http.StatusOK, func(e *Exporter) { e.Deliver(records, name) }, variables...)
			if len(spans) != want || e.pending.Load() != 0 {
				t.Errorf("got %q, want %d spans; %d count as pending", spans, want, e.pending.Load())
			}
		})
	}
}

func TestRefusedSpansCountAsDropped(t *testing.T) {
	e, _ := export(t, http.StatusBadRequest, func(e *Exporter) { e.Deliver(slices.Repeat(recent(sampled), 3), name) })
	if e.Dropped() != 3 || e.pending.Load() != 0 {
		t.Errorf("%d spans count as dropped and %d as pending, want 3 and 0", e.Dropped(), e.pending.Load())
	}
}

// TestRedirect checks that the keys in the headers reach no other server, and that the spans count as lost.
func TestRedirect(t *testing.T) {
	other := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("another server got a %s with the key %q", r.Method, r.Header.Get("X-Key"))
	}))
	defer other.Close()
	setenv(t, "OTEL_EXPORTER_OTLP_HEADERS=x-key=secret")
	for _, status := range []int{http.StatusFound, http.StatusTemporaryRedirect} {
		receiver := httptest.NewServer(http.RedirectHandler(other.URL, status))
		defer receiver.Close()
		e := New(Options{Endpoint: receiver.URL, Log: hclog.NewNullLogger()})
		e.Deliver(recent(sampled), name)
		e.Close(t.Context())
		if e.Dropped() != 1 {
			t.Errorf("status %d: %d spans count as dropped, want 1", status, e.Dropped())
		}
	}
}

func TestMalformedHeadersStaySecret(t *testing.T) {
	for _, variable := range []string{"OTEL_EXPORTER_OTLP_HEADERS", "OTEL_EXPORTER_OTLP_TRACES_HEADERS"} {
		for _, headers := range []string{"x-key: secret", "a=b,Authorization: Basic secret==", "x-key=secret%"} {
			t.Setenv(variable, headers)
			var log strings.Builder
			e := New(Options{Endpoint: "http://127.0.0.1:1", Log: hclog.New(&hclog.LoggerOptions{Output: &log})})
			if e != nil || !strings.Contains(log.String(), variable) || strings.Contains(log.String(), "secret") {
				t.Errorf("%s=%s: the log has %s", variable, headers, &log)
			}
		}
		t.Setenv(variable, "")
	}
}

// TestHangingReceiver checks that messages don't wait for a receiver, and that their spans don't pile up.
func TestHangingReceiver(t *testing.T) {
	answer := make(chan struct{})
	receiver := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-answer }))
	defer receiver.Close()
	setenv(t, "OTEL_EXPORTER_OTLP_TIMEOUT=600000", "OTEL_BSP_EXPORT_TIMEOUT=600000")
	e := New(Options{Endpoint: receiver.URL, Log: hclog.NewNullLogger()})
	e.Deliver(slices.Repeat(recent(sampled), maxPending+3), name)
	close(answer)
	e.Close(t.Context())
	if e.Dropped() != 3 {
		t.Errorf("%d spans count as dropped, want 3", e.Dropped())
	}
}

// TestOnlyOnRequest checks what turns tracing on and off.
func TestOnlyOnRequest(t *testing.T) {
	const endpoint = "OTEL_EXPORTER_OTLP_ENDPOINT=http://a "
	serve, flag := Options{FromEnvironment: true}, Options{Endpoint: "http://b"}
	for _, c := range []struct {
		options   Options
		variables string
		want      bool
	}{
		{serve, "OTEL_SERVICE_NAME=x", false},
		{serve, endpoint, true},
		{serve, "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT=http://a OTEL_EXPORTER_OTLP_PROTOCOL=grpc", true},
		{serve, "OTEL_TRACES_EXPORTER=console,OTLP", true},
		{serve, endpoint + "OTEL_TRACES_EXPORTER=zipkin", false},
		{serve, endpoint + "OTEL_EXPORTER_OTLP_PROTOCOL=carrier/pigeon", false},
		{Options{}, endpoint, false}, // the variables of a program that embeds a node
		{flag, "", true},
		{flag, "OTEL_SDK_DISABLED=TRUE", false},
	} {
		t.Run(c.variables, func(t *testing.T) {
			setenv(t, strings.Fields(c.variables)...)
			c.options.Log = hclog.NewNullLogger()
			e := New(c.options)
			if e != nil {
				e.Close(t.Context())
			}
			if on := e != nil; on != c.want {
				t.Errorf("%+v: tracing is on: %v", c.options, on)
			}
		})
	}
}

// collector is a receiver for gRPC. It passes on the attributes of each request's source.
type collector struct {
	collectorpb.UnimplementedTraceServiceServer
	sources chan string
}

func (c collector) Export(
	_ context.Context, q *collectorpb.ExportTraceServiceRequest,
) (*collectorpb.ExportTraceServiceResponse, error) {
	var source []string
	for _, a := range q.ResourceSpans[0].Resource.Attributes {
		source = append(source, a.Key+"="+a.Value.GetStringValue())
	}
	c.sources <- strings.Join(source, " ")
	return new(collectorpb.ExportTraceServiceResponse), nil
}

// TestGRPC also checks that the variables can rename the source of the spans.
func TestGRPC(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server, sources := grpc.NewServer(), make(chan string, 1)
	collectorpb.RegisterTraceServiceServer(server, collector{sources: sources})
	go server.Serve(listener)
	defer server.Stop()
	setenv(t, "OTEL_EXPORTER_OTLP_PROTOCOL=grpc", "OTEL_EXPORTER_OTLP_COMPRESSION=gzip", "OTEL_SERVICE_NAME=bus",
		"OTEL_EXPORTER_OTLP_TIMEOUT=600000", "OTEL_BSP_EXPORT_TIMEOUT=600000")
	e := New(Options{Endpoint: "http://" + listener.Addr().String(), Node: "n1", Version: "v", Log: hclog.Default()})
	e.Deliver(recent(sampled), name)
	e.Close(t.Context())
	close(sources)
	if got, want := <-sources, "service.instance.id=n1 service.name=bus service.version=v"; got != want {
		t.Errorf("got the source %q, want %q", got, want)
	}
}
