// Package objectstore runs nodes against a real S3-compatible server, or against your own bucket, and measures reads
// from it. Use `make suite NAME=objects`.
package objectstore

import (
	"bytes"
	"context"
	"encoding/binary"
	"flag"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/disk"
	"chorale/internal/wait"
	"chorale/jepsen/procs"

	"golang.org/x/sync/errgroup"
)

var (
	chorale = flag.String("chorale", "", "the `binary` under test")
	server  = flag.String("versitygw", "", "the `binary` of the S3 server")
	bucket  = flag.String("bucket", "", "use the bucket at this `URL` instead, with your own credentials")
	history = flag.Int("history", 4096, "MiB of payloads to publish; the run needs 2.5 times as much disk space")
	local   = flag.Int("local", 205, "MiB of history on each node, at least 128")
	latency = flag.Duration("latency", 20*time.Millisecond, "added to each request to the store")
	letters = flag.Int("letters", 256, "how many different bytes a payload has; 16 compresses to a half")
	rounds  = flag.Int("rounds", 5, "reads of each kind; the median counts")
)

const (
	payloadBytes = 1024
	subtrees     = 100 // each has 10 topics and 1 % of the messages
	minLocal     = 128 // MiB; whatever its limit, a node keeps up to eight segments that wait for their first merge
)

type run struct {
	*testing.T
	*procs.Cluster
	store
	flags    []string // for the object store
	dir      string   // of the nodes
	local    int      // MiB on each node
	messages uint64   // in the history
	sent     atomic.Uint64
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
	s, err := admin.New(c).Status(r.Context(), n.API)
	r.check(err)
	return s
}

// inHistory reports whether message i belongs to the history.
func (r *run) inHistory(i uint64) bool { return i < r.messages }

// publish publishes the next messages while more returns true. Message i goes to subtree i%subtrees, and its
// payload starts with i.
func (r *run) publish(c *client.Client, more func(i uint64) bool) error {
	p, err := c.Publisher(client.PublisherOptions{})
	random, payload := rand.NewChaCha8([32]byte{}), make([]byte, payloadBytes)
	for i := r.sent.Load(); err == nil && more(i); i = r.sent.Add(1) {
		_, _ = random.Read(payload)
		for j := 0; *letters < 256 && j < len(payload); j++ {
			payload[j] %= byte(*letters)
		}
		binary.BigEndian.PutUint64(payload, i)
		topic := fmt.Sprintf("app/s%02d/t%d", i%subtrees, i/subtrees%10)
		err = p.PublishFunc(r.Context(), client.Message{Topic: topic, Payload: payload}, func(client.Ack, error) {})
	}
	if err != nil {
		return err
	}
	return p.Close(r.Context())
}

// read reads a subtree, or everything if it is negative, and checks that exactly the published messages arrive.
func (r *run) read(c *client.Client, subtree int) (took time.Duration, bytes int64) {
	return r.readBefore(c, subtree, r.messages)
}

// readBefore is like read, but stops before a message.
func (r *run) readBefore(c *client.Client, subtree int, end uint64) (took time.Duration, bytes int64) {
	filter, next, step := "**", uint64(0), uint64(1)
	if subtree >= 0 {
		filter, next, step = fmt.Sprintf("app/s%02d/**", subtree), uint64(subtree), subtrees
	}
	begin := time.Now()
	s, err := c.Subscribe(r.Context(), client.SubscribeOptions{Filters: []string{filter}, Until: client.AtTip()})
	if err != nil {
		r.Error(err)
		return 0, 0
	}
	defer s.Close()
	for m, err := range s.Messages(r.Context()) {
		if err != nil || binary.BigEndian.Uint64(m.Payload) != next {
			r.Errorf("%s: want message %d, got another one or an error: %v", filter, next, err)
			break
		}
		if next, bytes = next+step, bytes+int64(len(m.Payload)); next >= end {
			break
		}
	}
	if next < end {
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
			return files(n, false) <= int64(r.local)<<20 && s.History.Job == 0 && s.History.MissingFiles == 0
		})
	}
	idle := 0
	r.until("the store is idle", func() bool {
		if requests, _, _ := r.take(); requests > 0 {
			idle = 0
		}
		idle++
		return idle > 5
	})
}

// summary returns the median and the range.
func summary(d []time.Duration) string {
	slices.Sort(d)
	return fmt.Sprintf("%d ms (%d to %d)", d[len(d)/2].Milliseconds(), d[0].Milliseconds(), d[len(d)-1].Milliseconds())
}

// restartIdle restarts a node, and gives it time to finish the work of its start.
func (r *run) restartIdle(n *procs.Node) {
	r.restart(n)
	r.awaitIndexes(n)
	<-time.After(time.Second)
	r.take()
}

