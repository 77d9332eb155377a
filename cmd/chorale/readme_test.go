package main

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"chorale/internal/procs"
)

// TestReadmeProgram follows the section "Use it from Go" of the README in an empty directory, without a network.
// It only changes the address of the node.
func TestReadmeProgram(t *testing.T) {
	t.Parallel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	checkout, err := filepath.Abs("../..")
	must(err)
	readme, err := os.ReadFile(filepath.Join(checkout, "README.md"))
	must(err)
	_, section, _ := strings.Cut(string(readme), "## Use it from Go\n")
	block := func(language string) string {
		_, rest, _ := strings.Cut(section, "```"+language+"\n")
		code, _, _ := strings.Cut(rest, "```")
		return code
	}

	binary, err := exec.LookPath("chorale") // see TestMain
	must(err)
	cluster, err := procs.New(binary, t.TempDir(), 1, "--tip-size", "1MiB")
	must(err)
	defer cluster.Stop()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	must(cluster.Start(ctx))

	dir := filepath.Join(t.TempDir(), "hello")
	must(os.Mkdir(dir, 0o700))
	must(os.Symlink(checkout, filepath.Join(dir, "../chorale")))
	program := strings.ReplaceAll(block("go"), "localhost:7070", cluster.Nodes[0].API)
	must(os.WriteFile(filepath.Join(dir, "main.go"), []byte(program), 0o600))
	steps := exec.Command("sh", "-ec", block("sh"))
	steps.Dir = dir
	steps.Env = append(steps.Environ(), "GOPROXY=off", "GOSUMDB=off", "GOWORK=off",
		"CGO_ENABLED=0", "GOFLAGS="+os.Getenv("GOFLAGS")+" -trimpath") // as in procs.Build, to share the build cache
	if out, err := steps.CombinedOutput(); err != nil || !strings.HasSuffix(string(out), " app/orders/created order 1\n") {
		t.Errorf("%v\n%s", err, out)
	}
}
