package objectstore

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// proxy delays, counts and fails the requests to the S3 server. It shares the cores with the nodes, so it must be
// cheap: it leaves the responses to the kernel.
type proxy struct {
	server string // address
	down   atomic.Bool
	flaky  atomic.Bool // one request in failEvery fails

	flakyRequests atomic.Int64

	mu     sync.Mutex
	ranges map[string][][2]int64 // first and last byte of each read, by object
}

const failEvery = 100

// failures are the ways in which a single request fails. They take turns, and the connection is closed afterwards.
var failures = []func(p *proxy, node net.Conn, r *http.Request){
	(*proxy).breakOff,
	func(_ *proxy, node net.Conn, _ *http.Request) { _, _ = io.Copy(io.Discard, node) }, // hangs until the node gives up
	refusal(http.StatusServiceUnavailable, "SlowDown"),
	refusal(http.StatusInternalServerError, "InternalError"),
}

// refusal returns a failure that answers with an error of S3.
func refusal(status int, code string) func(*proxy, net.Conn, *http.Request) {
	return func(_ *proxy, node net.Conn, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		fmt.Fprintf(node, "HTTP/1.1 %d %s\r\nConnection: close\r\n\r\n<Error><Code>%s</Code></Error>",
			status, http.StatusText(status), code)
	}
}

// breakOff passes a request on, but returns only the first half of the response.
func (p *proxy) breakOff(node net.Conn, r *http.Request) {
	server, err := net.Dial("tcp", p.server)
	if err != nil {
		return
	}
	defer server.Close()

	r.Close = true // so that the response ends with the connection
	if r.Write(server) == nil {
		response, _ := io.ReadAll(server)
		_, _ = node.Write(response[:len(response)/2])
	}
}

// failed returns how many single requests have failed.
func (p *proxy) failed() int64 { return p.flakyRequests.Load() / failEvery }

// serve runs until the listener is closed.
func (p *proxy) serve(l net.Listener) {
	for c, err := l.Accept(); err == nil; c, err = l.Accept() {
		go p.forward(c)
	}
}

func (p *proxy) forward(node net.Conn) {
	defer node.Close()
	server, err := net.Dial("tcp", p.server)
	if err != nil {
		return
	}
	defer server.Close()
	go func() {
		_, _ = io.Copy(node, server)
		node.Close()
	}()
	for requests := bufio.NewReader(node); err == nil; {
		var r *http.Request
		if r, err = http.ReadRequest(requests); err != nil {
			return
		}
		if p.down.Load() {
			fmt.Fprint(node, "HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\n\r\n")
			return
		}

		// A new leader reads the fence's small record, and asks for up to 256 KiB. That is no part of a recovery.
		isData := !strings.Contains(r.URL.Path, "/fence/")
		var x [2]int64
		if n, _ := fmt.Sscanf(r.Header.Get("Range"), "bytes=%d-%d", &x[0], &x[1]); n == 2 && isData {
			p.mu.Lock()
			p.ranges[r.URL.Path] = append(p.ranges[r.URL.Path], x)
			p.mu.Unlock()
		}
		<-time.After(*latency)

		if p.flaky.Load() {
			if n := p.flakyRequests.Add(1); n%failEvery == 0 {
				failures[int(n/failEvery)%len(failures)](p, node, r)
				return
			}
		}
		err = r.Write(server)
	}
}

// take returns the reads since its last call, their bytes, and how many of them overlap an earlier one.
func (p *proxy) take() (requests, bytes, repeated int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, list := range p.ranges {
		slices.SortFunc(list, func(a, b [2]int64) int { return int(a[0] - b[0]) })
		end := int64(-1)
		for _, x := range list {
			if requests, bytes = requests+1, bytes+x[1]-x[0]+1; x[0] <= end {
				repeated++
			}
			end = max(end, x[1])
		}
	}
	clear(p.ranges)
	return requests, bytes, repeated
}
