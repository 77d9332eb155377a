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
	"chorale/internal/must"
	"chorale/jepsen/procs/procstest"
	"chorale/node/choraletest"
)

// slowProject is NewProject for a parallel test that the short run leaves out.
func slowProject(t *testing.T, files ...string) string {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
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

func TestScriptedNodes(t *testing.T) {
	dir := slowProject(t, "test/helpers.mjs", "test/encode.mjs", "test/scripted.mjs")
	t.Log(run(t, dir, nil, "node", "scripted.mjs"))
}

func TestRealNode(t *testing.T) {
	dir := slowProject(t, "test/helpers.mjs", "test/encode.mjs", "test/real.mjs")
	env := []string{"TEST_NODE=" + choraletest.Start(t).HTTPAddresses()[0]}
	t.Log(run(t, dir, env, "node", "real.mjs"))
}

// TestReadme checks the types of each example, and runs it on a secured node. Comments with an arrow have its output.
func TestReadme(t *testing.T) {
	dir := slowProject(t)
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

	args := []string{"--strict", "--skipDefaultLibCheck", "--target", "es2022", "--module", "node16"}
	for i, example := range examples {
		name := fmt.Sprintf("example%d.mts", i)
		must.OK(t, os.WriteFile(filepath.Join(dir, name), []byte(example[1]), 0o600))
		args = append(args, name)
	}
	run(t, dir, nil, "tsc", args...)

	arrow := regexp.MustCompile("// → (.*\n)")
	for i, example := range examples {
		want := ""
		for _, comment := range arrow.FindAllStringSubmatch(example[1], -1) {
			want += comment[1]
		}
		if got := run(t, dir, env, "node", fmt.Sprintf("example%d.mjs", i)); got != want {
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
