package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/jepsen/chaos"
	"chorale/jepsen/chaos/report"
	"chorale/jepsen/chaos/scenario"
	"chorale/jepsen/chaos/testbed"
	"chorale/jepsen/chaos/traffic"
	"chorale/jepsen/check/judge"
	"chorale/jepsen/history"
)

// light adapts scenarios to the race detector on a busy machine, where the FUSE server in this process is very slow.
var light = map[string]string{
	"crashes": "rate 100", "partitions": "rate 100", "blackout": "rate 50\nflags --election-timeout 2s",
	"consumers": "rate 50",
}

// TestScenarios runs built-in scenarios of chorale-chaos.
func TestScenarios(t *testing.T) {
	t.Parallel()
	for _, b := range chaos.Builtins() {
		if light[b.Name] != "" {
			t.Run(b.Name, func(t *testing.T) {
				t.Parallel()
				runScenario(t, b.Text+light[b.Name], testbed.Config{Binary: chorale})
			})
		}
	}
}

// TestAttach pauses a node of an existing cluster with hooks, while the cluster has other clients. The scenario's two
// faults overlap, but their hooks must not. The last hook fails after its work, and the run must still be judged.
func TestAttach(t *testing.T) {
	t.Parallel()
	c := newCluster(t, chorale, smallFiles...)
	other := c.startTraffic(50, 0, c.Nodes...)
	log := filepath.Join(t.TempDir(), "hooks")
	a := &testbed.Attachment{Dialer: c.dialer, Hooks: testbed.Hooks{
		"pause":  fmt.Sprintf("kill -STOP %d && echo pause $NODE $HOST:$PORT >> %s", c.Nodes[1].PID(), log),
		"resume": fmt.Sprintf("kill -CONT %d && echo resume >> %s && [ $(wc -l < %[2]s) = 2 ]", c.Nodes[1].PID(), log),
	}}
	for _, n := range c.Nodes {
		a.Addresses = append(a.Addresses, n.API)
	}

	r := runScenario(t, "rate 50\nat 500ms pause n2 for=200ms\nat 600ms pause n2 for=200ms", testbed.Config{Attach: a})
	if !strings.Contains(r.Trouble, "the hook resume failed for n2") || r.Judgment.Outcome == judge.Passed {
		t.Errorf("got %q and the trouble %q", r.Headline(), r.Trouble)
	}
	if got, _ := os.ReadFile(log); string(got) != strings.Repeat("pause n2 "+c.Nodes[1].API+"\nresume\n", 2) {
		t.Errorf("the hooks wrote %q", got)
	}
	ctx, cancel := c.context()
	defer cancel()
	c.must(other.Traffic.Stop(ctx))
}

// TestClone starts a clone next to its original.
func TestClone(t *testing.T) {
	t.Parallel()
	r := runScenario(t, "rate 50\nat 500ms clone follower for=100ms", testbed.Config{Binary: chorale})
	if e := r.Events[0]; e.NoEffect {
		t.Errorf("the clone wasn't refused as a copy: %v", e.Notes)
	}
}

// TestCrowd starts a small crowd of each shape, and kills a node under the last one.
func TestCrowd(t *testing.T) {
	t.Parallel()
	r := runScenario(t, "rate 50\nat 500ms crowd clients=10 shape=restart for=100ms\n"+
		"at 500ms crowd clients=5 shape=catch-up for=100ms\nat 500ms crowd clients=5 shape=shared for=100ms\n"+
		"at 600ms crowd-kill follower clients=10 shape=fan-out after=last for=100ms", testbed.Config{Binary: chorale})

	isBusy := func(m history.Message) bool { return strings.Contains(m.Topic, "/crowd/") }
	judged, busy := 0, 0
	for _, read := range r.Evidence.History.Reads {
		inCrowd := len(read.Filters) == 2 && read.Filters[1] == traffic.OwnRoot+"/probe"
		if inCrowd && len(read.Messages) > 0 {
			judged++
		}
		if inCrowd && slices.ContainsFunc(read.Messages, isBusy) {
			busy++
		}
	}
	if judged != 30 || busy != 20 {
		t.Errorf("the judge got the messages of %d clients, and %d had busy topics; want 30 and 20", judged, busy)
	}
}

