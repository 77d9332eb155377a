// Package typescript builds the TypeScript client for tests. README.md describes the client itself.
package typescript

import (
	"archive/tar"
	"crypto/sha256"
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"chorale/internal/installed"
)

//go:embed .npmrc package.json package-lock.json tsconfig.json src
var source embed.FS

// NewProject returns a temporary directory in which the client is installed as node_modules/chorale. It also copies
// the given files there, so that they can import "chorale".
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

	built, err := Build()
	if err != nil {
		return err
	}
	return os.CopyFS(filepath.Join(dir, "node_modules", "chorale"), os.DirFS(built))
}

// Build returns the directory of the compiled package. npm downloads the compiler, so the package is kept in the user's
// cache, and a test that gives up its network can call Build beforehand.
func Build() (string, error) { return buildOnce() }

var buildOnce = sync.OnceValues(func() (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	hash := sha256.New()
	if err := tar.NewWriter(hash).AddFS(source); err != nil {
		return "", err
	}

	dir := filepath.Join(cache, "chorale-typescript", fmt.Sprintf("%x", hash.Sum(nil)))
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	return dir, compile(dir)
})

// compile creates dir with the package in it, even if several processes do so at once.
func compile(dir string) error {
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return err
	}
	draft, err := os.MkdirTemp(filepath.Dir(dir), "draft")
	if err != nil {
		return err
	}
	defer os.RemoveAll(draft)

	if err := os.CopyFS(draft, source); err != nil {
		return err
	}
	prepare := exec.Command("npm", "run", "prepare")
	prepare.Dir = draft
	if out, err := prepare.CombinedOutput(); err != nil {
		return fmt.Errorf("%v: %w\n%s", prepare, err, out)
	}

	// Only dist and package.json remain, as in the package that users get.
	for _, name := range []string{"node_modules", "src", ".npmrc", "package-lock.json", "tsconfig.json"} {
		if err := os.RemoveAll(filepath.Join(draft, name)); err != nil {
			return err
		}
	}
	if err := os.Rename(draft, dir); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}
