package compat

import (
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chorale/internal/must"
)

// This file finds what the protocol and the metrics call experimental. Their lists leave that out, because it describes
// a node's internals. The other lists have all names, because the user docs show them.

// experimental matches the mark in a comment.
var experimental = regexp.MustCompile(`\bExperimental[.:]|\(experimental\)`)

var (
	protoScope  = regexp.MustCompile(`^(?:service|message) (\w+)`)
	protoMember = regexp.MustCompile(`^ +(?:rpc (\w+)|[\w.<>, ]+ (\w+) = \d+)`)
)

// experimentalProtobuf returns the marked services, calls and fields of the protocol, such as "Admin.GetLayout".
func experimentalProtobuf(t *testing.T) map[string]bool {
	files, err := filepath.Glob(root + "/api/chorale/v1/*.proto")
	must.OK(t, err)
	marked := map[string]bool{}
	for _, file := range files {
		maps.Copy(marked, marksOfProto(readFile(t, file)))
	}
	return marked
}

func marksOfProto(text string) map[string]bool {
	marked, scope, comments := map[string]bool{}, "", ""
	for line := range strings.Lines(text) {
		code, comment, _ := strings.Cut(line, "//")
		if comments += comment; comment != "" && strings.TrimSpace(code) == "" {
			continue
		}
		name := ""
		if m := protoScope.FindStringSubmatch(code); m != nil {
			scope, name = m[1], m[1]
		} else if m := protoMember.FindStringSubmatch(code); m != nil {
			name = scope + "." + m[1] + m[2]
		}
		if name != "" && experimental.MatchString(comments) {
			marked[name] = true
		}
		comments = ""
	}
	return marked
}

// TestExperimentalIsLeftOut checks that each kind of mark keeps a name out of its list, and no other name.
func TestExperimentalIsLeftOut(t *testing.T) {
	const proto = `// Experimental.
service A {
  rpc Plain(R) returns (R);
}
service B {
  // Experimental: a report.
  // It has two lines.
  rpc Report(R) returns (R);
  rpc Plain(R) returns (R);
}
message R {
  repeated S inner = 1; // (experimental)
  string plain = 2;
  enum E {
    // Experimental.
    NEW = 0;
  }
}`
	const metrics = "# HELP chorale_a A.\n# TYPE chorale_a gauge\n" +
		"# HELP chorale_b (experimental) B.\n# TYPE chorale_b gauge\nchorale_b{x=\"y\"} 1\n"
	for want, got := range map[string][]string{
		"A; B.Report; R.NEW; R.inner": slices.Sorted(maps.Keys(marksOfProto(proto))),
		"chorale_a gauge":             metricNames(metrics),
	} {
		if text := strings.Join(got, "; "); text != want {
			t.Errorf("got %q, want %q", text, want)
		}
	}
}