// TestGrow adds a voter to a single node and removes it again. The nodes have names and an object store, which fail.
func TestGrow(t *testing.T) {
	t.Parallel()
	runScenario(t, "nodes 1\nrate 50\npayload 3000\nat 0s dns all for=500ms answer=unknown\n"+
		"at 1s grow by=1 for=100ms progress=yes\nat 2s object-store for=1s how=busy", testbed.Config{Binary: chorale})
}

// TestStartOnFullDisk restarts all nodes while they can't create or extend any file. They must wait
// for space, and not exit.
func TestStartOnFullDisk(t *testing.T) {
	t.Parallel()
	runScenario(t, "rate 50\nat 500ms disk-full all for=2s\nat 700ms kill all for=100ms", testbed.Config{Binary: chorale})
}

// TestRollback restores old copies of all nodes. A subscriber that had read the lost messages must not resume.
func TestRollback(t *testing.T) {
	t.Parallel()
	r := runScenario(t, "rate 50\nat 500ms rollback for=100ms", testbed.Config{Binary: chorale})
	if r.Events[0].NoEffect {
		t.Skip("the rollback lost no messages")
	}
}

func planAndRun(t *testing.T, text string, config testbed.Config) *report.Run {
	t.Helper()
	s, err := scenario.Parse(text)
	s.Seed = *seed
	if err == nil {
		s, err = chaos.Plan(s, config)
	}
	if errors.Is(err, chaos.ErrUnavailable) {
		t.Skip(err)
	} else if err != nil {
		t.Fatal(err)
	}
	r, err := chaos.Run(t.Context(), s, t.TempDir(), chaos.Options{
		Config: config, Settle: timeout, Progress: func(at time.Duration, text string) {
			t.Logf("%5.1f s  %s", at.Seconds(), text)
		},
	})
	if hookMayFail := config.Attach != nil && r != nil; err != nil && !hookMayFail { // TestAttach checks r.Trouble
		t.Fatal(err)
	}
	return r
}

// runScenario runs a scenario with the tool's own clients, and checks its result.
func runScenario(t *testing.T, text string, config testbed.Config) *report.Run {
	t.Helper()
	r := planAndRun(t, text, config)
	// A rollback destroys every copy of some messages, and reports that. Everything else must hold.
	for i := range r.Judgment.Verdicts {
		v := &r.Judgment.Verdicts[i]
		v.Findings = slices.DeleteFunc(v.Findings, func(f history.Note) bool {
			return strings.Contains(f.Text, "are lost: the stream went back")
		})
	}
	checkVerdicts(t, r.Judgment, "durable", "genuine", "order", "producers", "reads", "backups", "replicas", "recovery",
		"clients")
	if config.Attach == nil {
		if w := r.Evidence.History.Work; w == nil || w.Done == 0 {
			t.Error("the consumers haven't done their work")
		}
		checkPython(t, r.Evidence.History)
	}
	if len(r.Events) != r.Planned {
		t.Errorf("got %d faults, want %d", len(r.Events), r.Planned)
	}
	for i := 0; i < len(r.Logs) && t.Failed(); i++ {
		t.Logf("warnings of %s:\n%s", r.Logs[i].Node, strings.Join(r.Logs[i].Lines, "\n"))
	}
	return r
}

// checkPython checks that the Python client has published and received messages, if this machine can run it.
func checkPython(t *testing.T, h *history.History) {
	t.Helper()
	if _, err := traffic.InstallPython(t.TempDir()); errors.Is(err, traffic.ErrNoPython) {
		return
	}
	sent := func(a history.Attempt) bool { return strings.Contains(a.Node, "Python") && a.Acknowledged() }
	if !slices.ContainsFunc(h.Attempts, sent) {
		t.Error("the Python client has published nothing")
	}
	received := func(r history.Read) bool { return strings.Contains(r.Node, "Python") && len(r.Messages) > 0 }
	if !slices.ContainsFunc(h.Reads, received) {
		t.Error("the Python client has received nothing")
	}
}
