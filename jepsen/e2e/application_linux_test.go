package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/internal/must"
	"chorale/jepsen/chaos"
	"chorale/jepsen/chaos/scenario"
	"chorale/jepsen/chaos/testbed"
	"chorale/jepsen/chaos/traffic"
	"chorale/jepsen/check/judge"
	"chorale/jepsen/procs/procstest"
)

// TestApplication runs the SQLite example as an application. It must pass, but not without its check of the seq.
func TestApplication(t *testing.T) {
	t.Parallel()
	if _, err := traffic.InstallPython(t.TempDir()); errors.Is(err, traffic.ErrNoPython) {
		t.Skip(err)
	}
	const example = "../../docs/examples/sqlite/"
	source, err := os.ReadFile(example + "worker.py")
	if err != nil {
		t.Fatal(err)
	}
	// Whether a fault hits between a transaction and its commit depends on timing. So the worker also ends there once.
	crashing := strings.Replace(string(source), "    return None\n", `    import os
    if not os.path.exists(crashed := sys.argv[1] + ".crashed"):
        os.mkdir(crashed)
        os._exit(1)
`, 1)
	for want, text := range map[judge.Outcome]string{
		judge.Passed: crashing,
		judge.Failed: strings.Replace(crashing, "if m.seq > seq", "if True", 1),
	} {
		t.Run(string(want), func(t *testing.T) {
			t.Parallel()
			worker := filepath.Join(t.TempDir(), "worker.py")
			if err := os.WriteFile(worker, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			const args = " $CHAOS_DIR/bank.db $CHAOS_HTTP"
			r := planAndRun(t, "rate 20\nduration 8s\nat 3s consumer-pause for=200ms\nat 4s kill leader for=200ms\n"+
				"at 5s consumer-kill for=200ms", testbed.Config{Binary: chorale, Application: &testbed.Application{
				Exec: []string{"timeout 600 python3 " + worker + args},
				Load: "until chorale groups show bank/balances; do sleep 1; done; " +
					"exec python3 " + example + "pay.py $CHAOS_HTTP",
				Check: "python3 " + example + "check.py" + args,
			}})
			if !slices.Contains(r.Judgment.With(want), "application") {
				t.Errorf("%s; the application: %+v", r.Headline(), r.Evidence.Application)
			}
			r.Judgment.Verdicts = slices.DeleteFunc(r.Judgment.Verdicts, func(v judge.Verdict) bool {
				return v.Name == "application"
			})
			checkVerdicts(t, r.Judgment, "durable", "genuine", "reads", "backups", "replicas", "recovery")
		})
	}
}

// TestApplicationInput attaches to a cluster on which another client publishes and subscribes all the time. The
// application's check always succeeds, so only its input decides whether it passes.
func TestApplicationInput(t *testing.T) {
	t.Parallel()
	c := start(t, procstest.Options{Binary: chorale, Flags: smallFiles}) // without TLS, like an application's own cluster
	other := c.startTraffic(20, 0, c.Nodes...)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		c.must(other.Traffic.Stop(ctx))
	})
	attachment := &testbed.Attachment{}
	for _, n := range c.Nodes {
		attachment.Addresses = append(attachment.Addresses, n.API)
	}

	subscribe := func(filter string) string { return fmt.Sprintf("%s subscribe '%s'", chorale, filter) }
	publish := func(topic string, count int) string {
		return fmt.Sprintf("%s publish %s x --count %d --interval 50ms", chorale, topic, count)
	}
	config := func(load string, exec ...string) testbed.Config {
		return testbed.Config{Attach: attachment, Application: &testbed.Application{Exec: exec, Load: load, Check: "true"}}
	}
	const faults, endless = "rate 20\nat 2s consumer-pause consumer=app1 for=200ms\nduration 4s", 1 << 20

	// Without any input, the run ends before its faults.
	for what, config := range map[string]testbed.Config{
		"no load":                config("", subscribe("idle/**")),
		"a load of other topics": config(publish("misspelt/a", endless), subscribe("idle/**")),
		"only the load receives": config(subscribe("**"), subscribe("idle/**")),
	} {
		s := must.Get(chaos.Plan(must.Get(scenario.Parse(faults)), config))
		o := chaos.Options{Config: config, Settle: 2 * time.Second, Progress: func(time.Duration, string) {}}
		r, err := chaos.Run(t.Context(), s, t.TempDir(), o)

		advised := strings.Contains(fmt.Sprint(err), judge.InputRemedy)
		slowStart := errors.Is(err, context.DeadlineExceeded) // a busy machine may not even start the application in time
		if r != nil || !(advised || slowStart) {
			t.Errorf("%s: got the error %v, want advice about the input", what, err)
		}
	}

	for _, c := range []struct {
		config  testbed.Config
		missing string
	}{
		{config(publish("busy/a", endless), subscribe("busy/**")), ""},
		{config(publish("early/a", 1), subscribe("early/**")), "the application wasn't seen to receive new messages"},
		{ // on a cluster of its own, where only the tool goes on publishing
			testbed.Config{Binary: chorale, Application: config(publish("once/a", 1), subscribe("**")).Application},
			"nothing was published for the application",
		},
		{
			config(publish("one/a", endless), subscribe("one/**"), subscribe("idle/**")),
			"app2 has subscribed, but wasn't seen to receive new messages",
		},
		{ // the input of app2 must not count for app1, which is idle by the time of its fault
			config(publish("first/a", 1)+"; "+publish("two/a", endless), subscribe("first/**"), subscribe("two/**")),
			"app1 has subscribed, but wasn't seen to receive new messages",
		},
	} {
		r := planAndRun(t, faults, c.config)
		passed := slices.Contains(r.Judgment.With(judge.Passed), "application")
		if got := r.Evidence.Application.MissingInput(); got != c.missing || passed != (c.missing == "") {
			t.Errorf("got %q and the missing input %q, want %q", r.Headline(), got, c.missing)
		}
	}
}
