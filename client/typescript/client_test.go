package typescript

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/internal/certs"
	"chorale/internal/installed"
	"chorale/internal/must"
	"chorale/jepsen/procs/procstest"
	"chorale/node/choraletest"
)

// skipIfShort begins a parallel test that the short run leaves out.
func skipIfShort(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
}

// slowProject is NewProject for such a test.
func slowProject(t *testing.T, files ...string) string {
	skipIfShort(t)
	return NewProject(t, files...)
}

// run runs a program without the user's settings, and returns its output. The program must end by itself.
func run(t *testing.T, dir string, env []string, program string, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()

	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir = dir
	cmd.Stderr = t.Output()
	inherited := slices.DeleteFunc(os.Environ(), func(e string) bool { return strings.HasPrefix(e, "CHORALE_") })
	cmd.Env = append(inherited, env...)
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v: %v\n%s", cmd, err, out)
	}
	return string(out)
}

func TestFrames(t *testing.T) {
	dir := slowProject(t, "test/helpers.mjs", "test/encode.mjs", "test/frames.mjs")
	t.Log(run(t, dir, nil, "node", "frames.mjs"))
}

func TestKeyLevel(t *testing.T) {
	dir := slowProject(t, "test/keys.mjs", "../testdata/key-levels.tsv")
	t.Log(run(t, dir, nil, "node", "keys.mjs"))
}

func TestScriptedNodes(t *testing.T) {
	dir := slowProject(t, "test/helpers.mjs", "test/encode.mjs", "test/scripted.mjs")
	t.Log(run(t, dir, nil, "node", "scripted.mjs"))
}

func TestRealNode(t *testing.T) {
	dir := slowProject(t, "test/helpers.mjs", "test/encode.mjs", "test/real.mjs")
	env := []string{"TEST_NODE=" + choraletest.Start(t).HTTPAddresses()[0]}
	t.Log(run(t, dir, env, "node", "real.mjs"))
}

func TestTestCluster(t *testing.T) {
	dir := slowProject(t, "test/helpers.mjs", "test/cluster.mjs")
	t.Log(run(t, dir, []string{"CHORALE_BINARY=" + procstest.Build(t)}, "node", "cluster.mjs"))
}

// installPackage packs a fresh copy of the client with npm, and installs the archive in an empty project. It also
// returns the path of the compiler.
func installPackage(t *testing.T) (dir, tsc string) {
	skipIfShort(t)
	installed.Program(t, "npm")
	clone, dir := t.TempDir(), t.TempDir()
	must.OK(t, os.CopyFS(clone, source))

	run(t, clone, nil, "npm", "pack", "--silent")
	archives := must.Get(filepath.Glob(filepath.Join(clone, "*.tgz")))
	run(t, dir, nil, "npm", append([]string{"install", "--prefix=.", "--no-audit", "--no-fund"}, archives...)...)
	return dir, filepath.Join(clone, "node_modules/.bin/tsc")
}

// TestPackage uses the package as a user does. It checks the types of the README's examples and of a strict program,
// and runs each example on a secured node. Comments with an arrow have its output.
func TestPackage(t *testing.T) {
	dir, tsc := installPackage(t)
	cluster := procstest.Start(t, procstest.Options{Nodes: 1, Secure: true})
	_, token, err := cluster.CreateToken(t.Context(), "**")
	must.OK(t, err)
	env := []string{"CHORALE_TOKEN=" + token, "CHORALE_TLS_CA=" + cluster.Certs.Files(certs.CAName).CA}

	readme, err := os.ReadFile("README.md")
	must.OK(t, err)
	text := regexp.MustCompile(`localhost:70\d1`).ReplaceAllString(string(readme), cluster.Nodes[0].HTTP)
	examples := regexp.MustCompile("(?s)```ts\n(.*?)```").FindAllStringSubmatch(text, -1)
	if len(examples) == 0 {
		t.Fatal("the README has no examples")
	}

	binary := "CHORALE_BINARY=" + procstest.Build(t)
	must.OK(t, os.WriteFile(filepath.Join(dir, "strict.mts"), must.Get(os.ReadFile("test/strict.mts")), 0o600))
	args := strings.Fields("--strict --exactOptionalPropertyTypes --skipDefaultLibCheck --target es2025 --module node20")
	run(t, dir, nil, tsc, append(args, "--noEmit", "--lib", "esnext,dom", "--noUncheckedIndexedAccess", "strict.mts")...)
	for i, example := range examples {
		name := fmt.Sprintf("example%d.mts", i)
		must.OK(t, os.WriteFile(filepath.Join(dir, name), []byte(example[1]), 0o600))
		args = append(args, name)
	}
	run(t, dir, nil, tsc, args...)

	arrow := regexp.MustCompile("// → (.*\n)")
	for i, example := range examples {
		want := ""
		for _, comment := range arrow.FindAllStringSubmatch(example[1], -1) {
			want += comment[1]
		}
		if got := run(t, dir, append(env, binary), "node", fmt.Sprintf("example%d.mjs", i)); got != want {
			t.Errorf("example %d prints %q, want %q", i, got, want)
		}
	}

	t.Run("an unknown CA is refused before anything is sent", func(t *testing.T) {
		const script = `import {dial} from "chorale";
			dial(process.argv[1], {tlsCa: "system", connectTimeoutMs: 1}).publish("t").catch((e) => console.log(e + ""));`
		got := run(t, dir, env, "node", "--input-type=module", "-e", script, cluster.Nodes[0].HTTP)
		if !strings.HasPrefix(got, "UnavailableError") || !strings.Contains(got, "certificate") {
			t.Errorf("got %q", got)
		}
	})
}
