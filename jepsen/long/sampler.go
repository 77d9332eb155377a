package main

import (
	"context"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"runtime/metrics"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"chorale/client"
	"chorale/internal/wait"
	"chorale/jepsen/procs"

	"github.com/prometheus/procfs"
)

const (
	mib          = 1 << 20
	samplesInRun = 1440
)

// point is a value at a time, in seconds from the start of the run.
type point [2]float64

// series has the values of one measure for one process or place.
type series struct {
	Measure, Of string
	Points      []point
}

// sampler collects the series. Its methods are safe for concurrent use.
type sampler struct {
	mu      sync.Mutex
	series  []*series
	pids    map[string]int // of the clients
	slowest time.Duration  // acknowledgement since the last sample
	stall   time.Duration  // the longest one since the last sample

	// Only the goroutine that takes the samples uses these.
	logOffsets map[string]int64
	counters   map[string]point // their previous values
}

func newSampler() *sampler {
	return &sampler{pids: map[string]int{}, logOffsets: map[string]int64{}, counters: map[string]point{}}
}

func (s *sampler) watch(name string, pid int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pids[name] = pid
}

func (s *sampler) acknowledged(took time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.slowest = max(s.slowest, took)
}

func (s *sampler) add(measure, of string, p point) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.IndexFunc(s.series, func(one *series) bool { return one.Measure == measure && one.Of == of })
	if i < 0 {
		i, s.series = len(s.series), append(s.series, &series{Measure: measure, Of: of})
	}
	s.series[i].Points = append(s.series[i].Points, p)
}

func (s *sampler) all() (out []series) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, one := range s.series {
		out = append(out, *one)
	}
	return out
}

func (r *rig) put(measure, of string, value float64) {
	r.sampler.add(measure, of, point{r.now().Round(100 * time.Millisecond).Seconds(), value})
}

// putRate records how fast a counter has risen since the previous call.
func (r *rig) putRate(measure, of string, counter float64) {
	before, known := r.sampler.counters[measure+of]
	now := point{r.now().Seconds(), counter}
	r.sampler.counters[measure+of] = now
	if known && counter >= before[1] {
		r.put(measure, of, (now[1]-before[1])/(now[0]-before[0]))
	}
}

// measure takes samples until ctx ends. Now and then it prints the progress, and saves the report so far.
func (r *rig) measure(ctx context.Context) error {
	config, err := client.TLSFiles{CA: caOf(r.target)}.Config()
	if err != nil {
		return err
	}
	r.did("sample after a read from the bucket", 0)
	target := &http.Client{Transport: &http.Transport{TLSClientConfig: config}}
	tick := time.Tick(max(r.Duration/samplesInRun, 3*time.Second))
	progress, steady := time.Tick(min(r.Day, time.Minute)), time.After(r.Steady-r.now())
	for {
		select {
		case <-tick:
			for _, n := range r.cluster.Nodes {
				r.sampleNode(n, r.web, r.tokens["operator"])
			}
			r.sampleNode(r.target.Nodes[0], target, r.tokens["target"])
			r.sampleRest()
			r.readLogs()
			if err := r.readAlerts(r.alive); err != nil {
				r.note(kindClient, "Prometheus", err.Error(), r.now())
			}
		case <-progress:
			partial := r.report(false)
			r.say("%s", partial.progress())
			if err := partial.save(r.dir); err != nil {
				return err
			}
		case <-steady:
			r.saveProfiles("steady")
		case <-ctx.Done():
			if r.alive.Err() == nil {
				r.saveProfiles("end")
			}
			return nil
		}
	}
}

func (r *rig) sampleNode(n *procs.Node, c *http.Client, secret string) {
	began := r.now()
	body, err := fetch(r.alive, c, "https://"+n.HTTP+"/metrics", secret)
	if err != nil {
		r.note(kindClient, "the metrics of "+n.Name, err.Error(), began)
		return
	}
	sums, count := parseMetrics(string(body))
	profile, err := fetch(r.alive, c, "https://"+n.HTTP+"/debug/pprof/goroutine?debug=1", secret)
	if err != nil {
		r.note(kindClient, "the metrics of "+n.Name, err.Error(), began)
		return
	}
	// The pool of connections to the bucket swells after each recovery, and that would hide a small leak.
	all, pooled := parseGoroutines(string(profile))
	r.put(bucketConnections, n.Name, pooled)
	r.put(goroutines, n.Name, all-2*pooled)
	r.put(openFiles, n.Name, sums["process_open_fds"]-pooled)
	r.put(metricSeries, n.Name, float64(count))
	for _, m := range measures {
		if value, ok := sums[m.metric]; ok {
			r.put(m.name, n.Name, value/max(m.unit, 1))
		}
	}
	r.putRate(processors, n.Name, sums["process_cpu_seconds_total"])
	// A large tip is outside the heap, and a small one is full for most of a day.
	r.put(otherHeap, n.Name, (sums["go_gc_heap_live_bytes"]-sums["chorale_cache_bytes"])/mib)
	if sums["chorale_object_store_fetched_bytes_total"] > 0 {
		r.did("sample after a read from the bucket", 1)
	}
	files, bytes := usage(n.Dir)
	r.put(diskFiles, n.Name, files)
	r.put(diskBytes, n.Name, bytes/mib)
}

