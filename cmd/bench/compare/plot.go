package main

import (
	"cmp"
	"errors"
	"fmt"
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
var crowdSystems = map[string]string{
	"chorale": "Chorale", "postgres": "PostgreSQL", "js": "NATS JetStream", "kafka-accounts": "Kafka",
	"baseline": "Baseline", "pgbouncer": "PgBouncer",
}

// bar is the time of one system on one disk.
type bar struct {
	system, label string
	seconds       float64
}

// crowdBars returns the results whose names have a prefix, the fastest first.
func crowdBars(r *results, prefix, disk string) (bars []bar) {
	times, delivered := r.row(prefix+crowdTime), r.row(prefix+crowdDelivered)
	for _, s := range r.Systems {
		if times == nil || times.Median(s) == 0 || s == "baseline" { // the picture compares systems, not versions
			continue
		}

		label := seconds(times.Median(s))
		// The time limit has stopped this system, so its bar is only a lower bound.
		if done := delivered.Median(s); done < 100 {
			label = fmt.Sprintf("stopped after %s, %s done", label, percent(done))
		}
		bars = append(bars, bar{s, label + disk, times.Median(s)})
	}
	slices.SortStableFunc(bars, bySeconds)
	return bars
}

func bySeconds(a, b bar) int { return cmp.Compare(a.seconds, b.seconds) }

// drawCrowd draws a bar for the time of each system on each disk, as SVG.
func drawCrowd(r *results, iops int) ([]byte, error) {
	limit := " at " + count(float64(iops)) + " reads per second"
	bars := append(crowdBars(r, "", ""), crowdBars(r, limitedDisk, limit)...)
	if len(bars) == 0 {
		return nil, errors.New("nothing to plot: -plot needs a result of -scenarios crowd")
	}

	stored := r.row(crowdStored).Median(r.Systems[0])
	title := "1,000 clients recover one account each from " + millions(stored) + " messages"
	p := plot.New(title, plotWidth, plotTop+len(bars)*barStep+10)
	p.Text(20, 32, plot.Title, title)
	p.Text(20, 52, "", "Time until the last client is done. One server, cold caches, while publishing goes on.")

	longest := slices.MaxFunc(bars, bySeconds).seconds
	for i, b := range bars {
		y := float64(plotTop + i*barStep)
		width := longestBar * b.seconds / longest
		color := plot.Grey
		if b.system == "chorale" {
			color = plot.Blue
		}

		p.Text(20, y+16, plot.Title, crowdSystems[b.system])
		p.Bar(barLeft, y, width, barHeight, color)
		p.Text(barLeft+width+8, y+16, plot.Title, b.label)
	}
	return p.SVG(), nil
}
