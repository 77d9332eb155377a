//go:build linux

package main

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"chorale/cmd/internal/cli"
	"chorale/jepsen/chaos"
	"chorale/jepsen/chaos/faults"
	"chorale/jepsen/chaos/testbed"
	"chorale/jepsen/check/judge"

	"github.com/spf13/cobra"
)

func newListCmd() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "list [FAULT|SCENARIO]",
		Short: "List faults, scenarios and invariants, or explain one",
		Long: "List the faults, the built-in scenarios and the invariants, and say which faults can't run here.\n" +
			"With a name, explain a fault or print a scenario.",
		Example: "  chorale-chaos list power\n  chorale-chaos list part-kill > my.chaos",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			// Enter the namespaces as a run does, to find out which faults work on this machine.
			// That runs this command again in a child process, which prints the list. The parent gets its exit code as err.
			if err := enter(); err != nil {
				return err
			}

			all := catalog{Scenarios: chaos.Builtins(), Invariants: slices.Clone(judge.Invariants)}
			all.Invariants = append(all.Invariants, judge.OfApplication, judge.OfLeaks, judge.OfAlerts)
			for _, f := range faults.All() {
				all.Faults = append(all.Faults, describe(f))
			}

			if len(args) == 0 {
				return cli.Report(cmd.OutOrStdout(), all, asJSON)
			}
			if i := slices.IndexFunc(all.Faults, func(f fault) bool { return f.Name == args[0] }); i >= 0 {
				return cli.Report(cmd.OutOrStdout(), all.Faults[i], asJSON)
			}
			if i := slices.IndexFunc(all.Scenarios, func(b chaos.Builtin) bool { return b.Name == args[0] }); i >= 0 {
				return cli.Report(cmd.OutOrStdout(), builtin(all.Scenarios[i]), asJSON)
			}
			return cli.Usagef("%q is neither a fault nor a built-in scenario: 'chorale-chaos list' shows all", args[0])
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

// catalog is what "list" prints without an argument.
type catalog struct {
	Faults     []fault           `json:"faults"`
	Scenarios  []chaos.Builtin   `json:"scenarios"`
	Invariants []judge.Invariant `json:"invariants"`
}

// WriteTable prints a line for each entry.
func (c catalog) WriteTable(w io.Writer) error {
	t := cli.Table(w)
	fmt.Fprintln(t, "FAULT\tWHAT IT DOES")
	for _, f := range c.Faults {
		fmt.Fprintf(t, "%s\t%s\n", f.Name, f.Summary)
		if f.Unavailable != "" {
			fmt.Fprintf(t, "\t  can't run here: %s\n", f.Unavailable)
		}
	}

	fmt.Fprintln(t, "\nSCENARIO\tWHAT IT DOES")
	for _, s := range c.Scenarios {
		fmt.Fprintf(t, "%s\t%s\n", s.Name, s.Summary)
	}

	fmt.Fprintln(t, "\nINVARIANT\tPROMISE")
	for _, i := range c.Invariants {
		fmt.Fprintf(t, "%s\t%s\n", i.Name, i.Promise)
	}

	fmt.Fprintln(t, "\nUse 'chorale-chaos list NAME' for the options of a fault, or the text of a scenario.")
	return t.Flush()
}

type builtin chaos.Builtin

// WriteTable prints the scenario file.
func (b builtin) WriteTable(w io.Writer) error {
	_, err := io.WriteString(w, b.Text)
	return err
}

type fault struct {
	Name        string   `json:"name"`
	Summary     string   `json:"summary"`
	Details     string   `json:"details"`
	Fatal       bool     `json:"fatal"`
	MinNodes    int      `json:"min_nodes"`
	Alone       bool     `json:"alone"`
	Options     []option `json:"options"`
	Unavailable string   `json:"unavailable,omitempty"`
}

type option struct {
	Name   string   `json:"name"`
	Help   string   `json:"help"`
	Values []string `json:"values"`
	Others bool     `json:"accepts_other_values"`
}

func describe(f *faults.Fault) fault {
	out := fault{
		Name: f.Name, Summary: f.Summary, Details: f.Details, Fatal: f.Fatal, MinNodes: max(f.MinNodes, 1),
		Alone: f.Alone, Options: []option{},
	}
	if err := (testbed.Config{}).Lacks(f.Needs); err != nil {
		out.Unavailable = strings.ReplaceAll(err.Error(), "\n", "; ")
	}

	add := func(name, help string, values []string, others bool) {
		out.Options = append(out.Options, option{name, help, slices.Compact(slices.Clone(values)), others})
	}
	if len(f.Targets) > 0 {
		add("TARGET", "the nodes", f.Targets, true)
	}
	for _, o := range f.Options {
		add(o.Name, o.Help, o.Values, o.Check != nil)
	}
	return out
}

// WriteTable explains the fault.
func (f fault) WriteTable(w io.Writer) error {
	t := cli.Table(w)
	fmt.Fprintf(t, "%s: %s\n\n%s\n", f.Name, f.Summary, strings.ReplaceAll(f.Details, ". ", ".\n"))
	if f.Fatal {
		fmt.Fprintln(t, "It destroys every copy of some messages, so the run fails. It runs only if you name it.")
	}
	if f.MinNodes > 1 {
		fmt.Fprintf(t, "It needs at least %d nodes.\n", f.MinNodes)
	}
	if f.Alone {
		fmt.Fprintln(t, "It runs alone: it waits until all nodes are ready, and later faults wait for its end.")
	}

	if len(f.Options) > 0 {
		fmt.Fprintln(t, "\nOPTION\tMEANING")
	}
	for _, o := range f.Options {
		values := strings.Join(o.Values, " ")
		if o.Others {
			values += "; other values work too"
		}
		fmt.Fprintf(t, "%s\t%s\n\t  random values: %s\n", o.Name, o.Help, values)
	}

	if f.Unavailable != "" {
		fmt.Fprintf(t, "\nIt can't run here: %s\n", f.Unavailable)
	}
	return t.Flush()
}
