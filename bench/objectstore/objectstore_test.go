// Package objectstore runs three nodes against a real S3-compatible server, and measures reads from it. Use `make objects`.
package objectstore

import (
	"context"
	"encoding/binary"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"log"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/disk"
	"chorale/internal/procs"
	"chorale/internal/wait"
)

var (
	chorale = flag.String("chorale", "", "the `binary` under test")
	server  = flag.String("versitygw", "", "the `binary` of the S3 server")
	history = flag.Int("history", 4096, "MiB of payloads to publish; the run needs 2.5 times as much disk space")
	local   = flag.Int("local", 205, "MiB of history on each node")
	latency = flag.Duration("latency", 20*time.Millisecond, "added to each request to the store")
	letters = flag.Int("letters", 256, "how many different bytes a payload has; 16 compresses to a half")
	rounds  = flag.Int("rounds", 3, "reads of each kind; the median counts")
)

const (
	payloadBytes = 1024
	subtrees     = 100 // each has 10 topics and 1 % of the messages
	accessKey    = "TESTACCESSKEY"
	secretKey    = "test-secret-key"
)

// proxy delays and counts the requests to the S3 server.
type proxy struct {
	next http.Handler
	down atomic.Bool

	mu     sync.Mutex
	ranges map[string][][2]int64 // first and last byte of each read, by object
}

