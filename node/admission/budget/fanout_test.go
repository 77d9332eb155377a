//go:build !race

package budget_test

import (
	"bytes"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/node/service"
)

// pausedWriter calls a function when a handler has encoded a response, and the budget hasn't seen its bytes yet.
type pausedWriter struct {
	http.ResponseWriter
	pause func(response []byte)
}

func (w pausedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w pausedWriter) Write(b []byte) (int, error) {
	w.pause(b)
	return w.ResponseWriter.Write(b)
}

// byteCount is a writer that only counts.
type byteCount int

func (c *byteCount) Write(b []byte) (int, error) {
	*c += byteCount(len(b))
	return len(b), nil
}

// TestLargeMessageToManyReaders checks that package delivery calls Expect. On a busy machine, many handlers encode a
// message before the first of them writes it. The test forces that order by pausing each before its write.
func TestLargeMessageToManyReaders(t *testing.T) {
	const (
		readers      = 50
		payloadBytes = 900 << 10
		budgetBytes  = 64 << 20
		// A tenant's responses may take a quarter of the budget. A handler has the message as well as its encoding.
		allowedBytes = budgetBytes / 4 / 2
	)

	for _, target := range []string{"/v1/messages?filter=a/large", "/v1/load/a/large"} {
		runWithin(t, budgetBytes, func(r *rig) {
			large := &api.Message{Topic: "a/large", Payload: bytes.Repeat([]byte("x"), payloadBytes)}
			do(r, service.Send, &api.SendRequest{Messages: []*api.Message{large}})

			var encodedBytes atomic.Int64
			resume := make(chan struct{})
			r.beforeHTTPWrite = func(response []byte) {
				if len(response) >= payloadBytes {
					encodedBytes.Add(int64(len(response)))
					<-resume
				}
			}

			received := make([]byteCount, readers)
			for i := range received {
				r.open(r.http, r.get(target), &received[i])
			}
			time.Sleep(time.Second)
			if n := encodedBytes.Load(); n == 0 || n > allowedBytes {
				r.t.Errorf("%s: handlers hold %d KiB of responses, want up to %d KiB", target, n>>10, allowedBytes>>10)
			}

			close(resume)
			time.Sleep(time.Second)
			synctest.Wait()
			for i, n := range received {
				if n < payloadBytes {
					r.t.Fatalf("%s: reader %d got only %d bytes", target, i, n)
				}
			}
		})
	}
}
