// Package e2e tests clusters of real processes. TestScenarios runs short scenarios of chorale-chaos. The other
// tests check what a scenario can't express, for example the exact error of a node. The suites
// processes and members of `make suite` run longer forms.
package e2e

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"chorale/client/java/javatest"
	"chorale/client/typescript"
	"chorale/jepsen/chaos/netns"
	"chorale/jepsen/procs"
)

var (
	rounds = flag.Int("rounds", 3, "rounds of TestSteps and TestMembers")
	rate   = flag.Int("rate", 400, "messages per second in TestLife, TestMembers and TestRolling")
	calm   = flag.Duration("calm", 500*time.Millisecond, "pause after each change in TestLife and TestMembers")
	gap    = flag.Duration("gap", 0,
		"fail TestLife and TestMembers if a publisher waits longer for an answer (0: any time)")
	down  = flag.Duration("down", 0, "run TestRolling, with this downtime for each node")
	serve = flag.Duration("serve", 0,
		"fail TestRolling if a node serves later after its start (0: any time)")
	kill     = flag.Bool("kill", false, "in TestRolling, switch the machines off instead of stopping the nodes")
	seed     = flag.Uint64("seed", 1, "seed of all random choices")
	onlyStep = flag.String("step", "", "run TestSteps with this step only")
	weeks    = flag.Bool("weeks", false, "run TestRetention with all sets of policies, for five weeks of 28 s each")
	old      = flag.String("old", "",
		"`binary` of an earlier version from which TestUpgrade starts (default: this version)")
)

// chorale is the binary under test. More binaries can be built in buildDir.
var chorale, buildDir string

// parallel is the default of -parallel. Tests wait for processes, elections and disks most of the time.
const parallel = "3"

func TestMain(m *testing.M) {
	if err := flag.Set("test.parallel", parallel); err != nil {
		panic(err)
	}
	flag.Parse()
	if testing.Short() {
		fmt.Println("all tests of this package are slow: use make test-all")
		return
	}

	// The namespace has no internet. The tests of these clients report a failure.
	_, _ = javatest.Libraries("../../client/java")
	_, _ = typescript.Build()

	code, ran := netns.Enter()
	if !ran {
		code = run(m)
	}
	os.Exit(code)
}

func run(m *testing.M) int {
	dir, err := os.MkdirTemp("", "jepsen-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(dir)
	chorale, buildDir = filepath.Join(dir, "chorale"), dir
	if err := procs.Build(chorale, "-X main.version=this"); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return m.Run()
}
