// Setmodule changes the path of the Go module in all files that git knows. Run it with make set-module.
//
// The old path may be the word "chorale", which is also the name of the program, of the Python package, and of
// directories. So the path is replaced only where it starts the path of a Go package, and in a few fixed phrases.
package main

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"go/format"
	"log"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/mod/modfile"
	"golang.org/x/mod/module"
)

// kept lists the places that keep the old path: this program's examples, and the data of earlier releases.
var kept = []string{":!deploy/release/setmodule/*_test.go", ":!jepsen/compat/testdata/v*"}

// unpublished is a sentence in the docs that a public path makes obsolete.
const unpublished = "Chorale's Go module isn't published yet, " +
	"so your `go.mod` must refer to a checkout of the source."

func main() {
	log.SetFlags(0)
	root := flag.String("root", ".", "the root of the repository")
	to := flag.String("module", "", "the new path of the module")
	flag.Parse()

	changed, err := setModule(*root, *to)
	if err != nil {
		log.Fatal("set-module: ", err)
	}
	log.Printf("The module is %s. Changed %d files: run make lint test, and commit them.", *to, changed)
}

// setModule returns the number of files that it changed. It writes nothing unless it can convert all files.
func setModule(root, to string) (int, error) {
	if to == "" {
		return 0, errors.New("missing path. Usage: make set-module MODULE=example.com/team/chorale")
	}
	if err := module.CheckPath(to); err != nil {
		return 0, fmt.Errorf("%w. Use the address of the repository, without https://", err)
	}
	if _, major, _ := module.SplitPathVersion(to); major != "" {
		return 0, fmt.Errorf("%s ends with a major version, so it can't have version 0.x. Remove %s", to, major)
	}

	mod, err := os.ReadFile(filepath.Join(root, "go.mod"))
	if err != nil {
		return 0, err
	}
	list, err := exec.Command("git", append([]string{"-C", root, "ls-files", "-z", "--", "."}, kept...)...).Output()
	if err != nil {
		return 0, fmt.Errorf("git ls-files in %s: %w", root, err)
	}
	names := strings.FieldsFunc(string(list), func(r rune) bool { return r == 0 })
	r := newRenamer(modfile.ModulePath(mod), to, names)

	changed := map[string][]byte{}
	for _, name := range names {
		before, err := os.ReadFile(filepath.Join(root, name))
		if err != nil {
			return 0, err
		}
		after, err := r.rewrite(name, before)
		if err != nil {
			return 0, fmt.Errorf("%s: %w", name, err)
		}
		if !bytes.Equal(before, after) {
			changed[name] = after
		}
	}

	for name, text := range changed {
		if err := os.WriteFile(filepath.Join(root, name), text, 0); err != nil { // the file keeps its mode
			return 0, err
		}
	}
	return len(changed), nil
}

// A renamer replaces one module path with another.
type renamer struct {
	from, to string
	patterns []*regexp.Regexp // each has two groups: the text before the path, and the text after it
}

// newRenamer returns a renamer for a repository with the given files.
func newRenamer(from, to string, files []string) *renamer {
	seen, folders := map[string]bool{}, []string{}
	for _, name := range files {
		if top, _, ok := strings.Cut(name, "/"); ok && path.Ext(name) == ".go" && !seen[top] {
			seen[top] = true
			folders = append(folders, regexp.QuoteMeta(top))
		}
	}

	r := &renamer{from: from, to: to}
	for _, context := range [][2]string{
		{`^|[^\w./-]`, `/(?:` + strings.Join(folders, "|") + `)(?:$|[^\w-])`}, // a package

		{`^module `, `$`},                // go.mod
		{`^replace `, ` =>`},             // go.mod
		{`^\t|^require `, ` v0\.0\.0\b`}, // go.mod
		{`-require[ =]`, `@`},            // go mod edit
		{`-replace[ =]`, `=`},            // go mod edit
		{`_opt=module=`, `\s`},           // protoc
		{`^const module = "`, `/"`},      // Go code that needs the path itself
	} {
		r.patterns = append(r.patterns,
			regexp.MustCompile(`(?m)(`+context[0]+`)`+regexp.QuoteMeta(from)+`(`+context[1]+`)`))
	}
	return r
}

// rewrite returns the new content of a file.
func (r *renamer) rewrite(name string, before []byte) ([]byte, error) {
	// A zero byte marks a binary file.
	if bytes.IndexByte(before, 0) >= 0 || !bytes.Contains(before, []byte(r.from)) {
		return before, nil
	}

	if at := descriptor.FindSubmatchIndex(before); at != nil && strings.HasSuffix(name, ".pb.go") {
		literals, err := setGoPackage(before[at[2]:at[3]], r.to+"/"+path.Dir(name))
		return slices.Concat(before[:at[2]], literals, before[at[3]:]), err
	}

	text := before
	if path.Ext(name) == ".md" {
		text = bytes.ReplaceAll(text, []byte(unpublished),
			[]byte("Run `go get "+r.to+"/client` to use a release, or point your module at a checkout."))
	}
	for _, p := range r.patterns {
		text = p.ReplaceAll(text, []byte("${1}"+r.to+"${2}"))
	}

	switch {
	case bytes.Equal(text, before):
	case path.Ext(name) == ".go":
		return format.Source(text) // sorts the imports
	case path.Base(name) == "go.mod":
		f, err := modfile.Parse(name, text, nil)
		if err != nil {
			return nil, err
		}
		f.SortBlocks()
		return f.Format()
	}
	return text, nil
}
