// Package typescript builds the TypeScript client for tests. README.md describes the client itself.
package typescript

import (
	"embed"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"testing/fstest"

	"chorale/internal/installed"
)

//go:embed .npmrc package.json package-lock.json tsconfig.json src
var source embed.FS

// NewProject returns a temporary directory in which the client is installed as node_modules/chorale. It also copies
// the given files there, so that they can import "chorale". The client is compiled once per process.
func NewProject(t testing.TB, files ...string) string {
	t.Helper()
	installed.Program(t, "node")
	installed.Program(t, "npm")

	dir := t.TempDir()
	if err := install(dir, files); err != nil {
		t.Fatal(err)
	}
	return dir
}

func install(dir string, files []string) error {
	for _, file := range files {
		content, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(dir, filepath.Base(file)), content, 0o600); err != nil {
			return err
		}
	}

	built, err := build()
	if err != nil {
		return err
	}
	return os.CopyFS(filepath.Join(dir, "node_modules", "chorale"), built)
}

// build returns the compiled package. It is kept in memory, because no test knows when to remove a shared directory.
var build = sync.OnceValues(func() (fs.FS, error) {
	dir, err := os.MkdirTemp("", "chorale-typescript")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)

	if err := os.CopyFS(dir, source); err != nil {
		return nil, err
	}
	prepare := exec.Command("npm", "run", "prepare")
	prepare.Dir = dir
	if out, err := prepare.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("%v: %w\n%s", prepare, err, out)
	}

	names, err := fs.Glob(os.DirFS(dir), "dist/*")
	if err != nil {
		return nil, err
	}
	built := fstest.MapFS{}
	for _, name := range append(names, "package.json") {
		content, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			return nil, err
		}
		built[name] = &fstest.MapFile{Data: content}
	}
	return built, nil
})
