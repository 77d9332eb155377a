package e2e

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"chorale/jepsen/chaos/testbed"
	"chorale/jepsen/chaos/traffic"
	"chorale/jepsen/check/judge"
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
