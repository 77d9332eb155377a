package lag

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"chorale/internal/wait"
	"chorale/node/admission"
	"chorale/node/groups"

	"github.com/hashicorp/go-hclog"
)

const (
	// After a round of measurements, the next one begins after roundRest times its work, within these limits.
	minRoundPause, maxRoundPause = time.Second, 10 * time.Second
	roundRest                    = 500
	// roundWork ends a round. The groups that it hasn't reached come earlier in the next one.
	roundWork = 500 * time.Millisecond
	// A group isn't measured again for groupRest times its work, or for maxGroupPause.
	groupRest     = 100
	maxGroupPause = Keep / 2
	// assumedWork ranks a group that wasn't measured yet.
	assumedWork = 100 * time.Microsecond
	// The log has at most one warning per warnEvery. It mentions the same problem of a group again after warnAgain.
	warnEvery, warnAgain = time.Minute, time.Hour
)

// Watch measures the lag of all consumer groups while its node leads, and advances their idle slots. So each group is
// reported once per cluster, and a scrape of the metrics only reads the results. Set all exported fields before the
// first call. It is safe for concurrent use.
type Watch struct {
	Groups    func() groups.State
	Measurer  *Measurer
	Admission *admission.Queue
	Leads     func() bool
	Log       hclog.Logger
	// Advance moves the slots forward in which a measurement has found nothing. Members commit only after a message, so
	// such an idle slot would otherwise meet false gaps, and hold up erasures.
	Advance func(context.Context, groups.Group, []groups.Slot, uint64) error

	reports atomic.Pointer[[]Report] // the most urgent first

	// Only Run uses these.
	watched map[string]*watchedGroup
	warned  time.Time
}

// Report is the result of the last measurement of a group.
type Report struct {
	Group    *groups.Group
	Lag      Lag
	Blocked  int // slots with a failure
	Letters  groups.Letters
	Measured time.Time // if there was no measurement yet: when the group was first seen
	Known    bool      // there was a measurement
}

type watchedGroup struct {
	Report
	slots     []groups.Slot
	idle      []groups.Slot // to be advanced to idleUntil after the round
	idleUntil uint64
	advanced  time.Time
	work      time.Duration // that the last measurement took
	warning   string        // the last one in the log
	warned    time.Time
}

// Reports returns the results of the last round, the most urgent first. The caller must not change them.
func (w *Watch) Reports() []Report {
	if reports := w.reports.Load(); reports != nil {
		return *reports
	}
	return nil
}

// Run measures until ctx ends. On all nodes, it also has the measurer forget the groups that weren't measured for the
// time Keep.
func (w *Watch) Run(ctx context.Context) {
	swept := time.Now()
	for pause := minRoundPause; wait.Sleep(ctx, pause); {
		if time.Since(swept) > Keep/5 {
			w.Measurer.Sweep()
			swept = time.Now()
		}

		if w.Leads() {
			pause = min(max(roundRest*w.round(ctx), minRoundPause), maxRoundPause)
			w.advance(ctx)
		} else {
			pause = minRoundPause
			w.watched = nil
			w.reports.Store(nil)
		}
	}
}

// round measures the groups that are due, publishes the reports, and returns how long the measurements took.
func (w *Watch) round(ctx context.Context) (worked time.Duration) {
	yield := w.Admission.InBackground(ctx)
	survey, begun := w.Measurer.Survey(), time.Now()
	for _, name := range w.due() {
		if worked >= roundWork || ctx.Err() != nil {
			break
		}

		yield()
		start := time.Now()
		if start.Sub(begun) > minRoundPause { // a survey measures against the end that the stream had when it began
			survey, begun = w.Measurer.Survey(), start
		}

		g := w.watched[name]
		if err := w.measure(ctx, survey, name, g); err != nil { // usually the group was just deleted
			delete(w.watched, name)
		}
		g.work = time.Since(start)
		worked += g.work
	}

	reports := make([]Report, 0, len(w.watched))
	for _, g := range w.watched {
		reports = append(reports, g.Report)
	}
	slices.SortFunc(reports, compareUrgency)
	w.reports.Store(&reports)
	w.warn(reports)
	return worked
}

