package load

import (
	"context"
	"flag"
	"math"
	"slices"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/procstest"
)

// This file starts the real three-node clusters on which the benchmarks of this package run.

var built = flag.String("chorale", "", "the binary to measure, instead of one built from this checkout")

func program(b *testing.B) string {
	if *built != "" {
		return *built
	}
	return procstest.Build(b)
}

func startCluster(b *testing.B, secure bool, flags ...string) *procs.Cluster {
	flags = append([]string{"--tip-size", "64MiB", "--election-timeout", "1s"}, flags...)
	return procstest.Start(b, procstest.Options{Binary: program(b), Secure: secure, Flags: flags})
}

// tenant uses one subtree through the leader.
type tenant struct {
	root string
	conn *client.Client
}

func newTenant(b *testing.B, c *procs.Cluster, root string) tenant {
	leader := must.Get(c.Leader(b.Context()))
	o := must.Get(leader.ClientOptions())
	o.Nodes = client.GivenOnly
	conn := must.Get(client.Dial([]string{leader.API}, o))
	b.Cleanup(func() { conn.Close() })
	return tenant{root, conn}
}

func (t tenant) publish(ctx context.Context, o PublishOptions) (*Report, error) {
	o.Publishers = 1
	o.Topics = 1000
	o.Topic = t.root + "/new"
	o.Progress = func(int) {}
	return Publish(ctx, t.conn, o)
}

// settle waits until compaction no longer competes for the processors.
func (t tenant) settle(b *testing.B) {
	<-time.After(300 * time.Millisecond) // for the last segment
	wait.Until(b.Context(), 100*time.Millisecond, func() bool {
		return must.Get(admin.New(t.conn).Status(b.Context(), "")).History.Job == 0
	})
}

// samples has one value per round for each metric.
type samples map[string][]float64

func (s samples) add(unit string, v float64) { s[unit] = append(s[unit], v) }

func (s samples) report(b *testing.B) {
	for unit, v := range s {
		slices.Sort(v)
		b.ReportMetric(v[len(v)/2], unit)
		// The number of samples below the true median is binomial, with a standard deviation of √n/2.
		low := max(0, int(float64(len(v))/2-math.Sqrt(float64(len(v)))))
		b.Logf("%s: the median is between %.4g and %.4g, with about 95 %% confidence", unit, v[low], v[len(v)-1-low])
	}
}
