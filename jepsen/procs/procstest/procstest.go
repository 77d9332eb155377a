// Package procstest starts clusters of real processes that last as long as a test or a benchmark.
package procstest

import (
	"cmp"
	"context"
	"path/filepath"
	"testing"
	"time"

	"chorale/internal/installed"
	"chorale/internal/must"
	"chorale/jepsen/procs"
)

// startTimeout is long enough for a machine that runs many other tests.
const startTimeout = 5 * time.Minute

// Options describe a cluster. The zero value means three nodes of this checkout, on loopback and without TLS.
type Options struct {
	Binary string       // "" calls Build
	Nodes  int          // on loopback; 0 means 3
	Hosts  []procs.Host // if not nil, one node runs on each of them instead
	Secure bool         // the nodes require TLS, with a new CA
	Flags  []string     // for chorale serve
	// Prepare, if not nil, is called for each node before its first start. Its cleanups run after the nodes have stopped.
	Prepare func(*procs.Node)
}

// Start starts a cluster, and waits until its nodes are ready and have a leader. Any error ends the test.
//
// When the test ends, the nodes in the cluster's field Nodes are stopped. If the test has failed, the ends of their
// logs are printed first.
func Start(t testing.TB, o Options) *procs.Cluster {
	t.Helper()
	if o.Binary == "" {
		o.Binary = Build(t)
	}

	var c *procs.Cluster
	var err error
	if o.Hosts != nil {
		c, err = procs.NewAt(o.Binary, t.TempDir(), o.Hosts, o.Flags...)
	} else {
		c, err = procs.New(o.Binary, t.TempDir(), cmp.Or(o.Nodes, 3), o.Flags...)
	}
	must.OK(t, err)

	if o.Prepare != nil {
		for _, n := range c.Nodes {
			o.Prepare(n)
		}
	}

	t.Cleanup(func() {
		if t.Failed() {
			c.PrintLogs(t.Output())
		}
		c.Stop()
	})

	if o.Secure {
		must.OK(t, c.Secure())
	}

	ctx, cancel := context.WithTimeout(t.Context(), startTimeout)
	defer cancel()
	must.OK(t, c.Start(ctx))
	return c
}

// Build compiles chorale, and returns the path of a binary that lasts as long as the test. It works only in Chorale's
// main module.
func Build(t testing.TB) string {
	t.Helper()
	installed.Program(t, "go")
	binary := filepath.Join(t.TempDir(), "chorale")
	must.OK(t, procs.Build(binary, ""))
	return binary
}
