package main

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"

	"chorale/internal/plot"
)

// The geometry of the plot, in pixels.
const (
	plotWidth, plotTop  = 720, 72
	barLeft, longestBar = 140, 320
	barHeight, barStep  = 22, 32
)

// crowdSystems has the title of each system that takes part in the scenario crowd.
var crowdSystems = map[string]string{"chorale": "Chorale", "postgres": "PostgreSQL", "js": "NATS JetStream"}

// writePlot draws a bar for the time of each system, as SVG.
func (c crowd) writePlot(r *results) error {
	times, delivered := r.row(crowdTime), r.row(crowdDelivered)
	if times == nil {
		return errors.New("nothing to plot: -plot needs a result of -scenarios crowd")
	}

	systems := slices.DeleteFunc(slices.Clone(r.Systems), func(s string) bool { return times.Median(s) == 0 })
	slices.SortStableFunc(systems, func(a, b string) int { return cmp.Compare(times.Median(a), times.Median(b)) })

	title := fmt.Sprintf("1,000 clients recover one account each from %g million messages", float64(c.messages)/1e6)
	p := plot.New(title, plotWidth, plotTop+len(systems)*barStep+10)
	p.Text(20, 32, plot.Title, title)
	p.Text(20, 52, "", "Time until the last client is done. One server, cold caches, while publishing goes on.")

	for i, s := range systems {
		y := float64(plotTop + i*barStep)
		width := longestBar * times.Percent(s) / 100
		color := plot.Grey
		if s == "chorale" {
			color = plot.Blue
		}
		label := format(times.Median(s)) + " s"
		// The time limit has stopped this system, so its bar is only a lower bound. Rounding down keeps it below 100 %.
		if percent := delivered.Median(s); percent < 100 {
			label = fmt.Sprintf("stopped after %s, %g %% done", label, math.Floor(10*percent)/10)
		}

		p.Text(20, y+16, plot.Title, crowdSystems[s])
		p.Bar(barLeft, y, width, barHeight, color)
		p.Text(barLeft+width+8, y+16, plot.Title, label)
	}
	return os.WriteFile(c.plot, p.SVG(), 0o644)
}
