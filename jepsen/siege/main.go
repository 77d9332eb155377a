// Siege attacks three secured nodes on all their ports, without a token, as an end user and as stuck clients, while
// another tenant publishes and reads. Then it kills the nodes, and starts them again. It fails if a node ends or
// exceeds its memory, if there is an election, or if the honest tenant loses a message or waits too long. It needs
// Linux. Run it with "make siege". Arguments after "--" go to the nodes.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"chorale/jepsen/procs"
)

var (
	program   = flag.String("chorale", "bin/chorale", "the `binary` to test")
	duration  = flag.Duration("for", 10*time.Minute, "how long the attacks last")
	memoryMiB = flag.Int64("memory", 1024, "the memory limit of each node, in `MiB`")
	maxWait   = flag.Duration("wait", 5*time.Second, "fail if the honest tenant waits longer than this")
	crowdSize = flag.Int("crowd", 1000, "how many honest clients connect and recover at once, after a third of the time")
	niceness  = flag.Int("nice", 19, "the niceness of the attackers, who would run on other machines")
	sources   = flag.Int("sources", 4, "how many IP addresses each attack has; 0 means that of the honest clients")
	only      = flag.String("attacks", "", "run only the attacks whose names match this `regexp`")
	keep      = flag.Bool("keep", false, "keep the nodes' logs and data, even if all goes well")
)

// planVariable carries the plan to the attackers' process, as JSON.
const planVariable = "SIEGE_PLAN"

func main() {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	var err error
	if text := os.Getenv(planVariable); text != "" {
		err = runAttackers(ctx, text)
	} else {
		err = run(ctx)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "siege: FAILED:", err)
		os.Exit(1)
	}
}

// run carries out the siege. The fortress is the cluster, and the honest tenant is the one that must be served.
func run(ctx context.Context) (err error) {
	dir, err := os.MkdirTemp("", "siege-")
	if err != nil {
		return err
	}
	defer func() {
		if err != nil || *keep {
			fmt.Println("the nodes' logs and data are in", dir)
		} else {
			os.RemoveAll(dir)
		}
	}()

	cluster, err := procs.New(*program, dir, 3, flag.Args()...)
	if err != nil {
		return err
	}
	f := &fortress{Cluster: cluster}
	defer f.close()
	if err := f.start(ctx); err != nil {
		return err
	}

	h, err := newHonest(ctx, f)
	if err != nil {
		return err
	}
	p, err := f.plan(ctx)
	if err != nil {
		return err
	}

	fmt.Printf("attacking for %v; each node has %d MiB (%s)\n", *duration, *memoryMiB, f.enforcement())
	before := f.term(ctx)
	served := make(chan error, 1)
	attacking, stop := context.WithCancel(ctx)
	go func() { served <- h.run(ctx, attacking) }()
	results, failed := attack(ctx, p)
	stop()
	failed = errors.Join(failed, <-served)

	printAttacks(results)
	failed = errors.Join(failed, f.report(ctx), h.report())
	elections := f.term(ctx) - before
	fmt.Printf("elections: %d\n", elections)
	if elections != 0 {
		failed = errors.Join(failed, errors.New("the leader has lost its term"))
	}
	failed = errors.Join(failed, f.checkGroups(ctx, results))

	fmt.Println("killing all nodes, and starting them again")
	if err := f.restart(ctx); err != nil {
		return errors.Join(failed, fmt.Errorf("the restart: %w", err))
	}
	failed = errors.Join(failed, h.readAgain(ctx), f.report(ctx))
	if failed == nil {
		fmt.Println("siege: passed")
	}
	return failed
}

// attack runs the attackers in another process, and returns their results.
func attack(ctx context.Context, p plan) (results []*result, err error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}

	text, _ := json.Marshal(p) // it has only strings and numbers
	cmd := exec.CommandContext(ctx, "nice", "-n", fmt.Sprint(*niceness), self)
	cmd.Env = append(os.Environ(), planVariable+"="+string(text))
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("the attackers: %w", err)
	}

	if err := json.Unmarshal(out, &results); err != nil {
		return nil, err
	}
	for _, r := range results {
		if r.Connections == 0 {
			err = errors.Join(err, fmt.Errorf("the attack %q never reached a node", r.Name))
		}
	}
	return results, err
}
