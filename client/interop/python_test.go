package interop

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/client/admin"
	"chorale/internal/installed"
	"chorale/internal/must"
	"chorale/internal/verify"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/procstest"
)

// startCluster starts three secured nodes on which brief/** expires at once. It returns the
// environment that a client needs.
func startCluster(ctx context.Context, t *testing.T, flags ...string) (*procs.Cluster, []string) {
	flags = append(flags, "--election-timeout", "1s", "--tip-size", "16MiB")
	cluster := procstest.Start(t, procstest.Options{Secure: true, Flags: flags})
	_, token, err := cluster.CreateToken(ctx, "**")
	must.OK(t, err)
	c, err := procs.Dial(cluster.Nodes...)
	must.OK(t, err)
	defer c.Close()
	must.OK(t, wait.Retry(ctx, 100*time.Millisecond, func() error {
		_, err := admin.New(c).SetRetention(ctx, admin.RetentionPolicy{Filter: "brief/**", MaxAge: 1})
		return err
	}))
	nodes := "TEST_NODES="
	for _, n := range cluster.Nodes {
		nodes += " " + n.HTTP
	}
	return cluster, []string{nodes, "CHORALE_TOKEN=" + token, "CHORALE_TLS_CA=" + cluster.Certs.Files("n1").CA}
}

// needPython skips a test in the short run, and without Python.
func needPython(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	installed.Python(t)
}

// TestPython runs the tests of the Python client. They print "leader" to ask for the leader's address, and "kill" to
// have that node killed.
func TestPython(t *testing.T) {
	needPython(t)
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	defer cancel()
	cluster, env := startCluster(ctx, t)
	position := verify.Position{Cluster: strings.Repeat("ab", 16), Seq: 7, Filters: []string{"a b/ü~+/**", "b/*"}}

	var report bytes.Buffer
	python := exec.CommandContext(ctx, installed.PythonTools(t), "-B", "-m", "unittest", "-v")
	python.Dir, python.Stderr = "../python", &report
	inherited := slices.DeleteFunc(os.Environ(), func(e string) bool { return strings.HasPrefix(e, "CHORALE_") })
	python.Env = slices.Concat(inherited, env, []string{"TEST_POSITION=" + position.String()})
	answers, err := python.StdinPipe()
	must.OK(t, err)
	commands, err := python.StdoutPipe()
	must.OK(t, err)
	must.OK(t, python.Start())
	var leader *procs.Node
	for lines := bufio.NewScanner(commands); lines.Scan(); {
		if lines.Text() == "kill" {
			err = leader.Kill()
		} else {
			leader, err = cluster.Leader(ctx)
		}
		must.OK(t, err)
		fmt.Fprintln(answers, leader.HTTP)
	}
	err = python.Wait()
	t.Log(&report)
	must.OK(t, err)
	if leader == nil || leader.Running() {
		t.Error("the tests didn't kill the leader")
	}
}

// TestPytest runs the tests that use the test cluster of the Python package. One of them runs the recipe for FastAPI.
func TestPytest(t *testing.T) {
	needPython(t)
	python := exec.CommandContext(t.Context(), installed.PythonTools(t), "-B", "-m", "pytest",
		"-p", "chorale.pytest_plugin", "-p", "no:cacheprovider", "--durations=0", "tests/fixture_test.py",
		"tests/fastapi_recipe.py")
	python.Dir = "../python"
	inherited := slices.DeleteFunc(os.Environ(), func(e string) bool { return strings.HasPrefix(e, "CHORALE_") })
	python.Env = append(inherited, "CHORALE_BINARY="+procstest.Build(t))
	report, err := python.CombinedOutput()
	t.Logf("%s", report)
	must.OK(t, err)
}
