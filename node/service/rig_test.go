package service

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"iter"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/node/admission/budget"
	"chorale/node/service/servicetest"

	"github.com/hashicorp/go-hclog"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// rig is a service with a replica in memory.
type rig struct {
	*servicetest.Node
	t       testing.TB
	service *Service
	root    *Caller // a caller without credentials, who has all rights
}

// newRig starts a node that accepts connections without TLS. It forms a cluster of one if bootstrap is true.
func newRig(t testing.TB, bootstrap bool) *rig {
	return newRigOn(t, servicetest.Solo(t, bootstrap))
}

func newRigOn(t testing.TB, node *servicetest.Node) *rig {
	t.Helper()
	r := &rig{Node: node, t: t}
	r.service = New(Options{
		Replica: r.Replica, Log: hclog.NewNullLogger(), ElectionTimeout: time.Second, Plaintext: true,
		Members: func() []*api.MemberStatus { return nil },
	})
	r.root = must.Get(r.service.Authenticate(t.Context(), Credentials{}, GetStatus))
	return r
}

// kindOf returns "" unless err is an *Error.
func kindOf(err error) Kind {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Kind
	}
	return ""
}

func adminOf(filter string) *api.Rights { return &api.Rights{Admin: []string{filter}} }

// token creates a child of the parent's token, and returns a caller that has it.
func (r *rig) token(parent *Caller, name string, rights *api.Rights) *Caller {
	return r.with(must.Get(CreateToken.Do(r.t.Context(), parent, &api.CreateTokenRequest{Name: name, Rights: rights})))
}

func (r *rig) with(s *api.TokenSecret) *Caller {
	return must.Get(r.service.Authenticate(r.t.Context(), Credentials{Authorization: "Bearer " + s.Secret}, GetStatus))
}

// responses is a streaming call from which a test pulls responses.
type responses[R any] struct{ next func() (*R, error, bool) }

// open prepares a streaming call. It runs only during calls of Recv.
func open[Q, R any](r *rig, call *Streaming[Q, R], s *Caller, q *Q) responses[R] {
	ctx, cancel := context.WithTimeout(r.t.Context(), servicetest.Timeout)
	next, stop := iter.Pull2(func(yield func(*R, error) bool) {
		more := true
		err := call.Do(ctx, s, q, func(response *R) error {
			more = more && yield(response, nil)
			return ctx.Err()
		})
		if more {
			yield(nil, cmp.Or(err, io.EOF))
		}
	})
	r.t.Cleanup(func() {
		cancel()
		stop()
	})
	return responses[R]{next}
}

// Recv returns the next response, which is valid until the next call. It returns io.EOF if the call has succeeded.
func (s responses[R]) Recv() (*R, error) {
	response, err, _ := s.next()
	return response, err
}

// finalError reads a stream to its end.
func finalError[R any](stream responses[R]) error {
	for {
		if _, err := stream.Recv(); err != nil {
			return err
		}
	}
}

// drain returns the payloads that a subscription delivers until it ends.
func (r *rig) drain(q *api.SubscribeRequest) (payloads [][]byte, err error) {
	err = Subscribe.Do(r.t.Context(), r.root, q, func(f *api.Frame) error {
		for record := range message.Records(f.RecordBytes()) {
			payloads = append(payloads, bytes.Clone(record.Payload()))
		}
		return nil
	})
	return payloads, err
}

// oneBatch is a Pipeline with a single batch.
type oneBatch struct {
	batch  []byte
	result *api.PublishResponse
}

func (*oneBatch) Accepted(string) error { return nil }

func (p *oneBatch) Receive(frame *api.BatchFrame) error {
	if p.batch == nil {
		return io.EOF
	}
	encoded := must.Get(api.Codec().Marshal(&api.PublishRequest{Batch: p.batch}))
	defer encoded.Free()
	p.batch = nil
	return api.Codec().Unmarshal(encoded, frame)
}

func (p *oneBatch) Send(result *api.PublishResponse) error {
	p.result = result
	return nil
}

// outcomes publishes a batch, and returns the kind of its error or of its outcomes.
func (r *rig) outcomes(s *Caller, batch []byte) string {
	p := &oneBatch{batch: batch}
	must.Get(0, Publish.Do(r.t.Context(), s, p))
	if p.result.Error != nil {
		return p.result.Error.Kind.String()
	}
	var kinds []string
	for _, o := range p.result.Outcomes {
		kinds = append(kinds, o.Kind.String())
	}
	return strings.Join(kinds, " ")
}

// metrics returns the values of a metric that a caller sees, by the value of the label "token".
func (r *rig) metrics(s *Caller, name string) map[string]float64 {
	values := map[string]float64{}
	for _, family := range must.Get(must.Get(GetMetrics.Do(r.t.Context(), s, nil)).Gather()) {
		if family.GetName() != name {
			continue
		}
		for _, m := range family.Metric {
			var token string
			for _, label := range m.Label {
				if label.GetName() == "token" {
					token = label.GetValue()
				}
			}
			values[token] = m.Gauge.GetValue()
		}
	}
	return values
}

// asRequest runs a handler as one HTTP request on a connection from Budget.Add, so that the budget counts it. The
// handler gets a copy of the caller for that request.
func asRequest(t testing.TB, conn net.Conn, s *Caller, handle func(context.Context, *Caller)) {
	server := &http.Server{
		HTTP2: &http.HTTP2Config{},
		Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			caller := *s
			caller.call = budget.OfRequest(r)
			caller.identify()
			handle(r.Context(), &caller)
		}),
	}
	budget.CountRequests(server)

	request := httptest.NewRequestWithContext(server.ConnContext(t.Context(), conn), "GET", "/", nil)
	server.Handler.ServeHTTP(httptest.NewRecorder(), request)
}
