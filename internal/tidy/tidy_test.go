package tidy

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	"golang.org/x/tools/txtar"
)

// TestTree checks the whole repository.
func TestTree(t *testing.T) {
	findings, err := check(os.DirFS("../.."))
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range findings {
		t.Error(f)
	}
}

// TestRules checks small trees that break the rules. Each file of testdata is such a tree, and its
// section "want" lists the findings.
func TestRules(t *testing.T) {
	cases, err := filepath.Glob("testdata/*.txtar")
	if err != nil || len(cases) == 0 {
		t.Fatalf("no cases: %v", err)
	}
	for _, name := range cases {
		t.Run(strings.TrimSuffix(filepath.Base(name), ".txtar"), func(t *testing.T) {
			archive, err := txtar.ParseFile(name)
			if err != nil {
				t.Fatal(err)
			}
			fsys, err := txtar.FS(archive)
			if err != nil {
				t.Fatal(err)
			}
			want, err := fs.ReadFile(fsys, "want")
			if err != nil {
				t.Fatal(err)
			}
			findings, err := check(fsys)
			if err != nil {
				t.Fatal(err)
			}
			var got strings.Builder
			for _, f := range findings {
				fmt.Fprintln(&got, f)
			}
			if got.String() != string(want) {
				t.Errorf("got:\n%swant:\n%s", got.String(), want)
			}
		})
	}
}

func TestPages(t *testing.T) {
	for name, c := range map[string]struct {
		page, text string
		want       int
	}{
		"link to a decision": {"docs/reference/http.md", "[why](../decisions/gaps.md)", 1},
		"link to all":        {"docs/README.md", "[why](decisions)", 1},
		"path of a decision": {"deploy/README.md", "see docs/decisions/gaps.md", 1},
		"for contributors":   {"tip/DESIGN.md", "[why](../docs/decisions/gaps.md)", 0},
	} {
		fsys := fstest.MapFS{c.page: {Data: []byte(c.text)}}
		if findings, err := check(fsys); err != nil || len(findings) != c.want {
			t.Errorf("%s: got %v, %v, want %d findings", name, findings, err, c.want)
		}
	}
}
