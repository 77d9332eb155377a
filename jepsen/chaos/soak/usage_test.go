//go:build linux

package soak

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"chorale/internal/must"
	"chorale/jepsen/check/judge"
)

const metrics = `# HELP go_goroutines 1
go_goroutines 70
go_gc_heap_live_bytes 5.24288e+06
go_memstats_heap_sys_bytes 8388608
go_memstats_heap_released_bytes 1048576
process_resident_memory_bytes 16777216
chorale_cache_bytes 2097152
chorale_data_files 1
chorale_last_seq 30
chorale_problem{kind="a b"} 1
`

// fakeNode returns a node that has the given metrics, and the file descriptors of this process.
func fakeNode(t *testing.T, metrics string) Node {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, metrics)
	}))
	t.Cleanup(server.Close)
	return Node{Name: "n1", HTTP: server.Listener.Addr().String(), Dir: t.TempDir(), PID: os.Getpid}
}

func TestDescriptors(t *testing.T) {
	n := fakeNode(t, "")
	sample := func() usage {
		u := usage{}
		must.OK(t, u.addDescriptors(n))
		must.OK(t, u.addClients(nil))
		return u
	}
	leak := func(c io.Closer, err error) {
		must.OK(t, err)
		t.Cleanup(func() { c.Close() })
	}

	before := sample()
	leak(net.Listen("tcp", "127.0.0.1:0"))
	for _, name := range []string{"once.seg", "twice.seg", "twice.seg", "deleted.seg", "other"} {
		leak(os.Create(filepath.Join(n.Dir, name)))
	}
	must.OK(t, os.Remove(filepath.Join(n.Dir, "deleted.seg")))
	after := sample()

	for r, want := range (usage{judge.Sockets: 1, judge.OpenFiles: 3, judge.ClientFiles: 6}) {
		if got := after[r] - before[r]; got != want {
			t.Errorf("%s: got %v more, want %v", r, got, want)
		}
	}
}

func TestMetrics(t *testing.T) {
	n := fakeNode(t, metrics)
	for _, name := range []string{"live.seg", "orphan.seg"} {
		must.OK(t, os.WriteFile(filepath.Join(n.Dir, name), nil, 0o600))
	}

	got, err := measure(t.Context(), []Node{n, n})
	must.OK(t, err)

	perNode := usage{
		judge.Heap: 3, judge.OffHeap: 9, judge.Goroutines: 70, judge.MetricSeries: 9, judge.DiskFiles: 1,
		judge.Messages: 30, judge.Nodes: 1,
	}
	for r, want := range perNode {
		if got[r] != 2*want {
			t.Errorf("%s: got %v, want %v", r, got[r], 2*want)
		}
	}
}

func TestMissingMetric(t *testing.T) {
	n := fakeNode(t, strings.ReplaceAll(metrics, "go_goroutines", "renamed"))
	if _, err := measure(t.Context(), []Node{n}); err == nil || !strings.Contains(err.Error(), "go_goroutines") {
		t.Errorf("got %v, want an error that names the metric", err)
	}
}
