//go:build !race

package budget_test

import (
	"bytes"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/internal/must"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// TestAbandonedCalls has a faulty client that begins calls, and sends nothing more. They must count while they are
// open. When it cancels them, nothing may stay, although its connection does.
func TestAbandonedCalls(t *testing.T) {
	const rounds, callsPerRound = 20, 50

	for name, c := range map[string]struct {
		port         func(*rig) port
		method, path string
	}{
		"gRPC call without its request": {func(r *rig) port { return r.grpc }, "POST", api.Messages_Send_FullMethodName},
		"HTTP request without its body": {func(r *rig) port { return r.http }, "POST", "/v1/messages"},
		"HTTP subscription":             {func(r *rig) port { return r.http }, "GET", "/v1/messages?filter=a"},
	} {
		run(t, func(r *rig) {
			out := http2.NewFramer(r.open(c.port(r), []byte(http2.ClientPreface), io.Discard), nil)
			must.OK(r.t, out.WriteSettings())
			head := r.head(c.method, c.path)

			var before usage
			for round := range rounds {
				streams := numbered(callsPerRound, func(i int) uint32 { return uint32(2*(round*callsPerRound+i) + 1) })
				for _, id := range streams {
					must.OK(r.t, out.WriteHeaders(http2.HeadersFrameParam{
						StreamID: id, BlockFragment: head, EndHeaders: true, EndStream: c.method == "GET",
					}))
				}
				open := r.usageWithCalls(name, callsPerRound)

				for _, id := range streams {
					must.OK(r.t, out.WriteRSTStream(id, http2.ErrCodeCancel))
				}
				canceled := r.usageWithCalls(name, 0)

				if round == 0 { // the first calls of a process fill the caches of the libraries
					before = canceled
					continue
				}
				r.compare(name+", open", open, before)
				if charged := r.compare(name+", canceled", canceled, before); charged > slackBytes {
					r.t.Errorf("%s: %d bytes are still charged", name, charged)
				}
			}
		})
	}
}

// head returns the headers of a request with a token. They refer to no earlier ones, so a connection can repeat them.
func (r *rig) head(method, path string) []byte {
	fields := []string{
		":method", method, ":scheme", "http", ":authority", "localhost", ":path", path,
		"content-type", "application/grpc", api.AuthorizationKey, "Bearer " + r.secret,
	}

	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for pair := range slices.Chunk(fields, 2) {
		must.OK(r.t, encoder.WriteField(hpack.HeaderField{Name: pair[0], Value: pair[1], Sensitive: true}))
	}
	return block.Bytes()
}

// usageWithCalls waits until the node is idle, and checks how many calls its only connection has.
func (r *rig) usageWithCalls(what string, want int) usage {
	r.t.Helper()
	time.Sleep(time.Second)
	synctest.Wait()

	if s := r.budget.Status(); s.Open != 1 || s.Calls != want {
		r.t.Fatalf("%s: %d connections have %d calls, want one with %d", what, s.Open, s.Calls, want)
	}
	return r.usage()
}
