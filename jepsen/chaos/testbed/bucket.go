//go:build linux

package testbed

import (
	"io"
	"log"
	"net"
	"net/http"
	"slices"
	"sync"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"
)

// bucketKeys are the variables with which nodes and commands use the bucket. They override the user's own keys.
var bucketKeys = []string{"AWS_ACCESS_KEY_ID=chaos", "AWS_SECRET_ACCESS_KEY=chaos", "AWS_SESSION_TOKEN=", "NO_PROXY=*"}

// Interceptor handles a request to the object store. It can pass the request on to the working store.
type Interceptor func(w http.ResponseWriter, r *http.Request, store http.Handler)

// bucket is an object store with the API of S3. It keeps its objects in this program's memory.
// The tool serves it itself, so that the fault object-store can make requests fail, hang or lie.
type bucket struct {
	server http.Server
	store  http.Handler

	mu           sync.Mutex
	interceptors []*Interceptor
}

// open starts the store at an IP address, and returns the flags for nodes. They keep so little history that readers
// need the store even in a short run.
func (b *bucket) open(ip string) (flags []string, err error) {
	objects := s3mem.New()
	if err := objects.CreateBucket("chaos"); err != nil {
		return nil, err
	}
	listener, err := net.Listen("tcp", net.JoinHostPort(ip, "0"))
	if err != nil {
		return nil, err
	}

	b.store = gofakes3.New(objects, gofakes3.WithTimeSkewLimit(0)).Server()
	b.server.Handler = b
	b.server.ErrorLog = log.New(io.Discard, "", 0) // it complains about each download that a node abandons
	go b.server.Serve(listener)

	url := "s3://chaos/history?region=here&endpoint=http://" + listener.Addr().String()
	return []string{"--object-store", url, "--local-history", "512KiB"}, nil
}

// ServeHTTP implements http.Handler.
func (b *bucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	b.mu.Lock()
	active := slices.Clone(b.interceptors)
	b.mu.Unlock()

	if len(active) == 0 {
		b.store.ServeHTTP(w, r)
		return
	}
	(*active[len(active)-1])(w, r, b.store)
}

// Intercept passes all requests to the object store to i, until undo is called. If two faults overlap, the later one
// gets the requests.
func (c *Cluster) Intercept(i Interceptor) (undo func()) {
	b := &c.bucket
	b.mu.Lock()
	defer b.mu.Unlock()
	b.interceptors = append(b.interceptors, &i)
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.interceptors = slices.DeleteFunc(b.interceptors, func(other *Interceptor) bool { return other == &i })
	}
}
