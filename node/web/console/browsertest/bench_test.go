package browsertest

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/bench/load"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/jepsen/procs"

	"github.com/go-rod/rod/lib/proto"
	"github.com/prometheus/procfs"
)

const (
	// devices is the number of children of the level that costs most to show. Each has a topic below it.
	devices, devicesLevel = 1_000_000, "fleet/devices"
	// window is how long each measurement publishes. It is also the shortest time between two
	// refreshes of the Topics page.
	window = 5 * time.Second
)

// BenchmarkConsole adds a million topics to the sample stream, and uses the leader's console. It needs Linux:
//
//	make bench NAME=console
//
// Chromium competes with the nodes for the processors, so the figures include its work.
func BenchmarkConsole(b *testing.B) {
	c := startCluster(b)
	for i := range devices {
		c.send(b, fmt.Sprintf("%s/d%d/state", devicesLevel, i), "on")
	}
	must.OK(b, c.publisher.Flush(b.Context()))
	leader, err := c.Leader(b.Context())
	must.OK(b, err)
	conn, err := procs.Dial(leader)
	must.OK(b, err)
	defer conn.Close()
	v := visit{startBrowser(b, "https://"+leader.HTTP+"/"), c, c.token(b, "ops", admin.Rights{Admin: []string{"**"}})}
	v.open("cluster")
	v.signIn(v.operator)
	v.see("#caller", "ops")
	must.OK(b, proto.NetworkSetCacheDisabled{CacheDisabled: true}.Call(v))

	b.Run("load", v.benchLoad)
	for _, rate := range []int{5000, 0} {
		b.Run(fmt.Sprint("publish/rate=", rate), func(b *testing.B) { v.benchPublish(b, conn, rate) })
	}
	b.Run("layout", func(b *testing.B) { v.benchLayout(b, conn) })
}

// benchLoad loads pages with an empty cache. It reports when the browser first paints, and when the
// page's data has arrived.
func (v visit) benchLoad(b *testing.B) {
	s := samples{}
	for v.t = b; b.Loop(); {
		v.settle(b)
		for name, page := range map[string][]string{
			"cluster": {"cluster"}, "topics": {"topics"}, "level": {"topics", "prefix", devicesLevel},
		} {
			v.open(page[0], page[1:]...)
			v.see(".tiles", "Topics")
			s.add("first-paint-ms",
				v.MustEval(`() => performance.getEntriesByName("first-contentful-paint")[0].startTime`).Num())
			s.add(name+
				"-data-ms", v.MustEval(
				`() => performance.getEntriesByType("resource").find((r) => /v1.(tree|cluster)/.test(r.name)).responseEnd`).Num())
		}
	}
	s.report(b)
}

// benchPublish publishes in turn without a console, with the top of the Topics page, and with the level of the devices.
// An open page refreshes once in each window, even if it would pause for longer. A rate of 0 is full speed.
func (v visit) benchPublish(b *testing.B, conn *client.Client, rate int) {
	s := samples{}
	v.t = b
	for round := 0; b.Loop(); round++ {
		var results [3]result
		for turn := range results {
			i := (round + turn) % len(results)
			v.settle(b)
			if i > 0 {
				v.open("topics", "prefix", []string{1: "", 2: devicesLevel}[i])
				v.see(".tiles", "Topics")
				v.MustEval(
					`() => { performance.clearResourceTimings(); setTimeout(() => dispatchEvent(new Event("refresh")), 500) }`)
			}
			results[i] = v.measure(b, conn, rate)
			if i > 0 {
				s.add("refreshes", v.MustEval(`() => performance.getEntriesByType("resource").length`).Num())
			}
		}
		s.compare(rate, results[0], map[string]result{"topics": results[1], "level": results[2]})
	}
	s.report(b)
}

// benchLayout publishes while the Layout page opens. A node reuses its result for a while, so there is only one round.
func (v visit) benchLayout(b *testing.B, conn *client.Client) {
	s := samples{}
	for v.t = b; b.Loop(); {
		if len(s) > 0 {
			continue
		}
		v.settle(b)
		closed := v.measure(b, conn, 5000)
		v.open("operate")
		v.see("tbody", "Ready")
		v.MustEval(`() => { window.start = performance.now() + 500; setTimeout(() => location.hash = "layout", 500) }`)
		s.compare(5000, closed, map[string]result{"layout": v.measure(b, conn, 5000)})
		v.see("main", "Median waste")
		s.add("data-ms", v.MustEval(
			`() => performance.getEntriesByType("resource").findLast((r) => r.name.includes("v1/layout")).responseEnd - start`).
			Num())
	}
	s.report(b)
}

// settle closes the page, and waits until compaction no longer competes for the processors.
func (v visit) settle(b *testing.B) {
	v.MustNavigate("about:blank")
	wait.Until(b.Context(), 100*time.Millisecond, func() bool {
		status, err := admin.New(v.client).Status(b.Context(), "")
		must.OK(b, err)
		return status.History.Job == 0
	})
}

type result struct {
	*load.Report
	cpu float64 // seconds, of all nodes
}

func (c *cluster) measure(b *testing.B, conn *client.Client, rate int) result {
	before := c.cpuSeconds(b)
	r, err := load.Publish(b.Context(), conn, load.PublishOptions{
		Publishers: 1, Rate: rate, For: window, Size: 128, Topics: 1000, Topic: load.DefaultTopic, Progress: func(int) {},
	})
	must.OK(b, err)
	return result{r, c.cpuSeconds(b) - before}
}

func (c *cluster) cpuSeconds(b *testing.B) (sum float64) {
	for _, n := range c.Nodes {
		p, err := procfs.NewProc(n.PID())
		must.OK(b, err)
		stat, err := p.Stat()
		must.OK(b, err)
		sum += stat.CPUTime()
	}
	return sum
}

// samples has the values of all rounds for each unit.
type samples map[string][]float64

func (s samples) add(unit string, v float64) { s[unit] = append(s[unit], v) }

// compare adds the figures without a console, and their ratios for each open page.
func (s samples) compare(rate int, closed result, open map[string]result) {
	add := func(unit string, figure func(result) float64) {
		s.add("closed-"+unit, figure(closed))
		for page, r := range open {
			s.add(page+"/closed-"+unit, figure(r)/figure(closed))
		}
	}
	if rate == 0 {
		add("msg/s", func(r result) float64 { return r.MessagesPerSecond })
		return
	}
	add("p50-ms", func(r result) float64 { return 1000 * r.Latency.P50 })
	add("p99-ms", func(r result) float64 { return 1000 * r.Latency.P99 })
	add("cpu-s", func(r result) float64 { return r.cpu })
}

// report reports the medians, and logs all values.
func (s samples) report(b *testing.B) {
	b.ReportMetric(0, "ns/op")
	for unit, v := range s {
		slices.Sort(v)
		b.ReportMetric((v[(len(v)-1)/2]+v[len(v)/2])/2, unit)
		b.Logf("%s: %.3g", unit, v)
	}
}
