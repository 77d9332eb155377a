package main

import (
	"os"
	"path"
	"path/filepath"
	"regexp"
	"testing"

	"chorale/internal/must"
)

func TestWithoutDeadLinks(t *testing.T) {
	const kept = "[a](b.md#c) [a](#c) [a](https://example.com/d) ![a](img/e.png) [a](img)"
	shipped := []file{{name: "book/b.md"}, {name: "book/img/e.png"}}
	for text, want := range map[string]string{
		kept:                          kept,
		"[x] [the\nring](../ring.go)": "[x] the\nring (`ring.go` in the source)",
		"[`ring.go`](../ring.go)":     "`ring.go` (in the source)",
		"[a](im#c)":                   "a (`book/im` in the source)",
	} {
		if got := withoutDeadLinks(file{name: "book/a.md", data: []byte(text)}, shipped); string(got) != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

// TestShippedLinks follows each link of the real documents, at the paths that they have in each artifact.
func TestShippedLinks(t *testing.T) {
	p, err := openProject("../..", "")
	must.OK(t, err)
	defer os.RemoveAll(p.tmp)
	p.manuals = func() ([]file, error) { return nil, nil } // they would need a compiled program
	contents, err := p.contents(&binary{})
	must.OK(t, err)

	for _, format := range []string{"archive", "deb", "rpm"} {
		dir := filepath.Join(t.TempDir(), format)
		for _, f := range contents {
			if format != "archive" {
				f, _ = installed(f, format)
			}
			must.OK(t, f.writeTo(dir))
		}
		if checkLinks(t, dir) == 0 {
			t.Errorf("%s: no link is left", format)
		}
	}
}

// checkLinks reports the dead links of the pages below dir. It returns the number of links that it has followed.
func checkLinks(t *testing.T, dir string) (links int) {
	t.Helper()
	files, err := readTree(os.DirFS(dir), ".")
	must.OK(t, err)

	target := regexp.MustCompile(`\]\(([^):#]+)[#)]`)
	for _, f := range files {
		isPage := path.Ext(f.name) == ".md" || path.Base(f.name) == "METADATA"
		if !isPage {
			continue
		}
		for _, match := range target.FindAllStringSubmatch(string(f.data), -1) {
			links++
			if _, err := os.Stat(filepath.Join(dir, path.Dir(f.name), match[1])); err != nil {
				t.Errorf("%s has a dead link: %v", f.name, err)
			}
		}
	}
	return links
}