// compare reads subtrees from a node that has all files and from one that has few. It reads only the messages that are
// cold on the second node. A node has just started before its first read, so it has no block in its caches, and no
// index in memory.
func (r *run) compare(all, few *procs.Node) {
	var fromDisk, fromPageCache, fromStore, withIndexes, fromCache []time.Duration
	s := r.status(few)
	end := uint64(float64(s.History.DurableSeq) * float64(s.ObjectStore.ColdBytes) / float64(s.History.Bytes))
	measure := func(times *[]time.Duration, n *procs.Node, subtree int) int64 {
		took, bytes := r.readBefore(r.dial(n), subtree, end)
		*times = append(*times, took)
		return bytes
	}
	for i := range *rounds {
		for _, times := range []*[]time.Duration{&fromDisk, &fromPageCache} {
			r.restartIdle(all)
			files(all, times == &fromDisk)
			measure(times, all, i)
		}
		r.restartIdle(few)
		delivered := measure(&fromStore, few, i)
		requests, fetched, _ := r.take()
		ratio := float64(fetched) / float64(delivered)
		r.Logf("1 %% subtree: %d requests, %d bytes fetched for %d bytes of payloads: %.3f",
			requests, fetched, delivered, ratio)
		if ratio > 1.2 {
			r.Error("want at most 1.2")
		}
		measure(&fromCache, few, i)
		measure(&withIndexes, few, subtrees-1-i)
	}
	r.Logf("from the local disk: %s", summary(fromDisk))
	r.Logf("from the page cache: %s", summary(fromPageCache))
	r.Logf("from the store: %s", summary(fromStore))
	r.Logf("the same subtree again: %s", summary(fromCache))
	r.Logf("then another subtree: %s", summary(withIndexes))
}

// shareRequests checks that 32 clients share their requests.
func (r *run) shareRequests(few *procs.Node) {
	r.restartIdle(few)
	var clients sync.WaitGroup
	begin := time.Now()
	for range 32 {
		c := r.dial(few)
		clients.Go(func() { r.read(c, 50) })
	}
	clients.Wait()
	requests, fetched, repeated := r.take()
	r.Logf("32 clients: %v, %d requests, %d bytes, %d repeated",
		time.Since(begin).Round(time.Millisecond), requests, fetched, repeated)
	if repeated > 0 {
		r.Error("want each block to be fetched once")
	}
}

// outage checks that a node says since when the store fails, and that its reader continues afterwards.
func (r *run) outage(n *procs.Node) {
	if *bucket != "" {
		return
	}

	r.proxy.down.Store(true)
	var reader sync.WaitGroup
	c := r.dial(n)
	reader.Go(func() { r.read(c, 60) })
	defer reader.Wait()
	defer r.proxy.down.Store(false)

	r.until("the node reports the outage", func() bool { return len(r.status(n).ObjectStore.Problems) > 0 })
	r.Logf("during an outage: %q", r.status(n).ObjectStore.Problems)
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
	r.Logf("a new node is ready after %v, has served a subtree after %v, and copied %d MiB",
		ready.Round(time.Millisecond), served.Round(time.Millisecond), r.status(n).Fetch.ReceivedBytes>>20)
	return n
}

// checkNoCredentials takes a backup, and searches it and all files of the nodes for the
// credentials. It skips data files.
func (r *run) checkNoCredentials() {
	r.check(r.command("backup", filepath.Join(r.dir, "backup"), "--leave-in", r.url))
	r.check(r.command("objects", "--json"))
	r.check(r.command("status", "--json"))
	r.Stop()
	key := regexp.MustCompile(`[0-9a-f]{32}/[-0-9a-f]+\.seg\.[0-9]`)
	manifests := map[string]bool{}
	r.check(filepath.WalkDir(r.dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() || strings.HasSuffix(path, ".seg") {
			return err
		}
		b, err := os.ReadFile(path)
		if hasCredentials(b) {
			r.Errorf("%s has credentials", path)
		}
		if top, _, _ := strings.Cut(path[len(r.dir)+1:], "/"); !manifests[top] && (top == "backup" || top == "n1") {
			manifests[top] = key.Match(b)
		}
		return err
	}))
	if !manifests["backup"] || !manifests["n1"] {
		r.Errorf("the search can't read the manifests: %v", manifests)
	}
}

func hasCredentials(b []byte) bool {
	return slices.ContainsFunc([]string{"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"}, func(name string) bool {
		return os.Getenv(name) != "" && bytes.Contains(b, []byte(os.Getenv(name)))
	})
}

// command runs a command of chorale against the first node.
func (r *run) command(args ...string) error {
	out, err := exec.CommandContext(r.Context(), *chorale, append(args, "--addr", r.Nodes[0].API)...).CombinedOutput()
	if hasCredentials(out) {
		r.Errorf("chorale %s prints credentials", args[0])
	}
	if err != nil {
		return fmt.Errorf("chorale %s: %w: %s", args[0], err, out)
	}
	return nil
}

