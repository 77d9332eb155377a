package e2e

import (
	"path/filepath"
	"strings"
	"testing"

	"chorale/client/java/javatest"
	"chorale/client/typescript"
	"chorale/internal/must"
	"chorale/jepsen/chaos/testbed"
)

// TestTypeScriptApplication runs a worker with the TypeScript client.
func TestTypeScriptApplication(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	run := "node " + filepath.Join(typescript.NewProject(t, "../../client/typescript/test/chaos.mjs"), "chaos.mjs")
	checkBilling(t, run)
}

// TestJavaApplication runs a worker with the Java client.
func TestJavaApplication(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	javatest.Require(t)
	args, err := javatest.Compile("../../client/java", "testdata/Billing.java", t.TempDir())
	must.OK(t, err)
	checkBilling(t, "java "+strings.Join(args, " ")+" Billing")
}

// checkBilling runs an application under faults. The command run takes a role as its argument. The application's check
// must pass, and then notice the duplicate that the role "spoil" stores.
func checkBilling(t *testing.T, run string) {
	application := &testbed.Application{
		Exec:  []string{run + " work"},
		Load:  "until chorale groups show shop/billing; do sleep 1; done; exec " + run + " load",
		Check: run + " check && " + run + " spoil && ! " + run + " check",
	}

	r := planAndRun(t, "rate 20\nduration 8s\nat 3s consumer-pause for=200ms\nat 4s kill leader for=200ms\n"+
		"at 5s consumer-kill for=200ms", testbed.Config{Binary: chorale, Application: application})
	t.Logf("the application: %+v", r.Evidence.Application)
	checkVerdicts(t, r.Judgment, "application", "durable", "genuine", "reads", "backups", "replicas", "recovery")
}
