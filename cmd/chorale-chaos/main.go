//go:build linux

// Command chorale-chaos injects faults into a cluster of real Chorale nodes, and checks that its guarantees hold.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"chorale/cmd/internal/cli"
	"chorale/jepsen/chaos/netns"
	"chorale/jepsen/chaos/scenario"
	"chorale/jepsen/chaos/testbed"
	"chorale/jepsen/check/judge"

	"github.com/spf13/cobra"
)

// exitCode is an error that only sets the exit code.
type exitCode int

func (c exitCode) Error() string { return fmt.Sprint("exit code ", int(c)) }

const (
	exitFailed  exitCode = 1
	exitUsage   exitCode = 2
	exitUnknown exitCode = 3
	exitTrouble exitCode = 4
)

// exitFor returns the error for the outcome of a run.
func exitFor(o judge.Outcome) error {
	return map[judge.Outcome]error{judge.Failed: exitFailed, judge.Unknown: exitUnknown}[o]
}

func main() { os.Exit(int(run(os.Args[1:], os.Stdout, os.Stderr))) }

// stopOnError is an output that calls stop when it can't be written, for example after "| head" has ended.
type stopOnError struct {
	io.Writer
	stop func()
}

func (w stopOnError) Write(b []byte) (int, error) {
	n, err := w.Writer.Write(b)
	if err != nil {
		w.stop()
	}
	return n, err
}

// run executes a command. A signal or a closed output stops the faults, and the run is still judged and saved. Only a
// second Ctrl-C kills the process, because the other signals often come twice: from a shell, and from the terminal.
func run(args []string, out, errs io.Writer) exitCode {
	ctx, release := signal.NotifyContext(context.Background(), netns.StopSignals()...)
	defer release()
	cancelReset := context.AfterFunc(ctx, func() { signal.Reset(os.Interrupt) })
	defer cancelReset()

	// SIGPIPE must not kill the process. It can't stop the run either, because each broken connection raises it, too.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	ctx, stop := context.WithCancel(ctx)
	defer stop()

	root := newRootCmd()
	root.SetArgs(args)
	stdout := cli.Watch(out)
	root.SetOut(stdout)
	root.SetErr(stopOnError{errs, stop})

	// An error before the command has started comes from its flags or arguments.
	started := false
	root.PersistentPreRun = func(*cobra.Command, []string) { started = true }
	cmd, err := root.ExecuteContextC(ctx)
	// enter returns exitCode(0) if the process in the namespaces has succeeded.
	if err == nil || errors.Is(err, exitCode(0)) {
		started = true
		err = stdout.Err()
	}

	code, silent := errors.AsType[exitCode](err)
	switch {
	case err == nil || silent:
		return code
	case errors.As(err, new(*cli.UsageError)), !started:
		fmt.Fprintf(errs, "chorale-chaos: %v\nRun '%s --help' for usage.\n", err, cmd.CommandPath())
		return exitUsage
	}
	fmt.Fprintf(errs, "chorale-chaos: %v\n", err)
	return exitTrouble
}

// enter runs the command again in private network and mount namespaces, if the machine allows that. In the original
// process, enter returns the exit code of the new process. It is a variable so that tests can replace it.
var enter = func() error {
	if code, ran := netns.Enter(); ran {
		return exitCode(code)
	}
	return nil
}

const rootLong = `chorale-chaos breaks a Chorale cluster on purpose, and checks that its guarantees hold.

It starts real nodes from a binary that you give it, or attaches to your own cluster. Clients
publish and subscribe while the tool kills nodes, cuts the network, simulates power cuts and damages
files. Afterwards it compares what the clients saw with what each node has, gives a verdict for
each invariant, and writes a report as one HTML page. Your own application can take part, too.

The nodes that it starts require TLS, and its clients have a token, except in runs with --exec.

Network faults stay inside private network namespaces. On your own cluster, the tool injects them
only through hooks, which are shell commands that you provide.

Exit codes:
  0  all invariants hold
  1  an invariant is broken
  2  wrong usage
  3  nothing failed, but evidence is missing; the verdict says which, and what to do
  4  the run couldn't be carried out, for example because a hook has failed`

const rootExample = `  chorale-chaos list                                     # faults, scenarios and invariants
  chorale-chaos run --binary bin/chorale                 # random faults for two minutes
  chorale-chaos run --faults power,partition --seed 7
  chorale-chaos shrink chaos-runs/latest                 # find the faults that cause a failure`

func newRootCmd() *cobra.Command {
	root := &cobra.Command{
		Use: "chorale-chaos", Short: "Inject faults into a Chorale cluster", Long: rootLong, Example: rootExample,
		SilenceErrors: true, SilenceUsage: true,
	}
	root.AddCommand(newRunCmd(), newTableCmd(), newListCmd(), newShrinkCmd(), newJudgeCmd(),
		&cobra.Command{Use: "scenarios", Short: "The format of scenario files", Long: scenario.Syntax},
		&cobra.Command{Use: "application", Short: "How to test your own application", Long: applicationLong},
		&cobra.Command{Use: "soak", Short: "How to look for leaks and false alerts", Long: soakLong},
		&cobra.Command{
			Use: "attach", Short: "How to test an existing cluster", Long: attachLong + "\n\n" + testbed.HooksSyntax,
		},
	)
	cli.Prepare(root)
	return root
}

