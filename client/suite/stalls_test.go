package suite

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"

	"chorale/internal/must"
)

// stalls breaks streams in ways that leave the node reachable. A client must not wait in silence: it resumes, or warns.
// The Go client doesn't use HTTP. Its own tests have a node whose streams fail after their first response.
func stalls(s *scene) {
	if _, usesGRPC := s.dial().(goDriver); usesGRPC {
		return
	}
	m := s.put(s.message("t", "a"))

	var damaged atomic.Bool
	d, _ := s.throughProxy(func(w http.ResponseWriter, response *http.Response) {
		if damaged.Swap(true) {
			io.Copy(flushing{w}, response.Body)
		} else {
			sendWithLongChunk(w, response)
		}
	})
	s.receive(follow(d, reading{Filter: m.Topic}), m)

	// Each stream opens and then fails, as it does if the only node has a damaged file.
	d, address := s.throughProxy(func(w http.ResponseWriter, response *http.Response) {
		flushing{w}.Write(readFrame(response.Body))
		panic(http.ErrAbortHandler)
	})
	follow(d, reading{Filter: m.Topic})
	s.await("a warning about the node", func() bool { return logs.count(address) > 0 })
}

// throughProxy returns a client without callbacks, and the address of its proxy. The proxy lets send pass on the body
// of each stream.
func (s *scene) throughProxy(send func(http.ResponseWriter, *http.Response)) (_ driver, address string) {
	node := newHTTPDriver(s.settings, false)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		response := forward(node, w, r)
		defer response.Body.Close()
		if strings.HasSuffix(response.Header.Get("Content-Type"), "frames") {
			send(w, response)
		} else {
			w.WriteHeader(response.StatusCode)
			io.Copy(w, response.Body)
		}
	}))
	s.t.Cleanup(server.Close) // the client has ended by then, together with the test's context

	return s.newDriver(&settings{
		t: s.t, ctx: s.ctx, binary: s.binary, http: []string{server.URL}, token: s.token,
		tuning: tuning{GivenOnly: true, NoCallbacks: true},
	}), server.Listener.Addr().String()
}

// sendWithLongChunk sends each frame as an HTTP chunk, but flips a bit in the size of the second one. The node's
// heartbeats keep the connection alive, and would take hours to fill that chunk.
func sendWithLongChunk(w http.ResponseWriter, response *http.Response) {
	connection, _, err := http.NewResponseController(w).Hijack()
	must.Do(err)
	defer connection.Close()

	_, err = fmt.Fprintf(connection, "HTTP/1.1 200 OK\r\nContent-Type: %s\r\nTransfer-Encoding: chunked\r\n\r\n",
		response.Header.Get("Content-Type"))
	for chunk := 1; err == nil; chunk++ {
		frame := readFrame(response.Body)
		size := len(frame)
		if chunk == 2 {
			size ^= 512 << 10
		}
		_, err = fmt.Fprintf(connection, "%x\r\n%s\r\n", size, frame)
	}
}

// flushing sends each write at once.
type flushing struct{ w http.ResponseWriter }

func (f flushing) Write(b []byte) (int, error) {
	defer http.NewResponseController(f.w).Flush()
	return f.w.Write(b)
}