func (p *proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if p.down.Load() {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	var x [2]int64
	if n, _ := fmt.Sscanf(r.Header.Get("Range"), "bytes=%d-%d", &x[0], &x[1]); n == 2 {
		p.mu.Lock()
		p.ranges[r.URL.Path] = append(p.ranges[r.URL.Path], x)
		p.mu.Unlock()
	}
	if wait.For(r.Context(), time.After(*latency)) {
		p.next.ServeHTTP(w, r)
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

type run struct {
	*testing.T
	*procs.Cluster
	proxy    *proxy
	flags    []string // for the object store
	messages uint64
}

func (r *run) check(err error) {
	r.Helper()
	if err != nil {
		r.PrintLogs(os.Stderr)
		r.Fatal(err)
	}
}

func (r *run) until(what string, done func() bool) {
	r.Helper()
	ctx, cancel := context.WithTimeout(r.Context(), time.Minute+time.Duration(*history)*50*time.Millisecond)
	defer cancel()
	if !wait.Until(ctx, 200*time.Millisecond, done) {
		r.check(fmt.Errorf("timed out waiting until %s", what))
	}
}

// startStore starts the S3 server and the proxy.
func (r *run) startStore() {
	ports, err := procs.FreePorts(1)
	r.check(err)
	dir := r.TempDir()
	r.check(os.Mkdir(filepath.Join(dir, "bucket"), 0o750))
	cmd := exec.CommandContext(r.Context(), *server, "--quiet", "--keep-alive", "--access", accessKey, "--secret", secretKey, "--port", ports[0], "posix", dir)
	cmd.Stderr = os.Stderr
	r.check(cmd.Start())
	r.Cleanup(func() { _ = cmd.Wait() })
	r.until("the S3 server listens", func() bool {
		c, err := net.Dial("tcp", ports[0])
		return err == nil && c.Close() == nil
	})
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: ports[0]})
	forward.Transport = &http.Transport{MaxIdleConnsPerHost: 256}
	forward.ErrorLog = log.New(io.Discard, "", 0) // nodes cancel requests when they stop
	r.proxy = &proxy{next: forward, ranges: map[string][][2]int64{}}
	front := httptest.NewServer(r.proxy)
	r.Cleanup(front.Close)
	r.Setenv("AWS_ACCESS_KEY_ID", accessKey)
	r.Setenv("AWS_SECRET_ACCESS_KEY", secretKey)
	r.flags = []string{"--object-store", "s3://bucket/history?region=us-east-1&endpoint=" + front.URL, "--local-history", fmt.Sprint(*local, "MiB")}
}

// restart restarts a node with more flags. That also empties its caches.
func (r *run) restart(n *procs.Node, flags ...string) {
	n.Stop()
	n.Flags = append(n.Flags, flags...)
	r.check(n.Start())
	r.check(n.AwaitReady(r.Context(), 0))
}

func (r *run) dial(nodes ...*procs.Node) *client.Client {
	c, err := procs.Dial(nodes...)
	r.check(err)
	r.Cleanup(func() { c.Close() })
	return c
}

func (r *run) status(n *procs.Node) *api.GetStatusResponse {
	c := r.dial(n)
	defer c.Close()
	s, err := c.Status(r.Context(), n.API)
	r.check(err)
	return s
}

// publish publishes the history. Message i goes to subtree i%subtrees, and its payload starts with i.
func (r *run) publish(c *client.Client, sent *atomic.Uint64) error {
	p, err := c.Publisher(client.PublisherOptions{})
	random, payload := rand.NewChaCha8([32]byte{}), make([]byte, payloadBytes)
	for i := uint64(0); i < r.messages && err == nil; i = sent.Add(1) {
		_, _ = random.Read(payload)
		for j := 0; *letters < 256 && j < len(payload); j++ {
			payload[j] %= byte(*letters)
		}
		binary.BigEndian.PutUint64(payload, i)
		topic := fmt.Sprintf("app/s%02d/t%d", i%subtrees, i/subtrees%10)
		err = p.PublishFunc(r.Context(), client.Message{Topic: topic, Payload: payload}, func(client.Ack, error) {})
	}
	if sent.Store(r.messages); err != nil {
		return err
	}
	return p.Close(r.Context())
}

// read reads a subtree, or everything if it is negative, and checks that exactly the published messages arrive.
func (r *run) read(c *client.Client, subtree int) (took time.Duration, bytes int64) {
	filter, next, step := "**", uint64(0), uint64(1)
	if subtree >= 0 {
		filter, next, step = fmt.Sprintf("app/s%02d/**", subtree), uint64(subtree), subtrees
	}
	begin := time.Now()
	s, err := c.Subscribe(r.Context(), client.SubscribeOptions{Filters: []string{filter}, UntilTip: true})
	if err != nil {
		r.Error(err)
		return 0, 0
	}
	defer s.Close()
	for m, err := range s.Messages(r.Context()) {
		if err != nil || binary.BigEndian.Uint64(m.Payload) != next {
			break
		}
		next, bytes = next+step, bytes+int64(len(m.Payload))
	}
	if next < r.messages {
		r.Errorf("%s: message %d is missing", filter, next)
	}
	return time.Since(begin), bytes
}

// files returns the size of a node's data files, and optionally removes them from the page cache.
func files(n *procs.Node, forget bool) (bytes int64) {
	dir := disk.OS(filepath.Join(n.Dir, "segments"))
	entries, _ := dir.List(".")
	for _, e := range entries {
		if bytes += e.Size(); !forget {
			continue
		}
		if f, err := dir.Open(e.Name()); err == nil {
			disk.Forget(f)
			f.Close()
		}
	}
	return bytes
}

// settle waits until the nodes keep no more than their limit, and have stopped using the store.
func (r *run) settle(nodes ...*procs.Node) {
	for _, n := range nodes {
		r.until(n.Name+" has moved its old files", func() bool {
			s := r.status(n)
			return files(n, false) <= int64(*local)<<20 && s.History.Job == 0 && s.History.MissingFiles == 0
		})
	}
	idle := 0
	r.until("the store is idle", func() bool {
		if requests, _, _ := r.proxy.take(); requests > 0 {
			idle = 0
		}
		idle++
		return idle > 5
	})
}

func median(d []time.Duration) time.Duration {
	slices.Sort(d)
	return d[len(d)/2].Round(time.Millisecond)
}

// compare reads subtrees from a node that has all files and from one that has few.
func (r *run) compare(all, few *procs.Node) {
	var fromDisk, fromPageCache, fromStore, fromCache []time.Duration
	for i := range *rounds {
		for _, times := range []*[]time.Duration{&fromDisk, &fromPageCache} {
			r.restart(all)
			files(all, times == &fromDisk)
			took, _ := r.read(r.dial(all), i)
			*times = append(*times, took)
		}
		r.restart(few)
		r.proxy.take()
		took, delivered := r.read(r.dial(few), i)
		requests, fetched, _ := r.proxy.take()
		s := r.status(few)
		cold := float64(delivered) * float64(s.ObjectStore.ColdBytes) / float64(s.History.Bytes)
		r.Logf("1 %% subtree: %d requests, %d bytes fetched for about %.0f bytes of cold payloads: %.3f", requests, fetched, cold, float64(fetched)/cold)
		if float64(fetched) > 1.2*cold {
			r.Error("want at most 1.2")
		}
		again, _ := r.read(r.dial(few), i)
		fromStore, fromCache = append(fromStore, took), append(fromCache, again)
	}
	r.Logf("1 %% subtree: %v from the store, %v from the cache, %v from the local disk, %v from the page cache", median(fromStore), median(fromCache), median(fromDisk), median(fromPageCache))

	r.restart(few)
	r.proxy.take()
	var clients sync.WaitGroup
	begin := time.Now()
	for range 32 {
		c := r.dial(few)
		clients.Go(func() { r.read(c, 50) })
	}
	clients.Wait()
	requests, fetched, repeated := r.proxy.take()
	if r.Logf("32 clients: %v, %d requests, %d bytes, %d repeated", time.Since(begin).Round(time.Millisecond), requests, fetched, repeated); repeated > 0 {
		r.Error("want each block to be fetched once")
	}
}

// outage checks that a node says since when the store fails, and recovers.
func (r *run) outage(n *procs.Node) {
	r.proxy.down.Store(true)
	ctx, cancel := context.WithTimeout(r.Context(), 15*time.Second)
	defer cancel()
	var failed error
	for _, failed = range r.dial(n).Explain(ctx, client.SubscribeOptions{Filters: []string{"app/s60/**"}}) {
	}
	problems := r.status(n).ObjectStore.Problems
	if r.Logf("during an outage: %v; %q", failed, problems); len(problems) == 0 {
		r.Error("the node reports no problem")
	}
	r.proxy.down.Store(false)
	r.read(r.dial(n), 60)
}

func (r *run) join() *procs.Node {
	n, err := r.NewNode("n4")
	r.check(err)
	r.Nodes, n.Flags = append(r.Nodes, n), append(n.Flags, r.flags...)
	begin := time.Now()
	r.check(n.Start())
	r.check(n.AwaitReady(r.Context(), r.messages))
	ready := time.Since(begin)
	r.read(r.dial(n), 70)
	served := time.Since(begin)
	r.settle(n)
	r.Logf("a new node is ready after %v, has served a subtree after %v, and copied %d MiB", ready.Round(time.Millisecond), served.Round(time.Millisecond), r.status(n).Fetch.ReceivedBytes>>20)
	return n
}

func TestObjectStore(t *testing.T) {
	if *server == "" {
		t.Skip("run make objects")
	}
	r, dir := &run{T: t, messages: uint64(*history) << 20 / payloadBytes}, t.TempDir()
	var err error
	if r.Cluster, err = procs.New(*chorale, dir, 3, "--tip-size", "4MiB", "--snapshot-size", "64MiB"); err != nil {
		t.Fatal(err)
	}
	r.startStore()
	defer r.Stop()
	r.check(r.Start(t.Context()))

	// The cluster gets the flags under load. The last node keeps all files for now, for comparison.
	var sent atomic.Uint64
	published, publisher, begin := make(chan error, 1), r.dial(r.Nodes...), time.Now()
	go func() { published <- r.publish(publisher, &sent) }()
	for i, flags := range [][]string{r.flags, r.flags, r.flags[:2]} {
		r.until("more is published", func() bool { return sent.Load() >= r.messages*uint64(i+1)/8 })
		r.restart(r.Nodes[i], flags...)
	}
	r.check(<-published)
	t.Logf("published %d MiB in %v", *history, time.Since(begin).Round(time.Second))
	r.settle(r.Nodes[:2]...)
	t.Logf("the old files had moved after %v", time.Since(begin).Round(time.Second))
	r.compare(r.Nodes[2], r.Nodes[0])
	r.outage(r.Nodes[0])
	r.restart(r.Nodes[2], r.flags...)
	r.settle(r.Nodes...)
	took, _ := r.read(r.dial(r.join()), -1)
	t.Logf("it delivers the whole history in %v", took.Round(time.Millisecond))
	for _, n := range r.Nodes {
		s := r.status(n)
		t.Logf("%s has %d of %d MiB; the store has %d MiB in %d objects", n.Name, files(n, false)>>20, s.History.Bytes>>20, s.ObjectStore.Bytes>>20, s.ObjectStore.Objects)
	}
	r.check(filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if strings.HasSuffix(path, ".log") || strings.HasSuffix(path, ".json") || strings.HasSuffix(path, "state.bin") {
			if b, _ := os.ReadFile(path); strings.Contains(string(b), accessKey) || strings.Contains(string(b), secretKey) {
				t.Errorf("%s has credentials", path)
			}
		}
		return nil // running nodes delete files
	}))
}
