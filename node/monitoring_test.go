package node_test

import (
	"fmt"
	"os"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"chorale/internal/must"
	"chorale/node/monitor"
)

// checkMonitoring checks that a node with TLS has each metric that the alerts, the dashboard and the documents name.
func checkMonitoring(t *testing.T, metrics string) {
	t.Helper()
	wants(t, metrics, "\nchorale_voters 1\n", "\nchorale_voters_alive 1\n", "\nchorale_upgrade_pending 0\n")
	name := regexp.MustCompile(`\b(chorale|process|go)_[a-z0-9_]+`)
	for _, file := range []string{
		"deploy/monitoring/alerts.yaml", "deploy/monitoring/dashboard.json",
		"docs/how-to/monitoring.md",
	} {
		found := name.FindAllStringSubmatch(string(must.Get(os.ReadFile("../"+file))), -1)
		if len(found) == 0 {
			t.Errorf("%s names no metric", file)
		}
		for _, m := range found {
			exported := regexp.MustCompile(`\n` + m[0] + `(_bucket)?[ {]`).MatchString(metrics)
			if !exported && (m[1] != "process" || runtime.GOOS == "linux") {
				t.Errorf("%s names the metric %s, which the node doesn't have", file, m[0])
			}
		}
	}
	checkStableMetrics(t, metrics)
}

// checkStableMetrics compares the metrics with the rows of their reference. Each stable one must have a row.
func checkStableMetrics(t *testing.T, metrics string) {
	t.Helper()
	reference := string(must.Get(os.ReadFile("../docs/reference/metrics.md")))
	families := regexp.MustCompile(`# HELP (chorale_\w+) (.*)\n# TYPE \w+ (\w+)`).FindAllStringSubmatch(metrics, -1)

	listed := 0
	for _, m := range families {
		name, help, kind := m[1], m[2], m[3]
		if !strings.HasPrefix(help, monitor.Experimental) || strings.Contains(reference, "| `"+name+"`") {
			listed++
			help, _, _ = strings.Cut(help, ` The group "*"`) // the reference says that once
			if row := fmt.Sprintf("| `%s` | %s | %s |", name, kind, help); !strings.Contains(reference, row) {
				t.Errorf("metrics.md lacks the row\n%s", row)
			}
		}
	}
	if rows := strings.Count(reference, "| `chorale_") - strings.Count(reference, "| `chorale_mirror_"); listed != rows {
		t.Errorf("the node has %d of the %d metrics in metrics.md", listed, rows)
	}
}

// TestProblemsAreDocumented checks that operators can look up each kind of problem, and that the alerts name no others.
func TestProblemsAreDocumented(t *testing.T) {
	source, guide := string(must.Get(os.ReadFile("status/problem.go"))), must.Get(
		os.ReadFile("../docs/reference/metrics.md"))
	for _, kind := range regexp.MustCompile(`Kind = "(\w+)"`).FindAllStringSubmatch(source, -1) {
		if !strings.Contains(string(guide), "| `"+kind[1]+"` |") {
			t.Errorf("metrics.md lacks the kind %s", kind[1])
		}
	}
	alerts := string(must.Get(os.ReadFile("../deploy/monitoring/alerts.yaml")))
	for _, selector := range regexp.MustCompile(`\bkind[=!~]+"(.*?)"`).FindAllStringSubmatch(alerts, -1) {
		for kind := range strings.SplitSeq(selector[1], "|") {
			if !regexp.MustCompile(`Kind = "` + kind + `"`).MatchString(source) {
				t.Errorf("alerts.yaml names the unknown kind %s", kind)
			}
		}
	}
}
