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

// proxy delays and counts the requests to the S3 server. It shares the cores with the nodes, so it must be cheap: it
// leaves the responses to the kernel.
type proxy struct {
	server string // address
	down   atomic.Bool

	mu     sync.Mutex
	ranges map[string][][2]int64 // first and last byte of each read, by object
}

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
