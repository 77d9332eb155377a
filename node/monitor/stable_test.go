package monitor

import (
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// namesIn returns what the group of a pattern finds in a file of the repository.
func namesIn(t *testing.T, file, pattern string) (names []string) {
	t.Helper()
	text, err := os.ReadFile("../../" + file)
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(string(text), -1) {
		names = append(names, m[1])
	}
	if len(names) == 0 {
		t.Fatalf("%s has nothing like %s", file, pattern)
	}
	return names
}

// TestStableMetrics checks that the docs list the stable metrics, and all that the alerts and the dashboard use.
func TestStableMetrics(t *testing.T) {
	const row = "(?m)^\\| `chorale_(\\w+)`"
	const notExperimental = ` \| \w+ \| [^(]`
	if got := namesIn(t, "docs/reference/metrics.md", row+notExperimental); !slices.Equal(got, stable) {
		t.Errorf("metrics.md lists\n%s\nwant\n%s", got, stable)
	}

	documented := namesIn(t, "docs/reference/metrics.md", row)
	for _, file := range []string{"deploy/monitoring/alerts.yaml", "deploy/monitoring/dashboard.json"} {
		for _, name := range namesIn(t, file, `\bchorale_(\w+?)(?:_bucket|_count|_sum)?\b`) {
			if !slices.Contains(documented, name) {
				t.Errorf("%s uses chorale_%s, which metrics.md lacks", file, name)
			}
		}
	}
}

func TestAlertsAreDocumented(t *testing.T) {
	got := namesIn(t, "docs/reference/metrics.md", "(?m)^\\| `(Chorale\\w+)`")
	if want := namesIn(t, "deploy/monitoring/alerts.yaml", `- alert: (\w+)`); !slices.Equal(got, want) {
		t.Errorf("metrics.md lists\n%s\nwant\n%s", got, want)
	}
}

func TestMarkExperimental(t *testing.T) {
	m := NewMetrics("n1", "test")
	gatherer := MarkExperimental(m.Registry)
	want := map[string]int{"chorale_subscriptions": 0, "chorale_search_cost_bytes_total": 1, "go_goroutines": 0}
	for range 2 { // the marks must not add up
		families, err := gatherer.Gather()
		got := map[string]int{}
		for _, f := range families {
			if _, wanted := want[f.GetName()]; wanted {
				got[f.GetName()] = strings.Count(f.GetHelp(), Experimental)
			}
		}
		if err != nil || !maps.Equal(got, want) {
			t.Errorf("got the marks %v and %v, want %v", got, err, want)
		}
	}
}