const soakLong = `In a soak, the traffic goes on after the faults. No node restarts any more, so leaks add up.

  chorale-chaos run long-soak --settle 5m --alerts deploy/monitoring/alerts.yaml
  chorale-chaos run --faults kill --rate 50 --soak 30m

A soak adds these invariants:

  leaks   fails if a resource has grown: the memory, goroutines, sockets, files or metric series
          of the nodes, or the goroutines, sockets or open files of the clients. The median of the
          last quarter may exceed those of the first two only by a small margin.
  alerts  fails if a rule in the file of --alerts fires, or can't be evaluated. The tool starts
          the prometheus in PATH when the cluster has recovered from the faults.

A soak of less than 20 minutes can't pass. Both invariants are then unknown, unless an alert fires.

The report has a chart for each resource. The run's directory has profiles of each node, from the
start and the end of the soak. To see where a heap has grown:

  go tool pprof -top -base n1-start-heap.pprof n1-end-heap.pprof`

const attachLong = `To test an existing cluster, give the API addresses of all its nodes, and commands to control them:

  chorale-chaos run --attach $CHORALE_ADDR --hooks cluster.hooks

The addresses must be on the command line, so that no cluster is broken by accident. The CA and
the credentials come from the same places as for 'chorale --addr': variables such as
CHORALE_TLS_CA and CHORALE_TOKEN, or the current context if these nodes belong to its cluster.

The hooks for Chorale's Compose file are in deploy/compose.hooks. deploy/README.md has the command.

Never attach to a cluster whose data you need. The run publishes to a new subtree, chaos-ID/**,
and leaves its messages there. Retention must not delete them during the run. Other clients may
use the cluster meanwhile. If you use a token, it needs the admin right for **.`

const applicationLong = `To test your own application under faults, give shell commands that run and check it.
This example works in docs/examples/sqlite, which comes with the documentation:

  chorale-chaos run application \
    --exec  'python3 worker.py $CHAOS_DIR/bank.db $CHAOS_HTTP' \
    --load  'python3 pay.py $CHAOS_HTTP' \
    --check 'python3 check.py $CHAOS_DIR/bank.db $CHAOS_HTTP'

Leave out the scenario 'application' for random faults. The flags also work with table and shrink.

--exec   runs until the check has ended. Repeat the flag for more processes: app1, app2 and so on.
         They take the place of the tool's consumers, so the faults consumer-* hit them.
--load   is optional. It gets SIGTERM when the faults have ended, and is never killed before.
--check  runs once, after the load has ended and all consumer groups have caught up. It must wait
         for other work itself. Its exit code decides the invariant 'application'.

The faults begin when the application has received a message, and each --exec has connected.
Each wait takes at most --settle.

The application can't pass unless each --exec that subscribes gets input after the first fault has
begun. At least one topic with such input must still exist at the check.

To count the input, the tool asks the nodes five times a second what they have sent to the open
subscriptions of each --exec. It misses shorter subscriptions, and those that reach an attached
cluster through a proxy or NAT, as with Docker's published ports. If your application only
publishes, add a subscriber of its outputs:

  --exec 'chorale subscribe "bank/**"'

Such a subscriber says nothing about the input of a program that polls. For that program, let
--check fail unless it has handled messages.

If --exec or --load fails, it starts again. If it always ends right after its start, the verdict
is unknown. The output of each command is in the run's directory, and its end is in the report.

Faults reach all processes that a command starts, also through wrappers such as timeout or setsid,
and as daemons. None of them outlives the tool. But faults can't reach a program that a service
starts for the command, as with docker run, systemd-run or ssh. So a fault counts only if one of the
command's own processes has a TCP connection to a node within 5 s. If all faults of a command miss
it, the run can't pass. Start a program that isn't a client in the same command as its client.

The commands start in the current directory. Use single quotes, so that they see these variables:

  CHORALE_ADDR            the API addresses, with commas, for chorale and the Go client
  CHAOS_HTTP              the HTTP addresses, with spaces
  CHAOS_DIR               an empty directory for each run, which all commands share
  CHAOS_NAME              the command's own name
  CHAOS_APP1, ...         the IP address of each process
  PATH, PYTHONPATH        they include chorale and the Python client

Take the addresses of the nodes from these variables: localhost doesn't reach them. The nodes of
such a run need neither TLS nor a token. To test your application with both, use --attach.

Each command has a host of its own in the private network. So it reaches the services of your
machine only through files and Unix sockets. Don't set a retention policy for **, and stay out of
the tool's subtree, chaos-ID/**. With --attach, the commands use your network and the tool's
credentials. PATH then stays as it is, and CHAOS_HTTP isn't set.`
