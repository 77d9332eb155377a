package compat

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"chorale/internal/must"

	"filippo.io/age"
	"github.com/rogpeppe/go-internal/testscript"
)

// frozenData has the SHA-256 of each version's data. Later releases must open exactly those bytes, so no line changes.
var frozenData = map[string]string{
	"v0.1.0":          "26091bc1862205c7cc89743680bb2bfbfb498b3000ea95715219ae45c78fa414", // commit 1a6dbfc9
	"v0.1.0-28b8b188": "efed33026e663fb792a1483afd1b709aaea93b33ec4c916a3691f6a089eb41f0",
}

func TestFrozenDataIsKept(t *testing.T) {
	found := map[string]string{}
	eachVersion(t, func(t *testing.T, dir string) {
		found[filepath.Base(dir)] = fmt.Sprintf("%x", sha256.Sum256([]byte(readFile(t, dir, "data.tar.gz"))))
	})
	if !maps.Equal(found, frozenData) {
		t.Errorf("testdata has %v: restore the old versions with git, and add a new one to frozenData", found)
	}
}

// TestFreeze writes the directory of a new version.
func TestFreeze(t *testing.T) {
	if *freeze == "" {
		t.Skip("run make freeze VERSION=1.2.3")
	}
	needBinary(t)
	version := "v" + strings.TrimPrefix(*freeze, "v")
	if !regexp.MustCompile(`^v\d+\.\d+\.\d+(-[0-9a-f]{8})?$`).MatchString(version) {
		t.Fatalf("%q is neither a release, nor a release and a later commit. "+
			"Usage: make freeze VERSION=1.2.3, or VERSION=1.2.3-0123abcd", *freeze)
	}
	kept := filepath.Join("testdata", version)
	if _, err := os.Stat(kept); err == nil {
		t.Fatalf("%s is frozen already, and its data must not change. Freeze the next version instead", version)
	}
	must.OK(t, os.CopyFS(kept, os.DirFS(record(t))))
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
	//lint:ignore SA1019 Users have such keys.
	key, err := age.GenerateX25519Identity()
	ts.Check(err)
	ts.Check(os.WriteFile(ts.MkAbs(args[0]), []byte(key.String()+"\n"), 0o600))
	ts.Check(os.WriteFile(ts.MkAbs(args[1]), []byte(key.Recipient().String()+"\n"), 0o600))
}
