package interop

import (
	"context"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"testing"
	"time"

	"chorale/client/java/javatest"
	"chorale/internal/installed"
	"chorale/internal/must"
	"chorale/node/choraletest"
)

// TestJava runs the JUnit tests of the Java client with Maven. They get a secured cluster and a node without TLS.
func TestJava(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	javatest.Require(t)
	installed.Program(t, "mvn")
	for _, artifact := range []string{
		"apache/maven/plugins/maven-compiler-plugin", "apache/maven/plugins/maven-resources-plugin",
		"apache/maven/plugins/maven-surefire-plugin", "junit/jupiter",
	} {
		_, err := os.Stat("/usr/share/maven-repo/org/" + artifact)
		installed.Require(t, "the Debian packages that client/java/README.md lists", err)
	}

	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	defer cancel()
	_, env := startCluster(ctx, t)
	env = append(env, "TEST_PLAIN_NODE="+choraletest.Start(t).HTTPAddresses()[0])

	maven := exec.CommandContext(ctx, "./mvn-offline.sh", "test", "-Dchorale.target="+t.TempDir())
	maven.Dir = "../java"
	maven.Env = slices.Concat(os.Environ(), env)
	report, err := maven.CombinedOutput()
	t.Logf("%s", report)
	must.OK(t, err)
	if !regexp.MustCompile(`Tests run: [1-9]\d*, Failures: 0, Errors: 0, Skipped: 0\n`).Match(report) {
		t.Error("Maven has skipped tests, or found none")
	}
}
