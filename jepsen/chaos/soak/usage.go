//go:build linux

package soak

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"chorale/jepsen/check/judge"

	"github.com/prometheus/procfs"
)

const mib = 1 << 20

// usage is a sample of all resources. The judge looks for leaks in a series of them, so a sample leaves out what
// rightly grows: caches and data files. It adds up all nodes, because clients and the leadership move between them.
type usage map[judge.Resource]float64

func measure(ctx context.Context, nodes []Node) (usage, error) {
	u := usage{}
	for _, n := range nodes {
		if err := errors.Join(u.addMetrics(ctx, n), u.addDescriptors(n)); err != nil {
			return nil, fmt.Errorf("%s: %w", n.Name, err)
		}
	}
	return u, u.addClients(pids(nodes))
}

func (u usage) addMetrics(ctx context.Context, n Node) error {
	body, err := n.get(ctx, "/metrics")
	if err != nil {
		return err
	}
	series := parseMetrics(string(body))

	// A metric that was renamed must not look like a resource that never grows.
	var missing error
	metric := func(name string) float64 {
		value, ok := series[name]
		if !ok {
			missing = fmt.Errorf("the metric %s is missing", name)
		}
		return value
	}

	residentHeap := metric("go_memstats_heap_sys_bytes") - metric("go_memstats_heap_released_bytes")
	u[judge.Heap] += (metric("go_gc_heap_live_bytes") - metric("chorale_cache_bytes")) / mib
	u[judge.OffHeap] += (metric("process_resident_memory_bytes") - residentHeap) / mib
	u[judge.Messages] += metric("chorale_last_seq")
	u[judge.Nodes]++
	u[judge.Goroutines] += metric("go_goroutines")
	u[judge.MetricSeries] += float64(len(series))
	u[judge.DiskFiles] += max(countFiles(n.Dir)-metric("chorale_data_files"), 0) // some may be only in the object store
	return missing
}

// parseMetrics returns the value of each series, by its name and labels.
func parseMetrics(text string) map[string]float64 {
	series := map[string]float64{}
	for line := range strings.Lines(text) {
		space := strings.LastIndexByte(line, ' ')
		if space < 0 || strings.HasPrefix(line, "#") {
			continue
		}
		if value, err := strconv.ParseFloat(strings.TrimSpace(line[space:]), 64); err == nil {
			series[line[:space]] = value
		}
	}
	return series
}

// countFiles counts the files below a directory. It skips those that are deleted meanwhile.
func countFiles(dir string) (files float64) {
	_ = filepath.WalkDir(dir, func(_ string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			files++
		}
		return nil
	})
	return files
}

// addDescriptors counts a node's sockets and open files. The node may keep each data file open once. A deleted file
// always counts, because Linux appends " (deleted)" to its name.
func (u usage) addDescriptors(n Node) error {
	process, err := procfs.NewProc(n.PID())
	if err != nil {
		return err
	}
	targets, err := process.FileDescriptorTargets()
	if err != nil {
		return err
	}

	dataFiles := map[string]bool{}
	for _, target := range targets {
		switch {
		case strings.HasPrefix(target, "socket:"):
			u[judge.Sockets]++
		case strings.HasSuffix(target, ".seg") && !dataFiles[target]:
			dataFiles[target] = true
		default:
			u[judge.OpenFiles]++
		}
	}
	return nil
}

// addClients measures this process, which has the Go clients, and its children, such as the Python clients and the
// consumers. It leaves out memory, because this process keeps the growing history.
func (u usage) addClients(nodes []int) error {
	u[judge.ClientGoroutines] = float64(runtime.NumGoroutine())

	processes, err := procfs.AllProcs()
	if err != nil {
		return err
	}
	for _, p := range processes {
		stat, err := p.Stat()
		if err != nil {
			continue // it has just ended
		}

		isOurs := p.PID == os.Getpid() || stat.PPID == os.Getpid()
		if isOurs && !slices.Contains(nodes, p.PID) {
			files, _ := p.FileDescriptorsLen() // 0 if it has just ended
			u[judge.ClientFiles] += float64(files)
		}
	}
	return nil
}
