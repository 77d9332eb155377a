package report

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"chorale/jepsen/check/judge"
)

// The geometry of the timeline, in pixels.
const (
	left, plotWidth = 140, 950
	laneHeight      = 20
	chartHeight     = 80
	gap             = 24
	maxBuckets      = 320
)

// timeline is a picture of a run, as shapes that the page turns into SVG. All rows share the time axis.
type timeline struct {
	length  time.Duration
	buckets int // a chart divides the run into this many intervals, with one value each

	Height float64 // so far; the next row starts here
	Boxes  []box
	Lines  []line
	Texts  []text
}

type box struct {
	X, Y, W, H   float64
	Class, Title string
}

type line struct{ Points, Class, Title string }

type text struct {
	X, Y        float64
	Class, Text string
}

func newTimeline(r *Run) *timeline {
	t := &timeline{length: max(r.Length, time.Second), Height: 4}
	t.buckets = min(int(t.length/(250*time.Millisecond)), maxBuckets)

	t.faults(r.Events)
	top := t.Height
	t.nodes(r.Evidence)
	t.application(r.Evidence.Application)
	t.publishes(r)
	t.lag(r.Evidence)
	t.resources(r.Evidence.Soak)

	var bands []box // behind everything else
	for _, e := range r.Events {
		bands = append(bands, t.span(e.Began, e.Ended, top, t.Height-gap-top, "band", ""))
	}
	t.Boxes = append(bands, t.Boxes...)

	for _, v := range r.Judgment.Verdicts {
		if len(v.Findings) > 0 && v.Findings[0].At > 0 {
			t.vertical(v.Findings[0].At, "finding", v.Name+": "+v.Findings[0].Text)
		}
	}
	t.axis()
	return t
}

func round(v float64) float64 { return math.Round(v*10) / 10 }

func (t *timeline) x(at time.Duration) float64 {
	return round(left + plotWidth*float64(min(at, t.length))/float64(t.length))
}

func (t *timeline) bucket(at time.Duration) int {
	return min(int(float64(t.buckets)*float64(at)/float64(t.length)), t.buckets-1)
}

func (t *timeline) span(from, to time.Duration, y, height float64, class, title string) box {
	return box{t.x(from), y, round(max(t.x(to)-t.x(from), 1)), height, class, title}
}

func (t *timeline) vertical(at time.Duration, class, title string) {
	t.Lines = append(t.Lines, line{fmt.Sprintf("%v,0 %[1]v,%v", t.x(at), t.Height-gap), class, title})
}

// faults puts each fault into the first lane that has room for it. If the run has few faults, it also
// draws a label for each.
func (t *timeline) faults(events []*Event) {
	const charWidth, maxLabels = 6.5, 60
	t.Texts = append(t.Texts, text{0, t.Height + 13, "name", "faults"})

	lanes := []float64{0} // for each lane, the x at which its free space begins
	for _, e := range events {
		lane := slices.IndexFunc(lanes, func(free float64) bool { return free <= t.x(e.Began) })
		if lane < 0 {
			lane = len(lanes)
			lanes = append(lanes, 0)
		}

		class := "fault"
		if e.NoEffect {
			class = "fault idle"
		}
		b := t.span(e.Began, e.Ended, t.Height+float64(lane)*laneHeight, laneHeight-3, class, e.Line)
		t.Boxes = append(t.Boxes, b)
		lanes[lane] = b.X + b.W
		if len(events) <= maxLabels {
			t.Texts = append(t.Texts, text{b.X + 3, b.Y + 12.5, "label", e.label()})
			lanes[lane] = b.X + max(b.W, charWidth*float64(len(e.label()))+6)
		}
	}
	t.Height += float64(len(lanes))*laneHeight + gap/2
}

func stateOf(s judge.Sample) string {
	switch {
	case s.State == "":
		return "silent"
	case !s.Ready:
		return "unready"
	case s.State == "leader":
		return "leader"
	}
	return "follower"
}

// nodes draws a lane for each node. It draws a sample's state for the interval before the sample, not after it. The
// reason is that a node's silence is recorded only when the request times out.
//
// Silence also lasts until the next answer. A paused leader answers a waiting request when it resumes, and must not
// appear as a leader while it was paused.
func (t *timeline) nodes(e judge.Evidence) {
	for _, n := range e.Nodes {
		t.Texts = append(t.Texts, text{0, t.Height + 13, "name", n.Name})
		samples := slices.DeleteFunc(slices.Clone(e.Samples), func(s judge.Sample) bool { return s.Node != n.Name })
		var since time.Duration
		for i, s := range samples {
			since = cmp.Or(since, s.At)
			stateEnds := i+1 == len(samples) || stateOf(samples[i+1]) != stateOf(s)
			if stateEnds {
				until := s.At
				if answersAgain := s.State == "" && i+1 < len(samples); answersAgain {
					until = samples[i+1].At
				}

				title := fmt.Sprintf("%s from %.1f s to %.1f s: %s, term %d",
					n.Name, since.Seconds(), until.Seconds(), cmp.Or(s.State, "no answer"), s.Term)
				t.Boxes = append(t.Boxes, t.span(since, until, t.Height, laneHeight-4, stateOf(s), title))
				since = until
			}
		}
		t.Height += laneHeight
	}
	t.Height += gap
}

