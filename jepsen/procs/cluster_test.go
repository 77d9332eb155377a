package procs

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"chorale/internal/procs"
	"chorale/jepsen/check"
	"chorale/jepsen/history"
)

// timeout limits everything that a healthy cluster must be able to do.
const timeout = 90 * time.Second

// smallFiles are flags with which a few rounds fill dozens of segments and overflow the tip.
var smallFiles = []string{"--segment-size", "256KiB", "--tip-size", "1MiB"}

// cluster is a cluster under test and what its clients saw.
type cluster struct {
	*procs.Cluster
	t   *testing.T
	rng *rand.Rand
	rec *record
	all []*procs.Node // every node that ever existed
}

// newCluster starts three nodes on loopback.
func newCluster(t *testing.T, binary string, flags ...string) *cluster {
	t.Helper()
	skipIfHistory(t)
	c, err := procs.New(binary, t.TempDir(), 3, flags...)
	if err != nil {
		t.Fatal(err)
	}
	return start(t, c)
}

func skipIfHistory(t *testing.T) {
	if *historyFile != "" {
		t.Skip("-history checks a recorded history only")
	}
}

func start(t *testing.T, nodes *procs.Cluster) *cluster {
	t.Helper()
	c := &cluster{Cluster: nodes, t: t, rng: rand.New(rand.NewPCG(*seed, 7)), rec: &record{bodies: map[uint64][]byte{}}, all: slices.Clone(nodes.Nodes)}
	t.Cleanup(func() {
		if t.Failed() {
			c.PrintLogs(os.Stderr)
		}
		procs.Stop(c.all...)
	})
	ctx, cancel := c.context()
	defer cancel()
	c.must(c.Start(ctx))
	return c
}

func (c *cluster) context() (context.Context, context.CancelFunc) {
	return context.WithTimeout(c.t.Context(), timeout)
}

func (c *cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// eventually repeats try until it succeeds.
func (c *cluster) eventually(what string, try func(context.Context) error) {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	for last := error(nil); ; time.Sleep(50 * time.Millisecond) {
		err := try(ctx)
		if err == nil {
			return
		}
		if ctx.Err() != nil { // then err may only say that
			if last == nil {
				last = err
			}
			c.t.Fatalf("%s: not within %v: %v", what, timeout, last)
		}
		last = err
	}
}

// logf logs an event and records it in the history.
func (c *cluster) logf(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	c.t.Log(text)
	c.rec.Fault(time.Now().UnixNano(), text)
}

func (c *cluster) leader() *procs.Node {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	n, err := c.Leader(ctx)
	c.must(err)
	return n
}

// awaitReady waits until nodes are ready.
func (c *cluster) awaitReady(nodes ...*procs.Node) {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	for _, n := range nodes {
		c.must(n.AwaitReady(ctx, 0))
	}
}

// shuffled returns the members in random order.
func (c *cluster) shuffled() []*procs.Node {
	out := slices.Clone(c.Nodes)
	c.rng.Shuffle(len(out), func(i, j int) { out[i], out[j] = out[j], out[i] })
	return out
}

// pause waits for a random time.
func (c *cluster) pause(longest time.Duration) {
	time.Sleep(time.Duration(c.rng.Int64N(int64(longest))))
}

// finalReaders is the number of the first final reader. Each final reader reads everything from one node.
const finalReaders = 100

// readAll reads everything from each node.
func (c *cluster) readAll() {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	for i, n := range c.Nodes {
		c.must(n.AwaitReady(ctx, c.rec.acknowledged()))
		_, err := c.rec.read(ctx, session{reader: finalReaders + i, filters: []string{"**"}, untilTip: true}, n)
		c.must(err)
	}
}

// check checks the history. It keeps the history if there are findings.
func (c *cluster) check() {
	c.t.Helper()
	h := c.rec.History()
	checkHistory(c.t, h)
	for i, err := range c.rec.errors() {
		if i < 10 {
			c.t.Errorf("a client got the error: %v", err)
		}
	}
	dir := *keep
	if dir == "" && c.t.Failed() {
		dir = os.TempDir()
	}
	if dir == "" {
		return
	}
	name := filepath.Join(dir, fmt.Sprintf("chorale-history-%d.json", time.Now().Unix()))
	f, err := os.Create(name)
	c.must(err)
	c.must(json.NewEncoder(f).Encode(h))
	c.must(f.Close())
	c.t.Logf("to check the history again: go test ./jepsen/procs -run TestHistory -v -args -history %s", name)
}

func checkHistory(t *testing.T, h *history.History) {
	t.Helper()
	streams := map[int][]history.Message{}
	for _, r := range h.Reads {
		if r.Reader >= finalReaders && r.Reader < otherReaders {
			streams[r.Reader-finalReaders] = append(streams[r.Reader-finalReaders], r.Messages...)
		}
	}
	found := check.All(h, streams[0])
	for i := 1; i < len(streams); i++ {
		found = append(found, check.Same("n1", streams[0], fmt.Sprintf("n%d", i+1), streams[i])...)
	}
	if len(streams) < 2 {
		t.Errorf("the history has the streams of %d nodes, want at least 2", len(streams))
	}
	acknowledged := 0
	for _, a := range h.Attempts {
		if a.Result == history.Stored || a.Result == history.Duplicate {
			acknowledged++
		}
	}
	t.Logf("%d messages sent, %d acknowledged, %d stored on each of %d nodes, %d findings",
		len(h.Units), acknowledged, len(streams[0]), len(streams), len(found))
	for _, f := range found {
		t.Error(f)
	}
}

// TestHistory checks a recorded history again.
func TestHistory(t *testing.T) {
	if *historyFile == "" {
		t.Skip("there is no -history")
	}
	f, err := os.Open(*historyFile)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	var h history.History
	if err := json.NewDecoder(f).Decode(&h); err != nil {
		t.Fatal(err)
	}
	checkHistory(t, &h)
}
