package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
)

// The comparison runs each scenario for several rounds on each system, such as Chorale and JetStream. This file
// collects the values. It reports medians, so that one disturbed round doesn't decide the result.

// results has the values of all rounds.
type results struct {
	Systems []string // the first is compared with each of the others
	Rows    []*row
}

// row is one measured quantity, with the values of all systems and rounds.
type row struct {
	What   string               // ends with the unit
	Values map[string][]float64 // by system
}

func newResults(systems []string) *results { return &results{Systems: systems} }

// row returns nil if there is no such result.
func (r *results) row(what string) *row {
	for _, row := range r.Rows {
		if row.What == what {
			return row
		}
	}
	return nil
}

func (r *results) add(system, what string, value float64) {
	if r.row(what) == nil {
		r.Rows = append(r.Rows, &row{What: what, Values: map[string][]float64{}})
	}
	values := r.row(what).Values
	values[system] = append(values[system], value)
}

// Median returns the median of a system, or 0 if it has no values.
func (r *row) Median(system string) float64 {
	v := slices.Sorted(slices.Values(r.Values[system]))
	if len(v) == 0 {
		return 0
	}
	return (v[(len(v)-1)/2] + v[len(v)/2]) / 2
}

// median reports whether a system has a value for a quantity, and returns the median.
func (r *results) median(system, what string) (float64, bool) {
	row := r.row(what)
	if row == nil || len(row.Values[system]) == 0 {
		return 0, false
	}
	return row.Median(system), true
}

func format(v float64) string {
	if v >= 1000 {
		return fmt.Sprintf("%.0f", v)
	}
	return fmt.Sprintf("%.3g", v)
}

// writeTable writes the medians. Each number in parentheses is the first system's median divided by
// that column's median.
func (r *results) writeTable(out io.Writer) error {
	t := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintf(t, "\t%s\n", strings.Join(r.Systems, "\t"))

	for _, row := range r.Rows {
		fmt.Fprint(t, row.What)
		for i, s := range r.Systems {
			switch v := row.Median(s); {
			case v == 0:
				fmt.Fprint(t, "\t")
			case i == 0:
				fmt.Fprintf(t, "\t%s", format(v))
			default:
				fmt.Fprintf(t, "\t%s (%s)", format(v), format(row.Median(r.Systems[0])/v))
			}
		}
		fmt.Fprintln(t)
	}
	return t.Flush()
}