// parseMetrics returns the sum of each metric over all its labels, and the number of series.
func parseMetrics(text string) (sums map[string]float64, count int) {
	sums = map[string]float64{}
	for line := range strings.Lines(text) {
		value, err := strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndexByte(line, ' ')+1:]), 64)
		if end := strings.IndexAny(line, "{ "); err == nil && end > 0 && line[0] != '#' {
			sums[line[:end]] += value
			count++
		}
	}
	return sums, count
}

// parseGoroutines counts all goroutines of a profile, and the connections of HTTP clients. Each of those has two.
func parseGoroutines(profile string) (all, connections float64) {
	_, stacks, _ := strings.Cut(profile, "\n")
	for stack := range strings.SplitSeq(stacks, "\n\n") {
		first, _, _ := strings.Cut(stack, " ")
		count, _ := strconv.ParseFloat(first, 64) // the end has no number
		if all += count; strings.Contains(stack, "net/http.(*persistConn).readLoop") {
			connections += count
		}
	}
	return all, connections
}

// usage adds up the files below a directory. It skips those that are deleted meanwhile.
func usage(dir string) (files, bytes float64) {
	_ = filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return nil
		}
		if info, err := d.Info(); err == nil {
			files, bytes = files+1, bytes+float64(info.Size())
		}
		return nil
	})
	return files, bytes
}

// sampleRest measures the bucket, the backup, the clients and the machine.
func (r *rig) sampleRest() {
	for name, dir := range map[string]string{"bucket": r.bucket(), "backup": r.backupDir()} {
		files, bytes := usage(dir)
		r.put(storedFiles, name, files)
		r.put(storedBytes, name, bytes/mib)
	}
	r.sampler.mu.Lock()
	pids, slowest, stall := maps.Clone(r.sampler.pids), r.sampler.slowest, r.sampler.stall
	r.sampler.slowest, r.sampler.stall = 0, 0
	r.sampler.mu.Unlock()
	r.put(slowestAck, goClients, slowest.Seconds())
	pids[goClients] = os.Getpid()
	for name, pid := range pids {
		p, err := procfs.NewProc(pid)
		if err != nil {
			continue // it has just been stopped
		}
		if stat, err := p.Stat(); err == nil && stat.RSS > 0 {
			r.put(clientMemory, name, float64(stat.ResidentMemory())/mib)
			r.putRate(processors, name, stat.CPUTime())
		}
		if files, err := p.FileDescriptorsLen(); err == nil {
			r.put(openFiles, name, float64(files))
		}
	}
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(live)
	r.put(liveHeap, goClients, float64(live[0].Value.Uint64())/mib)
	r.put(goroutines, goClients, float64(runtime.NumGoroutine()))
	r.put(machineStall, "machine", stall.Seconds())
}

// watchMachine measures how late a timer fires, until ctx ends. If the machine stalls for longer than a leader's lease,
// that explains an election.
func (s *sampler) watchMachine(ctx context.Context) error {
	const every = 50 * time.Millisecond
	for began := time.Now(); wait.Sleep(ctx, every); began = time.Now() {
		s.mu.Lock()
		s.stall = max(s.stall, time.Since(began)-every)
		s.mu.Unlock()
	}
	return nil
}

// saveProfiles saves what shows the cause of a leak. Compare two heaps with "go tool pprof -base".
func (r *rig) saveProfiles(moment string) {
	for i, n := range r.cluster.Nodes {
		for file, path := range map[string]string{
			"heap.pprof": "/debug/pprof/heap?gc=1", "goroutines.txt": "/debug/pprof/goroutine?debug=1",
			"metrics.txt": "/metrics",
		} {
			body, err := r.get(r.alive, r.url(i, path), r.tokens["operator"])
			if err == nil {
				err = os.WriteFile(filepath.Join(r.dir, fmt.Sprint(n.Name, "-", moment, "-", file)), body, 0o600)
			}
			if err != nil {
				r.note(kindClient, "the profiles of "+n.Name, err.Error(), r.now())
			}
		}
	}
}
