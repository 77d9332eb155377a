package main

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"chorale/internal/plot"
)

// This file draws the results for -plot. A step is one length of the history, and a recovery is a named read that is
// measured at each step. The plot shows whether its cost follows the delivered bytes or the whole history.

// The geometry of the plot, in pixels. It has a column for each recovery, and a row for each measure.
const (
	plotWidth, plotHeight = 860, 500
	plotLeft, plotTop     = 84, 72
	panelGap, panelHeight = 24, 170
)

// withValues returns a curve with one value of a recovery for each step.
func withValues(c plot.Curve, r results, name string, value func(recovery) float64) plot.Curve {
	for _, s := range r.Steps {
		for _, x := range s.Recoveries {
			if x.Name == name && value(x) > 0 {
				c.Points = append(c.Points, plot.Point{X: float64(s.Messages), Y: value(x), Open: x.TimedOut})
			}
		}
	}
	return c
}

// decades returns the smallest axis of whole decades that has all values of the panels. It has at most six intervals.
func decades(panels [][]plot.Curve, units ...string) plot.Axis {
	var logs []float64
	for _, c := range slices.Concat(panels...) {
		for _, p := range c.Points {
			logs = append(logs, math.Log10(p.Y))
		}
	}
	if len(logs) == 0 {
		logs = []float64{0}
	}

	lo := math.Floor(slices.Min(logs))
	hi := max(math.Ceil(slices.Max(logs)), lo+1)
	a := plot.Axis{Min: math.Pow(10, lo), Max: math.Pow(10, hi), Log: true}
	a.Label = func(v float64) string { return scaled(v, units...) }
	for e := lo; e <= hi; e += math.Ceil((hi - lo) / 6) {
		a.Ticks = append(a.Ticks, math.Pow10(int(e)))
	}
	return a
}

// lengths returns an axis that has all steps. Its ticks are the lengths that are far enough apart to get a label.
func lengths(steps []step) plot.Axis {
	var all []float64
	for _, s := range steps {
		all = append(all, float64(s.Messages))
	}
	if len(all) == 0 {
		return plot.Axis{Max: 1}
	}

	slices.Sort(all)
	a := plot.Axis{Min: all[0] / 1.4, Max: all[len(all)-1] * 1.4, Log: true}
	a.Label = func(v float64) string { return scaled(v, "", "k", "M", "G") }
	for _, v := range slices.Backward(all) {
		if len(a.Ticks) == 0 || a.At(a.Ticks[len(a.Ticks)-1])-a.At(v) > 0.25 {
			a.Ticks = append(a.Ticks, v)
		}
	}
	return a
}

// scaled formats a number with one of the units. Each unit is 1,000 times the previous one.
func scaled(v float64, units ...string) string {
	for ; v >= 1000 && len(units) > 1; units = units[1:] {
		v /= 1000
	}
	if v >= 10 {
		v = math.Round(v)
	}
	return strings.TrimSuffix(fmt.Sprintf("%.1f", v), ".0") + units[0]
}

// columns returns the recoveries to plot, and their titles. A crowd's title has its size in the last step.
func columns(r results) (names, titles []string) {
	if len(r.Steps) == 0 {
		return nil, nil
	}

	last := r.Steps[len(r.Steps)-1].Recoveries
	for _, x := range last {
		switch x.Name {
		case missingName, quietName, subtreeName(0.001):
			names = append(names, x.Name)
			titles = append(titles, x.Name)
		case tinyName:
			names = append(names, x.Name)
			titles = append(titles, commas(uint64(x.Clients))+" × 0.001 %")
		case mixedName:
			names = append(names, x.Name)
			titles = append(titles, commas(uint64(x.Clients))+" of all sizes")
		}
	}
	if len(names) > 0 {
		return names, titles
	}

	// Only the default stream, -shape bursts, has the recoveries above.
	for _, x := range last[:min(len(last), 4)] { // of another shape than bursts
		names = append(names, x.Name)
	}
	return names, names
}

// draw plots the bytes read and the time of some recoveries against the length of the history, as SVG.
func draw(now results) []byte {
	own := plot.Curve{Name: "Chorale", Color: plot.Blue, Dots: true}
	least := plot.Curve{Name: "bytes delivered", Color: plot.Grey, Dots: true, Dashed: true}
	if n := len(now.Steps); n > 0 {
		own.Name += " " + now.Steps[n-1].Version
	}
	p := plot.New("The cost of recovery against the length of the history", plotWidth, plotHeight)
	p.Legend(plotLeft, 28, own, least)

	names, titles := columns(now)
	read := func(x recovery) float64 { return float64(x.ReadBytes) }
	delivered := func(x recovery) float64 { return float64(x.Bytes) }
	millis := func(x recovery) float64 { return max(1000*x.Seconds, 0.1) }
	var reads, times [][]plot.Curve
	for _, name := range names {
		reads = append(reads, []plot.Curve{withValues(least, now, name, delivered), withValues(own, now, name, read)})
		times = append(times, []plot.Curve{withValues(own, now, name, millis)})
	}

	upper := plot.Chart{
		Left: plotLeft, Top: plotTop, Width: (plotWidth-plotLeft)/float64(max(len(names), 1)) - panelGap, Height: panelHeight,
		X: lengths(now.Steps), Y: decades(reads, " B", " kB", " MB", " GB", " TB"),
	}
	lower := upper
	lower.Top = plotTop + panelHeight + panelGap
	lower.Y = decades(times, " ms", " s")
	upper.X.Label = nil
	drawRow(p, upper, "read by the node", reads)
	drawRow(p, lower, "time", times)

	for i, title := range titles {
		p.Text(plotLeft+float64(i)*(upper.Width+panelGap)+upper.Width/2, plotTop-14, plot.Title+plot.Middle, title)
	}

	note := "messages in the history; both axes are logarithmic"
	timedOut := func(x recovery) bool { return x.TimedOut }
	if slices.ContainsFunc(now.Steps, func(s step) bool { return slices.ContainsFunc(s.Recoveries, timedOut) }) {
		note += "; a ring is a recovery that didn't finish"
	}
	p.Text((plotLeft+plotWidth-panelGap)/2, lower.Top+panelHeight+44, plot.Middle, note)
	return p.SVG()
}

// drawRow draws panels that share their vertical axis, beginning with the chart c.
func drawRow(p *plot.Picture, c plot.Chart, label string, panels [][]plot.Curve) {
	p.Text(-(c.Top + c.Height/2), 22, plot.Title+plot.Middle+` transform="rotate(-90)"`, label)
	for _, curves := range panels {
		p.Chart(c, curves...)
		c.Left += c.Width + panelGap
		c.Y.Label = nil
	}
}
