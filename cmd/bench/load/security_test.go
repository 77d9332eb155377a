package load

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/procstest"
)

// The benchmarks in this file compare variants in alternating rounds on real three-node clusters. Use -benchtime 9x for
// nine rounds. They report the median of each round's ratio.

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
	dial func() (*client.Client, error)
	conn *client.Client
}

// newTenant connects a tenant. Without a token, it uses a node's certificate and skips all checks.
func newTenant(b *testing.B, c *procs.Cluster, root, token string) tenant {
	leader := must.Get(c.Leader(b.Context()))
	o := must.Get(leader.ClientOptions())
	o.Token, o.Nodes = token, client.GivenOnly
	t := tenant{root: root, dial: func() (*client.Client, error) { return client.Dial([]string{leader.API}, o) }}
	t.conn = must.Get(t.dial())
	b.Cleanup(func() { t.conn.Close() })
	return t
}

// fill publishes the history that the tenant recovers.
func (t tenant) fill(b *testing.B) tenant {
	must.Get(Publish(b.Context(), t.conn, PublishOptions{
		Publishers: 1, Messages: 1_000_000, Size: 128, Topics: 1000, Topic: t.root + "/old", Progress: func(int) {},
	}))
	return t
}

func (t tenant) publish(ctx context.Context, o PublishOptions) (*Report, error) {
	o.Publishers = 1
	o.Topics = 1000
	o.Topic = t.root + "/new"
	o.Progress = func(int) {}
	return Publish(ctx, t.conn, o)
}

