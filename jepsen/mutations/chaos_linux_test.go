package mutations

import (
	"bytes"
	"encoding/json"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"chorale/jepsen/sim/deterministic"
)

var (
	withChaos = flag.Bool("chaos", false, "run TestChaos, which takes several minutes")
	keep      = flag.String("keep", "", "keep the binaries and reports of TestChaos in this `directory`")
)

const (
	powerCut = "rate 50\nat 3s power all for=200ms lose=drop before=sync file=*.wal"
	// failedSync waits with the power cut until the nodes have restarted, because drain runs alone.
	failedSync = "rate 20\nflags --snapshot-size 64MiB\nat 1s disk-error all for=1s call=sync times=once file=*.wal\n" +
		"at 3s drain follower for=100ms\nat 4s power all for=200ms lose=drop before=sync file=*.wal"
	// noFaults lasts until the tip has overflowed, so that readers use files.
	noFaults = "payload 4000\nrate 50\nduration 15s"
	// steadyLeader ends each scenario, so that a busy machine causes no elections.
	steadyLeader = "\nflags --election-timeout 1s"
)

// chaosBugs says how chorale-chaos finds a bug, and which invariant it breaks.
var chaosBugs = []struct{ bug, scenario, invariant string }{
	// A node syncs its log when it starts. Without the kill, it would lose the cluster's configuration
	// too. If the nodes notice that their logs have gone back, they refuse to run, and no stream shows the loss.
	{"skipped-fsync", "rate 20\nat 0s kill all for=100ms\nat 20s power all for=200ms lose=drop", "durable or crashes"},
	{"unsynced-files", powerCut, "crashes"},
	{"unsynced-votes", powerCut, "crashes"},
	{"page-cache-trusted", failedSync, "crashes"},
	{"refusal-not-saved", "rate 20\nat 1s snapshots follower for=500ms", "recovery"},
	{"ack-before-commit", "rate 50\nat 3s partition leader for=5s shape=apart", "durable"},
	{"damage-taken-for-torn-write", "rate 50\nat 3s helix-log for=100ms", "durable"},
	{"time-not-closed", "rate 500\nduration 15s", "moments"},
	{"tip-hand-off", noFaults, "clients"},
	{"segment-hand-off", noFaults, "clients"},
	{"one-node-differs", noFaults, "files"},
}

// TestChaos plants bugs in a real binary. chorale-chaos must find each, and the same scenario must
// pass without the bug.
func TestChaos(t *testing.T) {
	if !*withChaos {
		t.Skip("it needs -chaos; use make suite NAME=planted")
	}
	dir := *keep
	if dir == "" {
		dir = t.TempDir()
	}
	edits, flags := plant(t, patches(t, ".", realOnly))
	overlay, err := deterministic.Overlay(t.TempDir(), edits)
	if err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{
		append(flags, "-overlay", overlay, "chorale/cmd/chorale"),
		{"chorale/cmd/chorale-chaos"},
	} {
		build := exec.Command("go", append([]string{"build", "-trimpath", "-ldflags", "-s -w", "-o", dir + "/"}, args...)...)
		build.Env = append(os.Environ(), "CGO_ENABLED=0")
		if out, err := build.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
	}
	t.Run("shrink", func(t *testing.T) { testShrink(t, dir) })
	tried := map[string]bool{} // scenarios that ran without a bug
	for _, c := range chaosBugs {
		repeated := tried[c.scenario]
		tried[c.scenario] = true
		t.Run(c.bug, func(t *testing.T) {
			t.Parallel() // each run has its own network, and waits most of the time
			file := filepath.Join(dir, c.bug+".chaos")
			if err := os.WriteFile(file, []byte(c.scenario+steadyLeader), 0o600); err != nil {
				t.Fatal(err)
			}
			// A run may miss the bug, or break only another invariant. For example, if the leader builds a different file,
			// the cluster just stalls.
			var found map[string]string
			finding := ""
			for seed := 1; seed <= 5 && finding == ""; seed++ {
				found = runChaos(t, dir, c.bug, file, "--seed", strconv.Itoa(seed))
				for invariant := range strings.SplitSeq(c.invariant, " or ") {
					finding += found[invariant]
				}
			}
			if finding == "" {
				t.Errorf("got the findings %q, want one of %s", found, c.invariant)
			} else {
				t.Logf("%s: %s", c.invariant, finding)
			}
			if repeated {
				return
			}
			if found := runChaos(t, dir, "none", file); len(found) > 0 {
				t.Errorf("without the bug: got the findings %q", found)
			}
		})
	}
}

// testShrink hides the fault that shows a bug among harmless ones. chorale-chaos shrink must remove all the others.
func testShrink(t *testing.T, dir string) {
	t.Parallel()
	const (
		bug    = "ack-before-commit"
		needed = "partition leader for=4s shape=apart\n"
		text   = "rate 50\nat 500ms client for=100ms\nat 1s pause follower for=100ms\nat 3s " + needed +
			"at 8s client for=100ms" + steadyLeader
	)
	file, out := filepath.Join(dir, "shrink.chaos"), filepath.Join(dir, "shrink")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if found := runChaos(t, dir, bug, file, "--count", "3", "--out", out); len(found) == 0 {
		t.Fatal("the scenario doesn't find the bug")
	}
	cmd := exec.CommandContext(t.Context(), filepath.Join(dir, "chorale-chaos"), "shrink", filepath.Join(out, "latest"),
		"--out", out, "--tries", "3")
	var progress strings.Builder
	cmd.Env, cmd.Stderr = append(os.Environ(), "PLANTED_BUG="+bug), &progress
	small, err := cmd.Output()
	t.Logf("%s%s", &progress, small)
	if err != nil || !bytes.HasPrefix(small, []byte("# 1 of 4 faults")) ||
		!bytes.HasSuffix(small, []byte(needed)) {
		t.Errorf("got the error %v, want a scenario with only the partition", err)
	}
}

// runChaos returns the first finding of each invariant that is broken.
//
// Other tests often overload the machine, and the tool then takes a timeout for no finding. Here it counts as one,
// because the same scenario must also pass without the bug.
func runChaos(t *testing.T, dir, bug string, args ...string) map[string]string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), filepath.Join(dir, "chorale-chaos"),
		append([]string{"run", "--json", "--out", filepath.Join(dir, bug)}, args...)...)
	var progress strings.Builder
	cmd.Env, cmd.Stderr = append(os.Environ(), "PLANTED_BUG="+bug), &progress
	out, err := cmd.Output()
	found := map[string]string{}
	var timeout string
	for runs := json.NewDecoder(bytes.NewReader(out)); runs.More(); {
		var run struct {
			Invariants []struct {
				Name       string
				Findings   []string
				WhyUnknown string `json:"why_unknown"`
			}
		}
		if err := runs.Decode(&run); err != nil {
			t.Fatal(err)
		}
		for _, v := range run.Invariants {
			if len(v.Findings) > 0 {
				found[v.Name] = v.Findings[0]
			} else if v.Name == "recovery" && strings.Contains(v.WhyUnknown, "overloaded") {
				timeout = v.WhyUnknown
			}
		}
	}
	if failed := cmd.ProcessState.ExitCode() == 1; len(out) == 0 || failed != (len(found) > 0) {
		t.Fatalf("got %v with the findings %q\n%s", err, found, &progress)
	}

	if timeout != "" {
		found["recovery"] = timeout
	}
	return found
}