// application draws a lane for each command of the user's application, if the run had one.
func (t *timeline) application(a *judge.Application) {
	if a == nil {
		return
	}

	for _, c := range a.Commands {
		t.Texts = append(t.Texts, text{0, t.Height + 13, "name", c.Name})
		for _, p := range c.Phases {
			title := fmt.Sprintf("%s from %.1f s to %.1f s: %s", c.Name, p.Began.Seconds(), p.Ended.Seconds(), p.State)
			t.Boxes = append(t.Boxes, t.span(p.Began, p.Ended, t.Height, laneHeight-4, string(p.State), title))
		}
		t.Height += laneHeight
	}
	t.Height += gap
}

// series is a value for each bucket. NaN means no value.
type series struct {
	class  string
	values []float64
}

func (t *timeline) newSeries(class string, initial float64) series {
	return series{class, slices.Repeat([]float64{initial}, t.buckets)}
}

func (t *timeline) publishes(r *Run) {
	latencies := make([][]float64, t.buckets)
	rate := t.newSeries("main", 0)
	median := t.newSeries("main", math.NaN())
	longest := t.newSeries("peak", math.NaN())

	for _, a := range r.acknowledged() {
		rate.values[t.bucket(a.Answered)] += float64(t.buckets) / t.length.Seconds()
		latencies[t.bucket(a.Sent)] = append(latencies[t.bucket(a.Sent)], (a.Answered-a.Sent).Seconds()*1000)
	}

	for i, l := range latencies {
		slices.Sort(l)
		if len(l) > 0 {
			median.values[i] = l[len(l)/2]
			longest.values[i] = l[len(l)-1]
		}
	}

	t.chart("acknowledged", "per second", false, rate)
	t.chart("latency in ms", "median, max", true, longest, median)
}

// lag draws how far the slowest node is behind the fastest, in messages. It ignores nodes that don't answer.
func (t *timeline) lag(e judge.Evidence) {
	lag := t.newSeries("main", math.NaN())
	newest := uint64(0)
	for _, s := range e.Samples {
		if s.State != "" {
			newest = max(newest, s.LastSeq)
			// Keep the bucket's maximum. The negation is also true for NaN, which marks an empty bucket.
			if v := &lag.values[t.bucket(s.At)]; !(*v > float64(newest-s.LastSeq)) {
				*v = float64(newest - s.LastSeq)
			}
		}
	}
	t.chart("lag", "in messages", false, lag)
}

// resources draws a chart for each resource of a soak. It shows leaks that are too slow for a finding.
func (t *timeline) resources(s *judge.Soak) {
	for _, trend := range s.Trends() {
		used := t.newSeries("main", math.NaN())
		for _, u := range s.Usage {
			used.values[t.bucket(u.At)] = max(u.Values[trend.Resource], 0)
		}
		t.chart(string(trend.Resource), "in total", false, used)
	}
}

// chart draws lines. A logarithmic scale starts at 1.
func (t *timeline) chart(name, unit string, logarithmic bool, all ...series) {
	top := 10.0
	for _, s := range all {
		for _, v := range s.values {
			if v > top {
				top = v
			}
		}
	}
	power := math.Pow(10, math.Floor(math.Log10(top)))
	top = math.Ceil(top/power) * power

	ticks := []float64{0, top / 2, top}
	share := func(v float64) float64 { return v / top }
	if logarithmic {
		ticks = nil
		share = func(v float64) float64 { return math.Log(max(v, 1)) / math.Log(top) }
		for v := 1.0; v <= top; v *= 10 {
			ticks = append(ticks, v)
		}
	}
	y := func(v float64) float64 { return round(t.Height + chartHeight*(1-share(v))) }

	t.Texts = append(t.Texts, text{0, t.Height + 32, "name", name}, text{0, t.Height + 48, "unit", unit})
	for _, v := range ticks {
		t.Lines = append(t.Lines, line{Points: fmt.Sprintf("%d,%v %d,%[2]v", left, y(v), left+plotWidth), Class: "grid"})
		t.Texts = append(t.Texts, text{left - 6, y(v) + 4, "tick", fmt.Sprintf("%.0f", v)})
	}

	for _, s := range all {
		l := line{Class: s.class}
		for i, v := range s.values {
			if !math.IsNaN(v) {
				l.Points += fmt.Sprintf("%v,%v ", round(left+plotWidth*(float64(i)+0.5)/float64(t.buckets)), y(v))
			}
		}
		t.Lines = append(t.Lines, l)
	}
	t.Height += chartHeight + gap
}

func (t *timeline) axis() {
	step := time.Second
	for i := 0; t.length/step > 12; i++ {
		step = step * []time.Duration{20, 25, 20}[i%3] / 10 // 1, 2, 5, 10, ...
	}
	for at := time.Duration(0); at <= t.length; at += step {
		t.Texts = append(t.Texts, text{t.x(at), t.Height - 6, "time", fmt.Sprintf("%.0f s", at.Seconds())})
	}
	t.Height += gap
}
