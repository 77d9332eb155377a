package objectstore

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"chorale/jepsen/procs"
	"chorale/segments/objects/cold"
	"chorale/segments/objects/s3"
)

// The nodes use either an S3 server that the suite starts behind a proxy, or the user's bucket. They reach that bucket
// directly, because their way to it (TLS, region, credentials) is what the user wants to test. So the suite can't make
// it fail, and takes the number of requests from the nodes.

// store is the object store of a run.
type store struct {
	url   string
	proxy *proxy // gets no requests with -bucket

	requests, fetched int64 // what the nodes had reported at the last call of take
}

// storeFlags returns the flags of a node that uses the store, and keeps some MiB of history on its disk.
func (s *store) storeFlags(local int) []string {
	return []string{"--object-store", s.url, "--local-history", fmt.Sprint(local, "MiB")}
}

// startStore starts the S3 server and the proxy.
func (r *run) startStore(dir string) {
	const accessKey, secretKey = "TESTACCESSKEY", "test-secret-key"
	r.Setenv("AWS_ACCESS_KEY_ID", accessKey)
	r.Setenv("AWS_SECRET_ACCESS_KEY", secretKey)

	ports, err := procs.FreePorts(1)
	r.check(err)
	r.check(os.Mkdir(filepath.Join(dir, "bucket"), 0o750))
	cmd := exec.CommandContext(r.Context(), *server, "--quiet", "--keep-alive", "--access", accessKey, "--secret",
		secretKey, "--port", ports[0], "posix", dir)
	// The server shares the cores with the nodes. By default, it allocates 1 MiB for each request, and needs more
	// CPU time than they do.
	cmd.Env = append(os.Environ(), "VGW_POSIX_IO_BUFFER_SIZE=65536", "GOGC=400")
	cmd.Stderr = os.Stderr
	r.check(cmd.Start())
	r.Cleanup(func() { _ = cmd.Wait() })
	r.until("the S3 server listens", func() bool {
		c, err := net.Dial("tcp", ports[0])
		return err == nil && c.Close() == nil
	})

	front, err := net.Listen("tcp", "127.0.0.1:0")
	r.check(err)
	r.Cleanup(func() { front.Close() })
	r.proxy = &proxy{server: ports[0], ranges: map[string][][2]int64{}}
	go r.proxy.serve(front)
	r.url = "s3://bucket/history?region=us-east-1&endpoint=http://" + front.Addr().String()
}

// useBucket chooses a new prefix in the user's bucket, and deletes its objects at the end of the test.
func (r *run) useBucket() {
	u, err := url.Parse(*bucket)
	r.check(err)
	u = u.JoinPath("chorale-suite-" + strings.ToLower(rand.Text()))
	raw, err := s3.Open(u)
	r.check(err)
	objects := cold.Uncached(raw) // it repeats failed requests
	r.Cleanup(objects.Close)
	if _, err := objects.List(r.Context(), "."); err != nil {
		r.Fatalf("can't list the bucket: %v. Check its URL and your credentials", err)
	}

	r.url = u.String()
	r.proxy = new(proxy)
	r.Logf("using %s, without outages or failed requests", r.url)
	r.Cleanup(func() {
		ctx := context.Background() // that of the test has ended
		sizes, err := objects.List(ctx, ".")
		for key := range sizes {
			if err == nil {
				err = objects.Delete(ctx, key)
			}
		}
		if err != nil {
			r.Errorf("objects are left in %s: %v. Delete them yourself", r.url, err)
		}
	})
}

// take is like proxy.take, but also works with -bucket. It then finds no repeated reads.
func (r *run) take() (requests, bytes, repeated int64) {
	if *bucket == "" {
		return r.proxy.take()
	}

	before := r.store
	r.requests, r.fetched = 0, 0
	for _, n := range r.Nodes {
		s := r.status(n).GetObjectStore()
		r.requests += int64(s.GetRequests())
		r.fetched += int64(s.GetFetchedBytes())
	}
	return r.requests - before.requests, r.fetched - before.fetched, 0
}

// awaitIndexes waits until a node has cached the indexes of all its cold files.
func (r *run) awaitIndexes(n *procs.Node) {
	r.until(n.Name+" has cached the indexes", func() bool {
		response, err := http.Get("http://" + n.HTTP + "/metrics")
		r.check(err)
		defer response.Body.Close()
		metrics, err := io.ReadAll(response.Body)
		r.check(err)
		return strings.Contains(string(metrics), "\nchorale_object_store_uncached_index_bytes 0\n")
	})
}
