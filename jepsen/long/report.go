package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
)

// The results of a verdict. Only a run that is too short, or still running, skips one.
const (
	passed  = "passed"
	failed  = "FAILED"
	skipped = "skipped"
)

type verdict struct{ Name, Result, Detail string }

// report is the content of report.json. Durations are in nanoseconds.
type report struct {
	Passed     bool
	Version    string
	Package    string // "" for a plain binary
	NodeFlags  []string
	Began      time.Time
	Took       time.Duration
	Plan       plan
	Verdicts   []verdict
	Published  map[string]uint64 // acknowledged messages, by source
	Readers    []count
	Activities map[string]int
	Events     []event
	Notes      []note
	Trends     []trend
	Series     []series
}

// report judges the run so far. It is final after tearDown.
func (r *rig) report(final bool) *report {
	out := &report{
		Version: r.version, Package: r.deb, NodeFlags: append(r.plan.nodeFlags(), r.options.nodeFlags...),
		Began: r.start, Took: r.now(), Plan: r.plan,
		Published: r.ledger.acknowledged(), Readers: r.ledger.counts(), Series: r.sampler.all(),
	}
	out.Events, out.Notes, out.Activities = r.contents()
	ended := "it is still running"
	if final {
		ended = r.ended
	}
	out.judge(ended)
	return out
}

// judge fills in the verdicts. Its argument says why the run isn't complete, or is empty.
func (r *report) judge(ended string) {
	r.add("the run is complete", ended == "", cmp.Or(ended, r.Plan.Duration.String()))
	for _, c := range r.Readers {
		r.add("messages: "+c.Reader, c.wrong()+c.Behind == 0 && c.Received > 0, c.String())
	}
	idle := r.missing()
	r.add("everything has happened", len(idle) == 0, "missing: "+cmp.Or(strings.Join(idle, ", "), "nothing"))
	for _, kind := range []string{kindWrong, kindClient, kindLog, kindAlert} {
		planned, unplanned := r.countNotes(kind)
		r.add(kind+"s", unplanned == 0, fmt.Sprintf("%d unplanned, %d during planned events", unplanned, planned))
	}
	for _, m := range measures {
		if m.share+m.slack > 0 {
			r.judgeMeasure(m)
		}
	}
	r.Passed = !slices.ContainsFunc(r.Verdicts, func(v verdict) bool { return v.Result == failed })
}

// missing returns the parts of the load that have never succeeded.
func (r *report) missing() (idle []string) {
	for _, name := range liveSources {
		if r.Published[name] == 0 {
			idle = append(idle, "publisher "+name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(r.Activities)) {
		if r.Activities[name] == 0 {
			idle = append(idle, name)
		}
	}
	return idle
}

func (r *report) add(name string, ok bool, detail string) {
	v := verdict{name, failed, detail}
	if ok {
		v.Result = passed
	}
	r.Verdicts = append(r.Verdicts, v)
}

func (r *report) countNotes(kind string) (planned, unplanned int) {
	for _, n := range r.Notes {
		if n.Kind == kind && n.Event != "" {
			planned += n.Count
		} else if n.Kind == kind {
			unplanned += n.Count
		}
	}
	return planned, unplanned
}

// steady returns the time in which the load ran and no node restarted.
func (r *report) steady() (from, to time.Duration) {
	from, to = r.Plan.Steady, min(r.Took, r.Plan.Duration)
	for _, e := range r.Events {
		if e.From < r.Plan.Duration && e.Name != "stop" {
			from = max(from, e.To)
		}
	}
	return from, to
}

func (r *report) judgeMeasure(m measure) {
	name := "flat: " + m.name
	from, to := r.steady()
	if to < minJudged {
		r.Verdicts = append(r.Verdicts, verdict{name, skipped, fmt.Sprint("it needs a run of ", minJudged)})
		return
	}
	var all, problems []string
	for _, s := range r.Series {
		if s.Measure != m.name {
			continue
		}
		t, ok := trendOf(s, m, from, to, r.Plan.Day)
		text := fmt.Sprintf("%s %.4g", s.Of, t.Levels)
		if all = append(all, text); !ok {
			problems = append(problems, s.Of+" has too few samples")
			continue
		}
		r.Trends = append(r.Trends, t)
		if t.grows() {
			problems = append(problems, fmt.Sprintf("%s is above its limit of %.4g", s.Of, t.Limit))
		}
	}
	if len(all) == 0 {
		problems = []string{"there are no samples"}
	}
	r.add(name, len(problems) == 0, strings.Join(append(problems, all...), "; "))
}

// progress returns one line about a run that is still going on.
func (r *report) progress() string {
	var published, wrong, behind uint64
	for _, n := range r.Published {
		published += n
	}
	for _, c := range r.Readers {
		wrong, behind = wrong+c.wrong(), max(behind, c.Behind)
	}
	unplanned := 0
	for _, kind := range []string{kindWrong, kindClient, kindLog, kindAlert} {
		_, n := r.countNotes(kind)
		unplanned += n
	}
	highest := map[string]float64{}
	for _, s := range r.Series {
		highest[s.Measure] = max(highest[s.Measure], s.Points[len(s.Points)-1][1])
	}
	return fmt.Sprintf("%d published, %d wrong, %d behind, %d unplanned; heap %.0f MiB, %.0f goroutines, "+
		"%.0f MiB on disk", published, wrong, behind, unplanned,
		highest[liveHeap], highest[goroutines], highest[diskBytes])
}

// text returns the verdicts, and all notes except those of the level INFO.
func (r *report) text() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s, from %s\nsettings: %s\n\n", r.Version, cmp.Or(r.Package, "a plain binary"),
		strings.Join(r.NodeFlags, " "))
	table := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	second := func(d time.Duration) time.Duration { return d.Round(time.Second) }
	for _, e := range r.Events {
		fmt.Fprintf(table, "%v\tto %v\t%s\n", second(e.From), second(e.To), e.Name)
	}
	fmt.Fprintln(table)
	for _, name := range slices.Sorted(maps.Keys(r.Activities)) {
		fmt.Fprintf(table, "%d ×\t%s\n", r.Activities[name], name)
	}
	fmt.Fprintln(table, "\nFIRST\tCOUNT\tEXPLAINED BY\tKIND\tSOURCE\tTEXT")
	for _, n := range r.Notes {
		if n.Kind != kindInfo {
			fmt.Fprintf(table, "%v\t%d\t%s\t%s\t%s\t%.250s\n", second(n.First), n.Count, cmp.Or(n.Event, "NOTHING"),
				n.Kind, n.Source, strings.Join(strings.Fields(n.Text), " "))
		}
	}
	fmt.Fprintln(table)
	for _, v := range r.Verdicts {
		fmt.Fprintf(table, "%s\t%s\t%s\n", v.Result, v.Name, v.Detail)
	}
	table.Flush()
	return b.String()
}

func (r *report) save(dir string) error {
	encoded, err := json.Marshal(r)
	for name, content := range map[string][]byte{
		"report.json": encoded, "report.txt": []byte(r.text()), "plot.svg": r.plot(),
	} {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), content, 0o600))
	}
	return err
}
