package browsertest

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"chorale/api"
	"chorale/bench/load"
	"chorale/client"
	"chorale/internal/procs"
	"chorale/internal/wait"

	"github.com/go-rod/rod/lib/proto"
	"github.com/prometheus/procfs"
)

const (
	// devices is the number of children of the level that costs most to show. Each has a topic below it.
	devices, devicesLevel = 1_000_000, "fleet/devices"
	// window is how long each measurement publishes. It is also the time between two refreshes of the Topics page.
	window = 5 * time.Second
)

// BenchmarkConsole adds a million topics to the sample stream, and uses the leader's console. It needs Linux:
//
//	make console ARGS='-run - -bench Console -benchtime 7x'
//
// Chromium competes with the nodes for the processors, so the figures include its work.
func BenchmarkConsole(b *testing.B) {
	c := startCluster(b)
	for i := range devices {
		c.send(b, fmt.Sprintf("%s/d%d/state", devicesLevel, i), "on")
	}
	must(b, c.publisher.Flush(b.Context()))
	leader, err := c.Leader(b.Context())
	must(b, err)
	conn, err := procs.Dial(leader)
	must(b, err)
	defer conn.Close()
	v := visit{startBrowser(b, "https://"+leader.HTTP+"/"), c, c.token(b, "ops", &api.Rights{Admin: []string{"**"}})}
	v.open("cluster")
	v.signIn(v.operator)
	v.see("#caller", "ops")
	must(b, proto.NetworkSetCacheDisabled{CacheDisabled: true}.Call(v))

	b.Run("load", v.benchLoad)
	for _, rate := range []int{5000, 0} {
		b.Run(fmt.Sprint("publish/rate=", rate), func(b *testing.B) { v.benchPublish(b, conn, rate) })
	}
	b.Run("layout", func(b *testing.B) { v.benchLayout(b, conn) })
}

// benchLoad loads pages with an empty cache. It reports when the browser first paints, and when the page's data has arrived.
func (v visit) benchLoad(b *testing.B) {
	s := samples{}
	for v.t = b; b.Loop(); {
		v.settle(b)
		for name, page := range map[string][]string{"cluster": {"cluster"}, "topics": {"topics"}, "level": {"topics", "prefix", devicesLevel}} {
			v.open(page[0], page[1:]...)
			v.see(".tiles", "Topics")
			s.add("first-paint-ms", v.MustEval(`() => performance.getEntriesByName("first-contentful-paint")[0].startTime`).Num())
			s.add(name+"-data-ms", v.MustEval(`() => performance.getEntriesByType("resource").find((r) => /v1.(tree|cluster)/.test(r.name)).responseEnd`).Num())
		}
	}
	s.report(b)
}

// benchPublish publishes with and without a browser that shows the level of the devices. A rate of 0 is full speed.
func (v visit) benchPublish(b *testing.B, conn *client.Client, rate int) {
	s := samples{}
	v.t = b
	for round := 0; b.Loop(); round++ {
		var with, without result
		for turn := range 2 {
			if v.settle(b); turn == round%2 {
				without = v.measure(b, conn, rate, window)
				continue
			}
			v.open("topics", "prefix", devicesLevel)
			v.see(".tiles", "Topics "+grouped(devices))
			v.MustEval(`() => { performance.clearResourceTimings(); setTimeout(() => dispatchEvent(new Event("refresh")), 500) }`)
			with = v.measure(b, conn, rate, window)
			s.add("refreshes", v.MustEval(`() => performance.getEntriesByType("resource").length`).Num())
		}
		s.compare(with, without, rate)
	}
	s.report(b)
}

// benchLayout publishes while the node computes the Layout page, and then for as long without it. It has one round, because
// the node reuses its result.
func (v visit) benchLayout(b *testing.B, conn *client.Client) {
	v.t = b
	v.settle(b)
	v.open("layout", "compare", "yes")
	with := v.measure(b, conn, 5000, window)
	v.see("table", "Adaptive")
	b.ReportMetric(v.MustEval(`() => performance.getEntriesByType("resource").findLast((r) => r.name.includes("v1/layout")).responseEnd`).Num(), "data-ms")
	v.settle(b)
	s := samples{}
	s.compare(with, v.measure(b, conn, 5000, window), 5000)
	s.report(b)
}

// settle closes the page, and waits until compaction no longer competes for the processors.
func (v visit) settle(b *testing.B) {
	v.MustNavigate("about:blank")
	wait.Until(b.Context(), 100*time.Millisecond, func() bool {
		status, err := v.client.Status(b.Context(), "")
		must(b, err)
		return status.History.Job == 0
	})
}

type result struct {
	*load.Report
	cpu float64 // seconds, of all nodes
}

func (c *cluster) measure(b *testing.B, conn *client.Client, rate int, d time.Duration) result {
	before := c.cpuSeconds(b)
	r, err := load.Publish(b.Context(), conn, load.PublishOptions{
		Publishers: 1, Rate: rate, For: d, Size: 128, Topics: 1000, Topic: load.DefaultTopic, Progress: func(int) {},
	})
	must(b, err)
	return result{r, c.cpuSeconds(b) - before}
}

func (c *cluster) cpuSeconds(b *testing.B) (sum float64) {
	for _, n := range c.Nodes {
		p, err := procfs.NewProc(n.PID())
		must(b, err)
		stat, err := p.Stat()
		must(b, err)
		sum += stat.CPUTime()
	}
	return sum
}

// samples has the values of all rounds for each unit.
type samples map[string][]float64

func (s samples) add(unit string, v float64) { s[unit] = append(s[unit], v) }

func (s samples) compare(with, without result, rate int) {
	add := func(unit string, with, without float64) {
		s.add(unit+"-closed", without)
		s.add(unit+"-open/closed", with/without)
	}
	if rate == 0 {
		add("msg/s", with.MessagesPerSecond, without.MessagesPerSecond)
		return
	}
	add("p50-ms", 1000*with.Latency.P50, 1000*without.Latency.P50)
	add("p99-ms", 1000*with.Latency.P99, 1000*without.Latency.P99)
	add("cpu-s", with.cpu, without.cpu)
}

// report reports the medians, and logs all values.
func (s samples) report(b *testing.B) {
	for unit, v := range s {
		slices.Sort(v)
		b.ReportMetric(v[len(v)/2], unit)
		b.Logf("%s: %.3g", unit, v)
	}
}
