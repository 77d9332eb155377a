// Package installed is for tests that need other programs. Such a test skips itself if its program is missing, unless
// the variable REQUIRE_PROGRAMS is set. Then it fails. CI sets the variable, so that no test drops out unnoticed.
//
// make test never takes the result of such a test from Go's cache, which can't see what the program reads.
package installed

import (
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
)

// Required reports whether REQUIRE_PROGRAMS is set. A test that could continue with fewer checks must fail then.
func Required() bool { return os.Getenv("REQUIRE_PROGRAMS") != "" }

// Require ends the test if err, the result of looking for a program, isn't nil.
func Require(t testing.TB, program string, err error) {
	t.Helper()
	_ = os.Getenv("TEST_RUN") // the cache notes each variable that a test reads, and make test always changes this one

	switch {
	case err == nil:
	case Required():
		t.Fatalf("this test needs %s: %v. REQUIRE_PROGRAMS is set, so install it in .ci/install", program, err)
	default:
		t.Skipf("this test needs %s: %v", program, err)
	}
}

// Program requires a program in the PATH or in /usr/sbin, and returns its path.
func Program(t testing.TB, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		path, err = exec.LookPath("/usr/sbin/" + name)
	}
	Require(t, name, err)
	return path
}

// CheckPython returns an error unless python3 can run the Python client and its examples.
var CheckPython = sync.OnceValue(func() error {
	return exec.Command("python3", "-c", "import sqlite3, ssl, sys; sys.exit(sys.version_info < (3, 15))").Run()
})

// Python requires a python3 that can run the Python client and its examples.
func Python(t testing.TB) {
	t.Helper()
	Require(t, "python3, version 3.15 or later", CheckPython())
}

var findPythonTools = sync.OnceValues(func() (string, error) {
	const script = `"$(dirname "$(go env GOMOD)")"/client/python/tools.sh -c 'import sys; print(sys.executable)'`
	cmd := exec.Command("sh", "-c", script)
	cmd.Stderr = os.Stderr
	path, err := cmd.Output()
	return strings.TrimSpace(string(path)), err
})

// PythonTools returns the path of a Python that has the packages of client/python/requirements-dev.txt. The first call
// on a machine downloads them.
func PythonTools(t testing.TB) string {
	t.Helper()
	Python(t)
	path, err := findPythonTools()
	Require(t, "the packages of client/python/requirements-dev.txt", err)
	return path
}
