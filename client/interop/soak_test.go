//go:build unix

package interop

import (
	"bufio"
	"cmp"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"chorale/client/admin"
	"chorale/internal/installed"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
)

var (
	soakFor  = flag.Duration("soak", 0, "duration of TestPythonSoak, which always runs until each activity has happened")
	soakSeed = flag.Uint64("seed", 1, "seed of TestPythonSoak")
)

// TestPythonSoak runs python/tests/soak, which has the activities and the checks, and injects the faults that it names.
// It has no deadline, because that program notices if a round hangs.
func TestPythonSoak(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	installed.Python(t)
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	cluster, env := startCluster(ctx, t, "--segment-size", "1MiB", "--store-size", "1MiB", "--snapshot-size", "4MiB")
	c, err := procs.Dial(cluster.Nodes...)
	must.OK(t, err)
	setup, endSetup := context.WithTimeout(ctx, 2*time.Minute)
	defer endSetup()
	must.OK(t, wait.Retry(setup, 100*time.Millisecond, func() error { // a round takes far less time
		age := 15 * time.Minute
		_, errA := admin.New(c).SetRetention(setup, admin.RetentionPolicy{Filter: "a/**", MaxAge: age})
		_, errB := admin.New(c).SetRetention(setup, admin.RetentionPolicy{Filter: "b/**", MaxAge: age})
		return cmp.Or(errA, errB)
	}))
	must.OK(t, c.Close())

	python := exec.CommandContext(ctx, "python3", "-B", "-m", "tests.soak",
		fmt.Sprint(*soakSeed), fmt.Sprint(soakFor.Seconds()))
	python.Dir = "../python"
	python.Stderr = t.Output()
	python.WaitDelay = time.Minute
	inherited := slices.DeleteFunc(os.Environ(), func(e string) bool { return strings.HasPrefix(e, "CHORALE_") })
	python.Env = slices.Concat(inherited, env)
	answers, err := python.StdinPipe()
	must.OK(t, err)
	faults, err := python.StdoutPipe()
	must.OK(t, err)
	must.OK(t, python.Start())
	defer func() {
		if t.Failed() {
			cancel()
		}
		must.OK(t, python.Wait())
	}()
	rng := rand.New(rand.NewPCG(*soakSeed, 0))
	for lines := bufio.NewScanner(faults); lines.Scan(); {
		injectFault(ctx, t, cluster, rng, lines.Text(), func() {
			fmt.Fprintln(answers)
			lines.Scan()
		})
		fmt.Fprintln(answers)
	}
}

// injectFault injects a fault such as "kill two" until the function during returns, and waits until all nodes are ready
// again.
func injectFault(ctx context.Context, t *testing.T, cluster *procs.Cluster, rng *rand.Rand, fault string,
	during func()) {
	ctx, cancel := context.WithTimeout(ctx, 4*time.Minute)
	defer cancel()
	action, target, _ := strings.Cut(fault, " ")
	nodes := slices.Clone(cluster.Nodes)
	rng.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	nodes = nodes[:map[string]int{"one": 1, "two": 2, "all": 3}[target]]
	if target == "the leader" {
		leader, err := cluster.Leader(ctx)
		must.OK(t, err)
		nodes = append(nodes, leader)
	}
	for _, n := range nodes {
		switch action {
		case "kill":
			must.OK(t, n.Kill())
		case "stop":
			n.Stop()
		case "pause":
			must.OK(t, n.Signal(syscall.SIGSTOP))
		}
	}
	during()
	for _, n := range nodes {
		if action == "pause" {
			must.OK(t, n.Signal(syscall.SIGCONT))
		} else {
			must.OK(t, n.Start())
		}
	}
	for _, n := range cluster.Nodes {
		must.OK(t, n.AwaitReady(ctx, 0))
	}
}
