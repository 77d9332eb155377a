package node

import (
	"bufio"
	"io"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/must"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc/test/bufconn"
)

// TestIdleHTTPConnection checks that a connection may be idle for idleLimit and no longer, whether it was used or not.
func TestIdleHTTPConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, listener := newHTTPServer(http.NotFoundHandler(), hclog.NewNullLogger()), bufconn.Listen(4096)
		go server.Serve(listener)
		defer server.Close()
		for requests := range 3 {
			conn := must.Get(listener.Dial())
			responses := bufio.NewReader(conn)
			for range requests {
				must.Get(io.WriteString(conn, "GET / HTTP/1.1\r\nHost: node\r\n\r\n"))
				must.Get(io.ReadAll(must.Get(http.ReadResponse(responses, nil)).Body))
				synctest.Wait() // or bufconn can apply the deadline that ends this request to the next one
			}
			since := time.Now()
			must.Get(io.ReadAll(responses))
			if idle := time.Since(since); idle != idleLimit {
				t.Errorf("after %d requests, the connection was closed after %v, want %v", requests, idle, idleLimit)
			}
		}
	})
}
