// Package compat checks the promise of docs/reference/compatibility.md. Each directory testdata/vVERSION has what one
// release has written, and lists of the names that it has offered. The tests compare this tree with all of them.
//
// Run the tests with make suite NAME=compat. When a format changes, add a version with make freeze.
package compat

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"chorale/internal/must"
)

var (
	binary = flag.String("chorale", "", "the absolute `path` of the binary to check; without it, most tests are skipped")
	freeze = flag.String("freeze", "", "let TestFreeze keep the data and the names of the binary as this `version`")
	later  = flag.Duration("later", 0, "set the clocks of the nodes ahead by this much (Linux)")
)

// root is the top of the repository.
const root = "../.."

func needBinary(t *testing.T) {
	if *binary == "" {
		t.Skip("run make suite NAME=compat")
	}
}

// eachVersion runs a subtest with the directory of each frozen version.
func eachVersion(t *testing.T, test func(t *testing.T, dir string)) {
	dirs, _ := filepath.Glob("testdata/v*")
	if len(dirs) == 0 {
		t.Fatal("testdata has no version: restore it with git")
	}
	for _, dir := range dirs {
		t.Run(filepath.Base(dir), func(t *testing.T) { test(t, absolute(t, dir)) })
	}
}

func absolute(t *testing.T, path string) string {
	path, err := filepath.Abs(path)
	must.OK(t, err)
	return path
}

func readFile(t *testing.T, path ...string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(path...))
	must.OK(t, err)
	return string(text)
}

// output runs a program, and returns its standard output.
func output(t *testing.T, program string, args ...string) string {
	t.Helper()
	var errs strings.Builder
	cmd := exec.Command(program, args...)
	cmd.Stderr = &errs
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v: %v\n%s", cmd, err, &errs)
	}
	return string(out)
}

func splitLines(text string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return r == '\n' })
}
