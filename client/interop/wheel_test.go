package interop

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chorale/internal/installed"
	"chorale/internal/must"
	"chorale/jepsen/procs/procstest"
)

// withCluster runs first.py against a test cluster, in place of the nodes of chorale dev.
const withCluster = `
import pathlib, chorale.testing
with chorale.testing.Cluster() as cluster:
    program = pathlib.Path("first.py").read_text()
    exec(program.replace('"localhost:7071", "localhost:7081", "localhost:7091"', repr(cluster.addresses[0])))
`

// TestWheels installs the client and the server as a team that has only pip. It runs the first program of the README,
// and checks the types of its first programs against the installed package.
func TestWheels(t *testing.T) {
	needPython(t)
	tools, dir := installed.PythonTools(t), t.TempDir()
	run := func(env []string, command ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), command[0], command[1:]...)
		cmd.Dir = dir
		cmd.Env = append(slices.DeleteFunc(os.Environ(), func(e string) bool {
			return strings.HasPrefix(e, "CHORALE_") || strings.HasPrefix(e, "PYTHONPATH=")
		}), append(env, "PYTHONDONTWRITEBYTECODE=1")...)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", cmd, err, out)
		}
		return string(out)
	}

	// Without --wheel, the client's wheel is built from its source archive, which must therefore be complete.
	build := []string{tools, "-m", "build", "--no-isolation", "--outdir", "dist"}
	run(nil, append(build, must.Get(filepath.Abs("../python")))...)
	run([]string{"CHORALE_BINARY=" + procstest.Build(t)},
		append(build, "--wheel", must.Get(filepath.Abs("../../deploy/wheel")))...)

	python := filepath.Join(dir, "venv/bin/python")
	run(nil, tools, "-m", "venv", "--without-pip", "venv")
	run(nil, tools, "-m", "pip", "--python", python, "install", "--no-index", "--find-links", "dist",
		"chorale-client", "chorale-server")

	readme := must.Get(os.ReadFile("../python/README.md"))
	programs := regexp.MustCompile("(?s)```python\n(.*?)```").FindAllSubmatch(readme, 2)
	for i, name := range []string{"first.py", "second.py"} {
		must.OK(t, os.WriteFile(filepath.Join(dir, name), programs[i][1], 0o600))
	}

	if got := run([]string{"PATH=/usr/bin:/bin"}, python, "-c", withCluster); !strings.Contains(got, "new: b'order 2'") {
		t.Errorf("the first program has printed:\n%s", got)
	}
	run(nil, tools, "-m", "mypy", "--strict", "--python-executable", python, "first.py", "second.py")
}
