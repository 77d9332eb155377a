package e2e

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/must"
	"chorale/jepsen/chaos/admin"
	"chorale/jepsen/chaos/traffic"
	"chorale/jepsen/check/judge"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/procstest"
)

// timeout limits everything that a healthy cluster must be able to do.
const timeout = 90 * time.Second

// smallFiles are flags with which a few rounds fill dozens of segments and overflow the tip.
var smallFiles = []string{"--segment-size", "256KiB", "--compact-fan-out", "8", "--tip-size", "1MiB"}

// cluster is a cluster under test and what its clients saw.
type cluster struct {
	*procs.Cluster
	t      *testing.T
	rng    *rand.Rand
	dialer traffic.Dialer // of rec's clients
	rec    *traffic.Record
	all    []*procs.Node // every node that ever existed
}

// newCluster starts three nodes on loopback. They require TLS, and the recorded clients have a token.
func newCluster(t *testing.T, binary string, flags ...string) *cluster {
	t.Helper()
	return start(t, procstest.Options{Binary: binary, Secure: true, Flags: flags})
}

func start(t *testing.T, o procstest.Options) *cluster {
	t.Helper()
	nodes := procstest.Start(t, o)
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	dialer, err := traffic.DialerFor(ctx, nodes)
	must.OK(t, err)

	c := &cluster{
		Cluster: nodes,
		t:       t,
		rng:     rand.New(rand.NewPCG(*seed, 7)),
		dialer:  dialer,
		rec:     traffic.NewRecord(traffic.OwnRoot, dialer),
		all:     slices.Clone(nodes.Nodes),
	}
	t.Cleanup(func() { // procstest stops only the current members
		isMember := func(n *procs.Node) bool { return slices.Contains(c.Nodes, n) }
		procs.Stop(slices.DeleteFunc(slices.Clone(c.all), isMember)...)
	})
	return c
}

func (c *cluster) context() (context.Context, context.CancelFunc) {
	return context.WithTimeout(c.t.Context(), timeout)
}

func (c *cluster) must(err error) {
	c.t.Helper()
	must.OK(c.t, err)
}

// eventually repeats try until it succeeds.
func (c *cluster) eventually(what string, try func(context.Context) error) {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	if err := admin.Eventually(ctx, func() error { return try(ctx) }); err != nil {
		c.t.Fatalf("%s: %v", what, err)
	}
}

func (c *cluster) dial(nodes ...*procs.Node) *client.Client {
	c.t.Helper()
	cl, err := procs.Dial(nodes...)
	c.must(err)
	return cl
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

func (c *cluster) killAndStart(nodes ...*procs.Node) {
	c.t.Helper()
	for _, n := range nodes {
		c.logf("kill %s", n.Name)
		c.must(n.Kill())
	}
	c.pause(time.Second)
	for _, n := range nodes {
		c.must(n.Start())
		c.pause(300 * time.Millisecond)
	}
}

// finalReaders is the ID of the first final reader. Each final reader reads everything from one node.
const finalReaders = 100

// read reads to the end of the stream.
func (c *cluster) read(r *traffic.Reader, nodes ...*procs.Node) {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	ended, err := c.rec.Session(ctx, r, true, nodes...)
	c.must(err)
	if !ended {
		c.t.Fatalf("reader %d didn't come to the end of the stream within %v", r.ID, timeout)
	}
}

// readAll reads everything from each node.
func (c *cluster) readAll() {
	c.t.Helper()
	c.awaitReady(c.Nodes...)
	for i, n := range c.Nodes {
		c.read(c.rec.FinalReader(finalReaders+i), n)
	}
}

// close waits for all answers.
func (c *cluster) close(p *traffic.Publisher) {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	c.must(p.Close(ctx))
}

// check judges what the clients saw. Invariants about which the test has no evidence stay unknown.
func (c *cluster) check() {
	c.t.Helper()
	e := judge.Evidence{History: c.rec.History(), Errors: c.rec.Errors()}
	for _, n := range c.Nodes {
		e.Nodes = append(e.Nodes, judge.Node{Name: n.Name})
	}
	checkVerdicts(c.t, judge.Judge(e), "durable", "reads", "replicas")
}

// checkVerdicts fails the test if any invariant is broken, or if one of the required ones is unknown.
func checkVerdicts(t *testing.T, j judge.Judgment, required ...string) {
	t.Helper()
	for _, v := range j.Verdicts {
		for _, f := range v.Findings {
			t.Errorf("%s: %s", v.Name, f.Text)
		}
		if v.Outcome == judge.Unknown && slices.Contains(required, v.Name) {
			t.Errorf("%s is unknown: %s", v.Name, v.WhyUnknown)
		}
	}
}
