package installed

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// VirtualEnv requires the Python packages in a requirements file, and returns the path of an interpreter that has them.
// It installs them with pip, and keeps the environment in the user's cache until the file or python3 changes.
// Run the packages' programs with "-m", because their scripts don't survive the move into the cache.
func VirtualEnv(t testing.TB, requirements string) string {
	t.Helper()
	Python(t)
	dir, err := virtualEnv(requirements)
	Require(t, "the Python packages in "+requirements+", and so venv and pip", err)
	return filepath.Join(dir, "bin", "python")
}

func virtualEnv(requirements string) (string, error) {
	pins, err := os.ReadFile(requirements)
	if err != nil {
		return "", err
	}
	version, err := exec.Command("python3", "-c", "import sys; print(sys.executable, sys.version)").Output()
	if err != nil {
		return "", err
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}

	dir := filepath.Join(cache, "chorale", fmt.Sprintf("venv-%.8x", sha256.Sum256(append(pins, version...))))
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	return dir, install(requirements, dir)
}

// install builds the environment under another name, so that a test never sees one that is incomplete.
func install(requirements, dir string) error {
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return err
	}
	draft, err := os.MkdirTemp(filepath.Dir(dir), "draft")
	if err != nil {
		return err
	}
	defer os.RemoveAll(draft)

	for _, command := range [][]string{
		{"python3", "-m", "venv", draft},
		{filepath.Join(draft, "bin", "python"), "-m", "pip", "install", "--quiet", "--requirement", requirements},
	} {
		if out, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
	}

	if err := os.Rename(draft, dir); !os.IsExist(err) { // otherwise another test was faster
		return err
	}
	return nil
}
