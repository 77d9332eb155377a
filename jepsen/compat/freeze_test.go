package compat

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"chorale/internal/must"

	"filippo.io/age"
	"github.com/rogpeppe/go-internal/testscript"
)

// TestFreeze writes the directory of a version. It replaces that directory, unless the version has a tag.
func TestFreeze(t *testing.T) {
	if *freeze == "" {
		t.Skip("run make freeze VERSION=1.2.3")
	}
	needBinary(t)
	version := "v" + strings.TrimPrefix(*freeze, "v")
	if !regexp.MustCompile(`^v\d+\.\d+\.\d+$`).MatchString(version) {
		t.Fatalf("%q is not the number of a release. Usage: make freeze VERSION=1.2.3", *freeze)
	}
	if exec.Command("git", "rev-parse", "--verify", "refs/tags/"+version).Run() == nil {
		t.Fatalf("%s has a tag, so its data must not change. Freeze the next version instead", version)
	}
	dir := record(t)
	kept := filepath.Join("testdata", version)
	must.OK(t, os.RemoveAll(kept))
	must.OK(t, os.CopyFS(kept, os.DirFS(dir)))
}

// record returns a temporary directory with the data and the names of the binary.
func record(t *testing.T) string {
	dir := t.TempDir()
	must.OK(t, os.CopyFS(filepath.Join(dir, "scripts"), os.DirFS("testdata/scripts")))
	must.OK(t, os.Mkdir(filepath.Join(dir, "answers"), 0o755))
	must.OK(t, os.Mkdir(filepath.Join(dir, "names"), 0o755))
	for _, l := range lists {
		text := strings.Join(l.current(t), "\n") + "\n"
		must.OK(t, os.WriteFile(filepath.Join(dir, "names", l.name+".txt"), []byte(text), 0o644))
	}
	if !runScript(t, dir, "fill.txt", true) {
		t.FailNow()
	}
	return dir
}

// ageKey is the command "agekey SECRET PUBLIC". It writes a new pair of keys to these files.
func ageKey(ts *testscript.TestScript, _ bool, args []string) {
	key, err := age.GenerateX25519Identity()
	ts.Check(err)
	ts.Check(os.WriteFile(ts.MkAbs(args[0]), []byte(key.String()+"\n"), 0o600))
	ts.Check(os.WriteFile(ts.MkAbs(args[1]), []byte(key.Recipient().String()+"\n"), 0o600))
}