// newRun starts the S3 server, and prepares nodes with the given flags.
func newRun(t *testing.T, nodes int, flags ...string) *run {
	if *chorale == "" {
		t.Skip("run make suite NAME=objects")
	}
	r := &run{T: t, dir: t.TempDir()}
	var err error
	r.Cluster, err = procs.New(*chorale, r.dir, nodes, flags...)
	if err != nil {
		t.Fatal(err)
	}

	if *bucket == "" {
		r.startStore(t.TempDir())
	} else {
		r.useBucket()
	}
	t.Cleanup(r.Stop)
	return r
}

// startWith starts the nodes with more flags, which nodes that join later don't get.
func (r *run) startWith(flags ...string) {
	for _, n := range r.Nodes {
		n.Flags = append(n.Flags, flags...)
	}
	r.check(r.Start(r.Context()))
}

// start starts three nodes for a history of subtrees. They don't use the store yet. The sizes are in MiB.
func start(t *testing.T, history, local int) *run {
	if local < minLocal {
		t.Fatalf("-local is %d, want at least %d: a node can't keep less", local, minLocal)
	}
	r := newRun(t, 3, "--tip-size", "4MiB", "--snapshot-size", "64MiB")
	r.messages = uint64(history) << 20 / payloadBytes
	r.local = local
	r.flags = r.storeFlags(local)
	r.startWith()
	return r
}

func TestObjectStore(t *testing.T) {
	r := start(t, *history, *local)

	// The cluster gets the flags under load. The last node keeps all files for now, for comparison.
	published := make(chan error, 1)
	publisher := r.dial(r.Nodes...)
	begin := time.Now()
	go func() { published <- r.publish(publisher, r.inHistory) }()
	for i, flags := range [][]string{r.flags, r.flags, r.flags[:2]} {
		r.until("more is published", func() bool { return len(published) > 0 || r.sent.Load() >= r.messages*uint64(i+1)/8 })
		r.restart(r.Nodes[i], flags...)
	}
	r.check(<-published)
	t.Logf("published %d MiB in %v", *history, time.Since(begin).Round(time.Second))
	r.settle(r.Nodes[:2]...)
	t.Logf("the old files had moved after %v", time.Since(begin).Round(time.Second))
	r.compare(r.Nodes[2], r.Nodes[0])
	r.shareRequests(r.Nodes[0])
	r.outage(r.Nodes[0])
	r.restart(r.Nodes[2], r.flags...)
	r.settle(r.Nodes...)
	took, _ := r.read(r.dial(r.join()), -1)
	t.Logf("it delivers the whole history in %v", took.Round(time.Millisecond))
	for _, n := range r.Nodes {
		s := r.status(n)
		t.Logf("%s has %d of %d MiB; the store has %d MiB in %d objects",
			n.Name, files(n, false)>>20, s.History.Bytes>>20, s.ObjectStore.Bytes>>20, s.ObjectStore.Objects)
	}
	r.checkNoCredentials()
}

// TestBackToLocalDisks follows the steps in docs/how-to/object-store.md, while one client publishes and
// another reads old messages.
func TestBackToLocalDisks(t *testing.T) {
	r := start(t, 2*minLocal, minLocal)
	without := slices.Clone(r.Nodes[0].Flags)
	for _, n := range r.Nodes {
		r.restart(n, r.flags...)
	}
	c := r.dial(r.Nodes...)
	r.check(r.publish(c, r.inHistory))
	r.settle(r.Nodes...)

	var load errgroup.Group
	var done atomic.Bool
	stop := func() error { done.Store(true); return load.Wait() }
	defer stop()
	begin, reads := time.Now(), 0
	load.Go(func() error {
		return r.publish(c, func(i uint64) bool {
			<-time.After(time.Until(begin.Add(time.Duration(i-r.messages) * time.Second / 5000))) // 5,000 per second
			return !done.Load()
		})
	})
	load.Go(func() error {
		for ; !done.Load(); reads++ {
			r.read(c, reads%subtrees)
		}
		return nil
	})
	roll := func(flags []string) {
		for _, n := range r.Nodes {
			sent := r.sent.Load()
			n.Flags = flags
			r.restart(n)
			r.until("more is published", func() bool { return r.sent.Load() > sent+10_000 })
		}
	}
	roll(slices.Concat(without, r.flags[:2], []string{"--local-history", "all"}))
	for _, n := range r.Nodes {
		r.until(n.Name+" has all files", func() bool { return r.status(n).ObjectStore.ColdBytes == 0 })
	}
	r.until("verify finds no differences", func() bool { return r.command("verify") == nil })
	roll(without)
	r.proxy.down.Store(true)
	r.check(stop())
	t.Logf("back on local disks after %v, %d more messages and %d reads of a subtree",
		time.Since(begin).Round(time.Second), r.sent.Load()-r.messages, reads)
	r.messages = r.sent.Load()
	for _, n := range r.Nodes {
		r.read(r.dial(n), -1)
	}
	r.until("verify --deep finds no differences", func() bool { return r.command("verify", "--deep") == nil })
}
