package interop

import (
	"context"
	"regexp"
	"testing"
	"time"

	"chorale/client/java/javatest"
	"chorale/internal/must"
	"chorale/node/choraletest"
)

// TestJava runs the JUnit tests of the Java client with Maven. They get a secured cluster, a node without TLS,
// and the program for their own clusters.
func TestJava(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	javatest.Require(t)

	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	defer cancel()
	cluster, env := startCluster(ctx, t)
	env = append(env, "TEST_PLAIN_NODE="+choraletest.Start(t).HTTPAddresses()[0])
	env = append(env, "CHORALE_BINARY="+cluster.Nodes[0].Binary)

	maven := javatest.Maven("../java", "test", "-Dchorale.target="+t.TempDir())
	maven.Env = append(maven.Env, env...)
	report, err := maven.CombinedOutput()
	t.Logf("%s", report)
	must.OK(t, err)
	if !regexp.MustCompile(`Tests run: [1-9]\d*, Failures: 0, Errors: 0, Skipped: 0\n`).Match(report) {
		t.Error("Maven has skipped tests, or found none")
	}
}
