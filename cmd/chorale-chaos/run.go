//go:build linux

package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"slices"
	"time"

	"chorale/cmd/internal/cli"
	"chorale/internal/textfile"
	"chorale/jepsen/chaos"
	"chorale/jepsen/chaos/scenario"
	"chorale/jepsen/check/judge"

	"github.com/spf13/cobra"
)

const runLong = `Run traffic and faults against a cluster, judge the result, and write a report.

SCENARIO is a file, or the name of a built-in scenario. Flags override its settings. Its seed
is 1 unless it sets one. Without a scenario, the seed is random, and chooses the faults. Some faults
overlap, and there are also quiet periods without faults. 'chorale-chaos list' shows faults and
scenarios. 'chorale-chaos help scenarios' shows the format.

Each run gets a directory in --out, and 'latest' links to the newest one. The directory contains
report.html, the logs of the nodes, and the scenario with all random choices filled in. It also
contains the nodes' data if an invariant has failed or is unknown. Ctrl-C, SIGTERM or a lost
terminal stop the faults early, but the invariants are still checked. Such a run can fail, but not
pass.`

const runExample = `  chorale-chaos run --faults kill,partition --duration 30s
  chorale-chaos run blackout --binary ./chorale --count 10
  chorale-chaos run --seed 7 --dry-run > my.chaos     # edit it, and run my.chaos`

type runCmd struct {
	setup
	flags  scenario.Scenario
	count  int
	dryRun bool
}

func newRunCmd() *cobra.Command {
	c := &runCmd{flags: scenario.Default()}
	c.flags.Duration = 2 * time.Minute
	cmd := &cobra.Command{
		Use: "run [SCENARIO]", Short: "Inject faults, and judge what happened", Long: runLong, Example: runExample,
		Args: cobra.MaximumNArgs(1), RunE: c.runE,
	}

	f := cmd.Flags()
	f.StringSliceVar(&c.flags.Random, "faults", nil,
		"`names` of the random faults (default: all that a cluster can survive)")
	f.Var(cli.PositiveDuration(&c.flags.Duration), "duration", "how long to inject random faults")
	f.Var(cli.PositiveDuration(&c.flags.Soak), "soak", "then look for leaks for this long; see 'chorale-chaos help soak'")
	f.Uint64Var(&c.flags.Seed, "seed", 0, "`number` that decides all random choices")
	f.IntVar(&c.flags.Nodes, "nodes", c.flags.Nodes, "`number` of nodes")
	f.IntVar(&c.flags.Rate, "rate", c.flags.Rate, "`messages` per second")
	f.IntVar(&c.count, "count", 1, "`number` of runs with consecutive seeds; stops if one fails")
	f.BoolVar(&c.dryRun, "dry-run", false, "only print the scenario, with random choices filled in")
	c.addFlags(cmd)
	return cmd
}

// scenario combines the scenario in args with the flags.
func (c *runCmd) scenario(cmd *cobra.Command, args []string) (s scenario.Scenario, err error) {
	set := cmd.Flags().Changed
	if len(args) == 0 {
		s = c.flags
		if !set("seed") {
			s.Seed = rand.Uint64N(1e6)
		}
		if !set("faults") {
			s.Random = []string{"all"}
		}
		return s, nil
	}

	if s, err = load(args[0]); err != nil {
		return s, err
	}
	for flag, override := range map[string]func(){
		"faults":   func() { s.Random = c.flags.Random },
		"duration": func() { s.Duration = c.flags.Duration },
		"soak":     func() { s.Soak = c.flags.Soak },
		"seed":     func() { s.Seed = c.flags.Seed },
		"nodes":    func() { s.Nodes = c.flags.Nodes },
		"rate":     func() { s.Rate = c.flags.Rate },
	} {
		if set(flag) {
			override()
		}
	}
	return s, nil
}

// load reads a scenario file, or else a built-in scenario.
func load(name string) (scenario.Scenario, error) {
	text, err := textfile.Read(name, textfile.SettingsBytes)
	if errors.Is(err, fs.ErrNotExist) {
		all := chaos.Builtins()
		i := slices.IndexFunc(all, func(b chaos.Builtin) bool { return b.Name == name })
		if i < 0 {
			return scenario.Scenario{}, cli.Usagef("%q is neither a file nor a built-in scenario: see 'chorale-chaos list'",
				name)
		}
		text = all[i].Text
		err = nil
	}

	s, bad := scenario.Parse(text)
	if err = cmp.Or(err, bad); err != nil {
		return s, cli.Usagef("%s: %w", name, err)
	}
	return s, nil
}

func (c *runCmd) runE(cmd *cobra.Command, args []string) error {
	s, err := c.scenario(cmd, args)
	if err != nil {
		return err
	}
	if c.count < 1 {
		return cli.Usagef("--count is %d: want at least 1", c.count)
	}
	if c.dryRun {
		if err := refuse(cmd, "has no effect with --dry-run", "json", "count"); err != nil {
			return err
		}
	}
	// prepare may run the whole command again in private namespaces. Only that child process goes on from here, and the
	// parent gets its exit code as err.
	if err := c.prepare(cmd); err != nil {
		return err
	}

	for _, line := range chaos.LeftOut(s, c.Config) {
		fmt.Fprintln(cmd.ErrOrStderr(), "Leaving out", line)
	}

	worst := judge.Passed
	for i := 0; i < c.count; i, s.Seed = i+1, s.Seed+1 {
		if cmd.Context().Err() != nil {
			fmt.Fprintf(cmd.ErrOrStderr(), "Unknown: stopped after %d of %s\n", i, cli.Plural(c.count, "run"))
			return exitUnknown
		}

		// The plan is the scenario with all random choices filled in from the seed.
		plan, err := chaos.Plan(s, c.Config)
		switch {
		case err != nil:
			return &cli.UsageError{Err: err}
		case c.dryRun:
			_, err := fmt.Fprint(cmd.OutOrStdout(), plan)
			return err
		case i == 0:
			if err := c.confirm(cmd); err != nil {
				return err
			}
		}

		fmt.Fprintf(cmd.ErrOrStderr(), "Run %d of %d: seed %d, %s\n",
			i+1, c.count, s.Seed, cli.Plural(len(plan.Events), "fault"))
		r, dir, err := c.run(cmd, plan)
		if r == nil {
			return err
		}

		err = errors.Join(err, cli.Report(cmd.OutOrStdout(), summarize(r, dir), c.json))
		if r.Judgment.Outcome == judge.Failed { // that matters more than any trouble of the tool
			if err != nil {
				fmt.Fprintln(cmd.ErrOrStderr(), "chorale-chaos:", err)
			}
			return exitFailed
		}
		if err != nil {
			return err
		}
		worst = judge.Worse(worst, r.Judgment.Outcome)
	}
	return exitFor(worst)
}
