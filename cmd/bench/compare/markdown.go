package main

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
)

// This file formats numbers and tables for the published pages.

// notMeasured takes the place of a value that a failed part hasn't delivered.
const notMeasured = "NOT MEASURED"

// A quantity says how to print some values, and which of them is the best.
type quantity struct {
	format func(float64) string
	best   func([]float64) float64 // nil if no value is better than another
}

func higherWins(format func(float64) string) quantity { return quantity{format, slices.Max[[]float64]} }
func lowerWins(format func(float64) string) quantity  { return quantity{format, slices.Min[[]float64]} }
func noWinner(format func(float64) string) quantity   { return quantity{format: format} }

// cells formats competing values. The best one is bold, and so is any other that looks the same after rounding. A value
// that is NaN wasn't measured. It might have been the best, so nothing is bold then.
func (q quantity) cells(values ...float64) (cells []string) {
	hasWinner := q.best != nil && len(values) > 1 && !slices.ContainsFunc(values, math.IsNaN)
	for _, v := range values {
		switch {
		case math.IsNaN(v):
			cells = append(cells, notMeasured)
		case hasWinner && q.format(v) == q.format(q.best(values)):
			cells = append(cells, "**"+q.format(v)+"**")
		default:
			cells = append(cells, q.format(v))
		}
	}
	return cells
}

// cell formats a value that competes with no other.
func cell(format func(float64) string, v float64) string { return noWinner(format).cells(v)[0] }

// markdownTable is a table whose first row has the titles of the columns.
type markdownTable [][]string

func (t *markdownTable) add(title string, cells ...string) {
	*t = append(*t, append([]string{title}, cells...))
}

// String gives short rows empty cells at their end.
func (t markdownTable) String() string {
	columns := len(t[0])
	var lines []string
	for _, row := range slices.Insert(slices.Clone(t), 1, slices.Repeat([]string{"---"}, columns)) {
		lines = append(lines, markdownRow(slices.Concat(row, make([]string, columns-len(row)))...))
	}
	return strings.Join(lines, "\n")
}

func markdownRow(cells ...string) string {
	line := "|"
	for _, cell := range cells {
		line += strings.TrimRight(" "+cell, " ") + " |"
	}
	return line
}

// count prints a whole number with all its digits, such as 12,345.
func count(v float64) string {
	text := strconv.FormatFloat(v, 'f', 0, 64)
	for i := len(text) - 3; i > 0; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}

// rounded prints three significant digits from 100 on, and otherwise two: 12,300, 12, 1.0 and 0.012.
func rounded(v float64) string {
	digits := 2
	if v >= 100 {
		digits = 3
	}
	v, _ = strconv.ParseFloat(strconv.FormatFloat(v, 'e', digits-1, 64), 64)
	if v >= 10 || v == 0 {
		return count(v)
	}
	return strconv.FormatFloat(v, 'f', 1-int(math.Floor(math.Log10(v))), 64)
}

func seconds(v float64) string      { return rounded(v) + " s" }
func milliseconds(v float64) string { return rounded(v) + " ms" }
func microseconds(v float64) string { return rounded(v) + " µs" }
func nanoseconds(v float64) string  { return rounded(v) + " ns" }
func mebibytes(v float64) string    { return rounded(v) + " MiB" }
func gigabytes(v float64) string    { return byteSize(v * 1e9) }
func millions(v float64) string     { return rounded(v/1e6) + " million" }

// percent rounds down, so that only a complete result is 100 %.
func percent(v float64) string { return fmt.Sprintf("%g %%", math.Floor(10*v)/10) }

func byteSize(v float64) string {
	units := []string{"B", "kB", "MB", "GB", "TB"}
	for v >= 999.5 && len(units) > 1 {
		v /= 1000
		units = units[1:]
	}
	return rounded(v) + " " + units[0]
}
