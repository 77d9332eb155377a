package python

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"chorale/internal/installed"
)

// TestCore runs the Python tests that need no cluster. Package interop runs all of them, but not in the quick tests.
func TestCore(t *testing.T) {
	if !testing.Short() {
		t.Skip("TestPython in package interop includes these tests")
	}
	installed.Python(t)

	python := exec.CommandContext(t.Context(), "python3", "-B", "-m", "unittest", "tests.test_core", "tests.test_imports")
	python.Env = slices.DeleteFunc(os.Environ(), func(e string) bool { return strings.HasPrefix(e, "CHORALE_") })
	if report, err := python.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, report)
	}
}
