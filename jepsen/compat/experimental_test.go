package compat

import (
	"encoding/json"
	"go/ast"
	"go/token"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chorale/internal/must"
)

// This file finds what the comments of an interface call experimental. The lists leave that out. So the mark that
// users see is the only one.

// experimental matches the mark in a comment.
var experimental = regexp.MustCompile(`\bExperimental[.:]|\(experimental\)`)

// experimentalGo returns the positions of the names of the marked declarations and fields.
func experimentalGo(files []*ast.File) map[token.Pos]bool {
	marked := map[token.Pos]bool{}
	for _, file := range files {
		for n := range ast.Preorder(file) {
			switch n := n.(type) {
			case *ast.FuncDecl:
				marked[n.Name.Pos()] = experimental.MatchString(n.Doc.Text())
			case *ast.GenDecl:
				for _, spec := range n.Specs {
					comments := n.Doc.Text()
					if value, ok := spec.(*ast.ValueSpec); ok {
						comments += value.Doc.Text() + value.Comment.Text()
					}
					marked[spec.Pos()] = experimental.MatchString(comments)
				}
			case *ast.Field:
				for part := range ast.Preorder(n) { // an embedded field has no name of its own
					if name, ok := part.(*ast.Ident); ok {
						marked[name.Pos()] = experimental.MatchString(n.Doc.Text() + n.Comment.Text())
					}
				}
			}
		}
	}
	return marked
}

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
	const source = `
// Experimental.
type Tuning struct{ Size int }
var Default Tuning
// Experimental.
const (Low = 1; High = 2)
var Limit int // (experimental)
type Config struct {
	// Experimental.
	Tuning
	Rate int // (experimental)
	Dir string
}
// Experimental.
func (*Config) Tune()`
	const help = "Commands:\n  get   Print\n  split   Show (experimental)\nFlags:\n      --data dir   x\n" +
		"Tuning flags (experimental):\n      --rate size   x\n"
	const metrics = "# HELP chorale_a A.\n# TYPE chorale_a gauge\n" +
		"# HELP chorale_b (experimental) B.\n# TYPE chorale_b gauge\nchorale_b{x=\"y\"} 1\n"
	var object schema
	must.OK(t, json.Unmarshal([]byte(`{"required": ["a", "b"], "properties": {
		"a": {"type": "string"}, "b": {"type": "string", "x-experimental": true}}}`), &object))
	names, subcommands := namesOfHelp("c", help)
	for want, got := range map[string][]string{
		"A; B.Report; R.NEW; R.inner": slices.Sorted(maps.Keys(marksOfProto(proto))),
		"c --data VALUE; get":         append(names, subcommands...),
		"S always has a; S.a: string": object.names("S"),
		"":                            namesOfFile(t, "// Experimental.\npackage p; func F()"),
		"chorale_a gauge":             metricNames(metrics),
		"p: type Config is comparable; p: type Config struct; p: field Config.Dir string": namesOfSource(t, source),
	} {
		if text := strings.Join(got, "; "); text != want {
			t.Errorf("got %q, want %q", text, want)
		}
	}
}
