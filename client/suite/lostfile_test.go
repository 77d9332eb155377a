package suite

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/jepsen/procs/procstest"
)

// TestLostFile damages a data file of a single node. Each client must end its read, and pass on the node's advice.
func TestLostFile(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	binary := procstest.Build(t)
	flags := []string{"--tip-size", "1MiB", "--segment-size", "64KiB", "--compact=false", "--http-prefix", httpPrefix}
	cluster := procstest.Start(t, procstest.Options{Binary: binary, Nodes: 1, Secure: true, Flags: flags})
	n := cluster.Nodes[0]

	s := newScene(t, binary, cluster, dialGo)
	s.put(s.message("old", "a"))
	for range 50 { // more than the tip holds
		s.put(s.message("new", strings.Repeat("b", 60_000)))
	}

	var files []string
	wait.Until(s.ctx, pollEvery, func() bool {
		files = must.Get(filepath.Glob(filepath.Join(n.Dir, "segments", "*.seg")))
		return len(files) > 20
	})
	must.OK(t, os.WriteFile(files[0], make([]byte, len(must.Get(os.ReadFile(files[0])))), 0o600))
	s.dial().latest(s.root + "/old") // the node finds the damage

	all := maps.Clone(drivers)
	all["java"] = javaDialer(t)
	for name, dial := range all {
		t.Run(name, func(t *testing.T) {
			settings := &settings{t: t, ctx: s.ctx, binary: binary, api: s.api, http: s.http, token: s.token, tls: s.tls}
			d := dial(settings)
			for _, e := range []event{<-follow(d, reading{Filter: s.all()}), d.latest(s.root + "/old")} {
				if !strings.Contains(e.Text, filepath.Base(files[0])) || !strings.Contains(e.Text, "of a backup") {
					t.Errorf("got %v %s", e, e.Text)
				}
			}
		})
	}
}
