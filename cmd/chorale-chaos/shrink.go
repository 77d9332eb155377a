//go:build linux

package main

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"chorale/cmd/internal/cli"
	"chorale/jepsen/chaos"
	"chorale/jepsen/chaos/report"
	"chorale/jepsen/chaos/scenario"
	"chorale/jepsen/check/judge"

	"github.com/spf13/cobra"
)

const shrinkLong = `Find out which faults are needed to reproduce a failure.

RUN is the directory of a run that has failed. The command repeats the scenario with fewer and fewer
faults. A scenario still fails if it breaks any invariant that RUN broke. The invariant 'recovery'
counts only if RUN broke no other. The command prints the smallest such scenario, and keeps the
directories of the failed runs. Ctrl-C ends the search early.

Use the same --binary and --exec as in the run. If the failure is rare, raise --tries.`

type shrinkCmd struct {
	setup
	tries    int
	symptoms []string
}

// shrunk is the result of shrinking.
type shrunk struct {
	Invariants []string `json:"invariants"` // broken by the smallest scenario
	Runs       int      `json:"runs"`
	Before     int      `json:"faults_before"`
	After      int      `json:"faults_after"`
	Scenario   string   `json:"scenario"`
	Report     string   `json:"report"`
	Command    string   `json:"command"`
}

// WriteTable prints the scenario as a scenario file, and the other results as comments in that file.
func (s shrunk) WriteTable(w io.Writer) error {
	_, err := fmt.Fprintf(w, "# %d of %s can break %s. The search took %s.\n# Report: %s\n# Repeat: %s\n%s",
		s.After, cli.Plural(s.Before, "fault"), strings.Join(s.Invariants, ", "), cli.Plural(s.Runs, "run"), s.Report,
		s.Command, s.Scenario)
	return err
}

func newShrinkCmd() *cobra.Command {
	c := &shrinkCmd{}
	cmd := &cobra.Command{
		Use:     "shrink RUN",
		Short:   "Reduce a failed run to the faults that matter",
		Long:    shrinkLong,
		Example: "  chorale-chaos shrink chaos-runs/latest --binary ./chorale > small.chaos",
		Args:    cobra.ExactArgs(1),
		RunE:    c.runE,
	}
	cmd.Flags().IntVar(&c.tries, "tries", 2, "`number` of runs of each smaller scenario")
	c.addFlags(cmd)
	return cmd
}

func (c *shrinkCmd) runE(cmd *cobra.Command, args []string) error {
	if c.tries < 1 {
		return cli.Usagef("--tries is %d: want at least 1", c.tries)
	}
	if err := c.prepare(cmd); err != nil {
		return err
	}

	dir, _ := filepath.EvalSymlinks(args[0]) // the link "latest" will move; Load reports errors
	first, err := report.Load(cmp.Or(dir, args[0]))
	if err != nil {
		return &cli.UsageError{Err: err}
	}
	if first.Judgment.Outcome != judge.Failed {
		return cli.Usagef("the run in %s hasn't failed, so there is nothing to shrink", args[0])
	}
	if first.Evidence.Application != nil && c.Application == nil {
		return cli.Usagef("the run had an application, so give its commands again. It was: %s", first.Command)
	}

	s, err := scenario.Parse(first.Scenario)
	if err == nil {
		s, err = chaos.Plan(s, c.Config)
	}
	if err != nil {
		return &cli.UsageError{Err: err}
	}
	if err := c.confirm(cmd); err != nil {
		return err
	}

	c.symptoms = symptoms(first.Judgment)
	out := shrunk{
		Invariants: c.symptoms, Before: len(s.Events), Report: filepath.Join(dir, report.PageFile), Command: first.Command,
	}
	c.Progress = func(time.Duration, string) {}
	s, err = scenario.Shrink(s, func(s scenario.Scenario) (bool, error) { return c.fails(cmd, s, &out) })
	if cmd.Context().Err() != nil {
		err = nil
	}

	out.After = len(s.Events)
	out.Scenario = s.String()
	return cmp.Or(err, cli.Report(cmd.OutOrStdout(), out, c.json)) // after an error, print the smallest scenario so far
}

// symptoms returns the broken invariants that identify a failure. One bug can break different invariants in each run. A
// slow machine can also break "recovery", so that invariant counts only if no other is broken.
func symptoms(j judge.Judgment) []string {
	broken := j.With(judge.Failed)
	if len(broken) == 1 {
		return broken
	}
	return slices.DeleteFunc(broken, func(name string) bool { return name == "recovery" })
}

// again returns the symptoms that a run has shown again.
func (c *shrinkCmd) again(j judge.Judgment) []string {
	return slices.DeleteFunc(j.With(judge.Failed), func(name string) bool { return !slices.Contains(c.symptoms, name) })
}

// fails runs a scenario up to c.tries times, and reports whether it showed a symptom. If so, it records
// the failed run in out.
func (c *shrinkCmd) fails(cmd *cobra.Command, s scenario.Scenario, out *shrunk) (bool, error) {
	var names []string
	for _, e := range s.Events {
		names = append(names, e.Fault)
	}

	for range c.tries {
		out.Runs++
		fmt.Fprintf(cmd.ErrOrStderr(), "Run %d with %s. ", out.Runs, cmp.Or(strings.Join(names, ", "), "no faults"))
		r, dir, err := c.run(cmd, s)
		if err = cmp.Or(err, cmd.Context().Err()); err != nil {
			fmt.Fprintln(cmd.ErrOrStderr(), "Not finished")
			return false, err
		}

		fmt.Fprintln(cmd.ErrOrStderr(), r.Headline())
		if broken := c.again(r.Judgment); len(broken) > 0 {
			out.Invariants = broken
			out.Report = filepath.Join(dir, report.PageFile)
			out.Command = r.Command
			return true, nil
		}

		// Let "latest" point to the smallest failure again. Keep this run only if it has failed in another way.
		c.link(filepath.Dir(out.Report))
		if r.Judgment.Outcome != judge.Failed {
			if err := os.RemoveAll(dir); err != nil {
				return false, err
			}
		}
	}
	return false, nil
}
