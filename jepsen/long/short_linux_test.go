package main

import (
	"slices"
	"testing"
	"time"

	"chorale/internal/installed"
	"chorale/jepsen/procs/procstest"
)

// TestShortRun does everything once, with a directory as the object store and without Prometheus.
func TestShortRun(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	installed.Python(t)
	o := options{
		duration: 20 * time.Second, rate: 200, binary: procstest.Build(t), nodeFlags: []string{"--election-timeout", "2s"},
	}
	r, err := newRig(o, t.TempDir()).run(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Log(r.text())
	// A busy machine causes elections, and with them warnings and failed calls.
	needQuiet := []string{kindLog + "s", kindClient + "s"}
	for _, v := range r.Verdicts {
		if v.Result == failed && !slices.Contains(needQuiet, v.Name) {
			t.Errorf("%s: %s", v.Name, v.Detail)
		}
	}
}
