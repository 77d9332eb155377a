// Package check has the tests of package deploy that need large libraries. Run them with "make suite NAME=deploy".
package check

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"chorale/docs/doctest"
	"chorale/internal/must"

	"github.com/rogpeppe/go-internal/testscript"
)

var (
	helmProgram = flag.String("helm", "../../bin/tools/helm", "`path` of Helm, which make suite NAME=deploy installs")
	kubeconfig  = flag.String("kubeconfig", "", "run TestKubernetes in the cluster that this `file` names")
	image       = flag.String("image", "", "`repository` in which that cluster finds the tags 0.1.0 and 0.1.1")
)

// TestKubernetes follows deploy/helm/README.md in a real cluster. If it fails, the namespace stays for you to look at.
func TestKubernetes(t *testing.T) {
	if *kubeconfig == "" || *image == "" {
		t.Skip("needs -kubeconfig and -image")
	}
	programs := filepath.Dir(build(t))
	must.Do(os.Symlink(must.Get(filepath.Abs(*helmProgram)), filepath.Join(programs, "helm")))
	testscript.Run(t, testscript.Params{Dir: "testdata", Cmds: doctest.Commands(), Setup: func(e *testscript.Env) error {
		e.Setenv("PATH", programs+":"+e.Getenv("PATH"))
		e.Setenv("HOME", os.Getenv("HOME")) // for the programs that a kubeconfig runs to log in
		e.Setenv("KUBECONFIG", must.Get(filepath.Abs(*kubeconfig)))
		e.Setenv("IMAGE", *image)
		return doctest.Setup(e, "../..")
	}})
}

// build returns the path of a new static binary. It builds in the main module, which chooses the
// versions of the libraries.
func build(t *testing.T) string {
	binary := filepath.Join(t.TempDir(), "chorale")
	cmd := exec.Command("go", "build", "-C", "../..", "-trimpath", "-ldflags", "-s -w", "-o", binary, "./cmd/chorale")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return binary
}
