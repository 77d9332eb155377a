package e2e

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"chorale/internal/installed"
	"chorale/jepsen/chaos/testbed"
	"chorale/jepsen/check/judge"
)

// plantedRules continues the real file. The last rule fails, because its operands have several series per job.
const plantedRules = `
  - name: planted
    rules:
      - {alert: PlantedFiring, expr: "count(last_over_time(chorale_ready[1h])) > 0"}
      - {alert: PlantedPending, expr: up, for: 1h}
      - {alert: PlantedBroken, expr: up + on (job) up, for: 1h}
`

// TestSoak samples real nodes, and lets a real Prometheus evaluate the real rules and some planted ones.
func TestSoak(t *testing.T) {
	t.Parallel()
	installed.Program(t, "prometheus")

	rules, err := os.ReadFile("../../deploy/monitoring/alerts.yaml")
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "alerts.yaml")
	if err := os.WriteFile(file, append(rules, plantedRules...), 0o600); err != nil {
		t.Fatal(err)
	}

	r := planAndRun(t, "rate 10\nsoak 1ms", testbed.Config{Binary: chorale, Alerts: file})
	verdicts := map[string]judge.Verdict{}
	for _, v := range r.Judgment.Verdicts {
		verdicts[v.Name] = v
	}

	if v := verdicts["leaks"]; v.Outcome != judge.Unknown || v.Checked == 0 ||
		!strings.Contains(v.WhyUnknown, "too short") {
		t.Errorf("leaks: got %s with %d samples and the reason %q, want a soak that is too short",
			v.Outcome, v.Checked, v.WhyUnknown)
	}

	// On a busy machine, a real alert may rightly fire. But each real rule must be valid.
	var got []string
	for _, f := range verdicts["alerts"].Findings {
		problem, _, _ := strings.Cut(f.Text, ":")
		if strings.HasPrefix(problem, "Planted") || !strings.HasSuffix(problem, " fires") {
			got = append(got, problem)
		}
	}
	got = slices.Compact(got) // the text of an error can change
	if want := []string{"PlantedFiring fires", "PlantedBroken can't be evaluated"}; !slices.Equal(got, want) {
		t.Errorf("alerts: got %q, want %q", got, want)
	}
}