// due updates the list of groups, and returns those that should be measured. A group comes earlier the longer it has
// waited, and the less work it is. So expensive groups delay cheap ones by at most one measurement.
func (w *Watch) due() (names []string) {
	type candidate struct {
		name     string
		priority float64
	}

	var due []candidate
	before, now := w.watched, time.Now()
	w.watched = make(map[string]*watchedGroup, len(before))
	for _, name := range w.Groups().Names(func(string) bool { return true }) {
		g := before[name]
		if g == nil {
			g = &watchedGroup{Report: Report{Group: &groups.Group{Name: name}, Measured: now}}
		}
		w.watched[name] = g
		if waited := now.Sub(g.Measured); waited >= min(groupRest*g.work, maxGroupPause) {
			due = append(due, candidate{name, float64(waited+maxRoundPause) / float64(max(g.work, assumedWork))})
		}
	}

	slices.SortFunc(due, func(a, b candidate) int { return cmp.Compare(b.priority, a.priority) })
	for _, c := range due {
		names = append(names, c.name)
	}
	return names
}

func (w *Watch) measure(ctx context.Context, survey *Survey, name string, g *watchedGroup) error {
	if state := w.Groups(); !g.Known || state.Changed(*g.Group, g.slots) {
		group, slots, err := state.WithSlots(name)
		if err != nil {
			return err
		}
		g.Group, g.slots = &group, slots
		g.Blocked = 0
		for _, s := range slots {
			if s.Failure.Seq != 0 {
				g.Blocked++
			}
		}
	}
	if letters, err := w.Groups().Letters(name); err == nil {
		g.Letters = letters
	}

	measured := GroupOf(*g.Group, g.slots)
	lags, err := survey.Measure(ctx, measured, nil)
	if err == nil {
		g.idle, g.idleUntil = w.findIdle(g, measured, lags, survey.End()), survey.End()
	}
	AddReportedGaps(lags, g.slots)
	g.Lag = Total(lags)
	g.Measured = time.Now()
	g.Known = true
	return err
}

// compareUrgency puts the groups first that an operator must see: those with problems, and then those with members.
func compareUrgency(a, b Report) int {
	if ua, ub := a.urgency(), b.urgency(); ua != ub {
		return cmp.Compare(ub, ua)
	}
	if a.Lag.Age != b.Lag.Age {
		return cmp.Compare(b.Lag.Age, a.Lag.Age)
	}
	return cmp.Compare(a.Group.Name, b.Group.Name)
}

func (r Report) urgency() int {
	active := min(len(r.Group.Members), 1)
	switch {
	case r.Lag.Soon || r.Lag.Loss == CertainLoss:
		return 4 + active
	case r.Lag.Age >= maxRoundPause || r.Blocked > 0 || r.Letters.Waiting > 0:
		return 2 + active
	}
	return active
}

// warning returns what the log should say about the group, or "".
func (r Report) warning() string {
	switch {
	case r.Lag.Loss == CertainLoss:
		return "retention has deleted messages that a group hasn't handled: see chorale groups show"
	case r.Lag.Soon:
		return "retention will soon delete messages that a group hasn't handled: start its members, or raise the limit"
	}
	return ""
}

// warn logs the most urgent new problem, and counts the other new ones.
func (w *Watch) warn(reports []Report) {
	now := time.Now()
	if now.Sub(w.warned) < warnEvery {
		return
	}

	var news []Report
	for _, r := range reports {
		text := r.warning()
		if text == "" {
			break
		}
		if g := w.watched[r.Group.Name]; text != g.warning || now.Sub(g.warned) >= warnAgain {
			g.warning, g.warned = text, now
			news = append(news, r)
		}
	}
	if len(news) == 0 {
		return
	}

	r := news[0]
	fields := []any{"group", r.Group.Name, "members", len(r.Group.Members), "lag", r.Lag.Age.Round(time.Second)}
	if r.Lag.Soon {
		fields = append(fields, "policy", r.Lag.Policy)
	}
	w.Log.Warn(r.warning(), append(fields, "other_groups", len(news)-1)...)
	w.warned = now
}