func (t tenant) recover(ctx context.Context, clients int) (*Report, error) {
	return Recover(ctx, RecoverOptions{
		Clients: clients, Filters: []string{t.root + "/old/**"}, Dial: t.dial, Progress: func(int) {},
	})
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

// BenchmarkTLS compares the throughput of a cluster with TLS and one with plain text.
func BenchmarkTLS(b *testing.B) {
	plain := newTenant(b, startCluster(b, false), "a", "").fill(b)
	secured := newTenant(b, startCluster(b, true), "a", "").fill(b)
	compare := func(name string, work func(tenant) (*Report, error)) {
		inTurn(b, name, plain, secured, func(t tenant) (*Report, error) {
			defer t.settle(b)
			return work(t)
		})
	}
	compare("recover", func(t tenant) (*Report, error) { return t.recover(b.Context(), 2) })
	for _, size := range []int{128, 1024} {
		compare(fmt.Sprint("publish", size), func(t tenant) (*Report, error) {
			return t.publish(b.Context(), PublishOptions{Size: size, For: 1500 * time.Millisecond})
		})
	}
}

// BenchmarkAccessChecks compares the throughput with a token and with a node's certificate, which skips the checks. The
// difference is small, so it takes thousands of short rounds on one cluster: use -benchtime 2000x. A round
// publishes about one full batch. So most rounds run while no data file is being written, and the checks weigh more
// than under a steady load.
func BenchmarkAccessChecks(b *testing.B) {
	c, ctx := startCluster(b, true), b.Context()
	_, secret, err := c.CreateToken(ctx, "a/**")
	unchecked := newTenant(b, c, "a", "")
	token := newTenant(b, c, "a", must.Get(secret, err))
	must.Get(Publish(ctx, token.conn, PublishOptions{
		Publishers: 1, Messages: 100_000, Size: 128, Topics: 1000, Topic: "a/old", Progress: func(int) {},
	}))
	token.settle(b)
	inTurn(b, "recover", unchecked, token, func(t tenant) (*Report, error) { return t.recover(ctx, 1) })
	for _, o := range []PublishOptions{{Size: 128, Messages: 1000}, {Size: 1024, Messages: 200}} {
		inTurn(b, fmt.Sprint("publish", o.Size), unchecked, token, func(t tenant) (*Report, error) {
			return t.publish(ctx, o)
		})
	}
}

// inTurn runs a sub-benchmark that lets two tenants do the same work, in random order. It reports the
// ratio of their rates.
func inTurn(b *testing.B, name string, base, other tenant, work func(tenant) (*Report, error)) {
	b.Run(name, func(b *testing.B) {
		s := samples{}
		for b.Loop() {
			var rates [2]float64
			for _, i := range rand.Perm(2) {
				rates[i] = must.Get(work([]tenant{base, other}[i])).MessagesPerSecond
			}
			s.add("base-msg/s", rates[0])
			s.add("ratio", rates[1]/rates[0])
		}
		s.report(b)
	})
}

// BenchmarkNoisyTenant measures a quiet tenant alone, and beside one that publishes and recovers as fast as its quota
// allows. Fair sharing is off.
func BenchmarkNoisyTenant(b *testing.B) {
	c, ctx := startCluster(b, true, "--fair-share=false"), b.Context()
	_, secret, err := c.CreateToken(ctx, "quiet/**")
	quiet := newTenant(b, c, "quiet", must.Get(secret, err)).fill(b)
	name, secret, err := c.CreateToken(ctx, "noisy/**")
	newTenant(b, c, "noisy", must.Get(secret, err)).fill(b)
	operator := must.Get(procs.Dial(c.Nodes...))
	defer operator.Close()
	measure := func() (p99, recovery float64) {
		return must.Get(quiet.publish(ctx,
			PublishOptions{Size: 128, Rate: 500, For: 3 * time.Second})).Latency.P99, must.Get(quiet.recover(ctx, 1)).Seconds
	}
	for _, q := range []admin.Quota{
		{MessagesPerSecond: 5000, ReadBytesPerSecond: 10 << 20},
		{MessagesPerSecond: 10_000, ReadBytesPerSecond: 25 << 20},
		{MessagesPerSecond: 20_000, ReadBytesPerSecond: 50 << 20},
		{},
	} {
		q.Token = name
		must.Get(admin.New(operator).SetQuota(ctx, q))
		b.Run(fmt.Sprintf("quota=%dmsg,%dMiB", q.MessagesPerSecond, q.ReadBytesPerSecond>>20), func(b *testing.B) {
			s := samples{}
			for b.Loop() {
				quiet.settle(b)
				p99, recovery := measure()
				stop := flood(b, c, secret)
				noisyP99, noisyRecovery := measure()
				s.add("noisy-msg/s", stop())
				s.add("alone-p99-ms", p99*1000)
				s.add("p99/alone", noisyP99/p99)
				s.add("recovery/alone", noisyRecovery/recovery)
			}
			s.report(b)
		})
	}
}

// BenchmarkFairShare is like BenchmarkNoisyTenant without any quota, with and without fair sharing. It first measures
// the noisy tenant while no other tenant has published. Use -benchtime 3x.
func BenchmarkFairShare(b *testing.B) {
	for _, fair := range []string{"false", "true"} {
		b.Run("fair-share="+fair, func(b *testing.B) {
			c := startCluster(b, true, "--fair-share="+fair)
			ctx := b.Context()
			s := samples{}
			_, secret, err := c.CreateToken(ctx, "noisy/**")
			noisy := newTenant(b, c, "noisy", must.Get(secret, err)).fill(b)
			for range 3 {
				noisy.settle(b)
				stop := flood(b, c, secret)
				<-time.After(2 * time.Second)
				s.add("noisy-alone-msg/s", stop())
			}
			_, token, err := c.CreateToken(ctx, "quiet/**")
			quiet := newTenant(b, c, "quiet", must.Get(token, err)).fill(b)
			measure := func(when string) (p99, recovery float64) {
				latency := must.Get(quiet.publish(ctx, PublishOptions{Size: 128, Rate: 500, For: 3 * time.Second})).Latency
				s.add(when+"-p50-ms", latency.P50*1000)
				s.add(when+"-p99-ms", latency.P99*1000)
				return latency.P99, must.Get(quiet.recover(ctx, 1)).Seconds
			}
			for b.Loop() {
				quiet.settle(b)
				p99, recovery := measure("alone")
				stop := flood(b, c, secret)
				noisyP99, noisyRecovery := measure("beside")
				s.add("noisy-beside-msg/s", stop())
				s.add("p99/alone", noisyP99/p99)
				s.add("recovery/alone", noisyRecovery/recovery)
			}
			s.report(b)
		})
	}
}

// flood publishes and runs eight recoveries without a pause. stop returns the rate at which it has published. The
// clients are separate processes. In the test's process, they would delay the quiet tenant's goroutines.
func flood(b *testing.B, c *procs.Cluster, token string) (stop func() float64) {
	ctx, cancel := context.WithCancel(b.Context())
	leader := must.Get(c.Leader(ctx))
	var running sync.WaitGroup
	var published []byte
	running.Go(func() {
		published, _ = c.Command(ctx, leader, token, "bench", "publish", "--topic", "noisy/new", "--for", "1h",
			"--json").Output()
	})
	running.Go(func() {
		for ctx.Err() == nil {
			out, err := c.Command(ctx, leader, token, "bench", "recover", "noisy/old/**", "--clients", "8").CombinedOutput()
			if err != nil && ctx.Err() == nil {
				b.Errorf("%v: %s", err, out)
			}
		}
	})
	<-time.After(time.Second) // until it is at full speed
	return func() float64 {
		cancel()
		running.Wait()
		var r Report
		must.Get(0, json.Unmarshal(published, &r))
		return r.MessagesPerSecond
	}
}
