//go:build linux

package testbed

import (
	"strings"
	"testing"
	"time"

	"chorale/internal/wait"
)

// TestLoadEndsInPeace checks that a load can finish after SIGTERM, for example to save what was acknowledged.
func TestLoadEndsInPeace(t *testing.T) {
	const load = `cd / && sh -c 'trap "sleep 0.2; echo saved; exit" TERM; echo up; while :; do sleep 0.05; done'; echo no`
	a := &RunningApplication{cluster: &Cluster{options: Options{Dir: t.TempDir()}}, notef: t.Logf}
	k := &command{app: a}
	k.result.Line = load
	k.Program = &Program{Name: loadName, cluster: a.cluster, launch: k.launchShell, downs: 1}
	a.commands = []*command{k}
	if err := k.Start(); err != nil {
		t.Fatal(err)
	}
	wait.Until(t.Context(), time.Millisecond, func() bool { return k.output() != "" })
	a.StopLoad(t.Context())
	if !strings.HasSuffix(k.output(), "saved") {
		t.Errorf("the load has printed %q", k.output())
	}
}
