// Package tidy checks the project's own coding rules. They limit what packages may import, what deterministic code may
// call, and how wide lines may be. They also require a comment for each package. The test of this package applies the
// rules to the whole repository.
package tidy

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"
)

type file struct {
	path string
	pkg  string // the directory
	test bool
	ast  *ast.File
}

func (f file) imports(path string) bool {
	return slices.ContainsFunc(f.ast.Imports, func(s *ast.ImportSpec) bool { return s.Path.Value == `"`+path+`"` })
}

// tree is a parsed repository, with the violations that were found so far.
type tree struct {
	fsys     fs.FS
	fset     *token.FileSet
	files    []file
	findings []string
}

// check returns the violations in all Go files of a repository, except in generated ones.
func check(fsys fs.FS) ([]string, error) {
	t := &tree{fsys: fsys, fset: token.NewFileSet()}
	if err := fs.WalkDir(fsys, ".", t.load); err != nil {
		return nil, err
	}

	for _, f := range t.files {
		t.checkImports(f)
		t.checkCalls(f)
		t.checkErrorTexts(f)
		t.checkIfs(f)
		t.checkPublic(f)
		t.checkReserved(f)
	}

	t.checkIndependence()
	t.checkDocs()
	return t.findings, nil
}

// load is an fs.WalkDirFunc that parses Go files.
func (t *tree) load(p string, d fs.DirEntry, err error) error {
	base := path.Base(p)
	switch {
	case err != nil:
		return err
	case d.IsDir() && p != "." && (base == "testdata" || base == "bin" || base[0] == '.' || base[0] == '_'):
		return fs.SkipDir
	case d.IsDir() || path.Ext(p) != ".go":
		return nil
	}

	src, err := fs.ReadFile(t.fsys, p)
	if err != nil {
		return err
	}

	parsed, err := parser.ParseFile(t.fset, p, src, parser.ParseComments|parser.SkipObjectResolution)
	if err == nil && !ast.IsGenerated(parsed) {
		t.checkWidth(p, string(src), parsed)
		t.files = append(t.files, file{path: p, pkg: path.Dir(p), test: strings.HasSuffix(p, "_test.go"), ast: parsed})
	}
	return err
}

func (t *tree) report(pos token.Pos, format string, args ...any) {
	p := t.fset.Position(pos)
	t.reportAt(fmt.Sprintf("%s:%d", p.Filename, p.Line), format, args...)
}

func (t *tree) reportAt(where, format string, args ...any) {
	t.findings = append(t.findings, where+": "+fmt.Sprintf(format, args...))
}

// checkDocs requires a comment for each package.
func (t *tree) checkDocs() {
	documented := map[string]bool{}
	for _, f := range t.files {
		if !f.test {
			documented[f.pkg] = documented[f.pkg] || f.ast.Doc != nil
		}
	}

	for _, dir := range slices.Sorted(maps.Keys(documented)) {
		if !documented[dir] {
			t.reportAt(dir, "the package has no comment")
		}
	}
}
