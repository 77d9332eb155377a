//go:build linux

// Package chaos runs a scenario: it starts a cluster and traffic, injects the faults, waits for the cluster to recover,
// and passes the evidence to package judge.
package chaos

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"chorale/client/admin"
	"chorale/jepsen/chaos/faults"
	"chorale/jepsen/chaos/report"
	"chorale/jepsen/chaos/scenario"
	"chorale/jepsen/chaos/soak"
	"chorale/jepsen/chaos/testbed"
	"chorale/jepsen/chaos/traffic"
	"chorale/jepsen/check/judge"
	"chorale/jepsen/history"
)

const (
	// recoverers is how many clients recover at the same time.
	recoverers = 2
	// startTimeout is the least time that a new cluster gets to become ready.
	startTimeout = 2 * time.Minute
	// If a node exits crashLoop times for the same reason, the run ends early. Each remaining wait then
	// takes at most brokenWait.
	crashLoop  = 3
	brokenWait = 10 * time.Second
)

// Options say where and how to run scenarios.
type Options struct {
	testbed.Config
	// Settle limits each wait for the cluster, such as the wait for it to recover from a fault.
	Settle time.Duration
	// Progress is called for each event of the run. It must be safe for concurrent use.
	Progress func(at time.Duration, text string)
}

// run is the state of one run.
type run struct {
	Options
	scenario scenario.Scenario
	rec      *traffic.Record
	cluster  *testbed.Cluster
	traffic  *traffic.Traffic

	abort  context.CancelFunc // ends the faults and the backups
	broken context.Context    // ends when a node is in a crash loop, or a fault can't be undone
	giveUp context.CancelFunc // ends r.broken

	application *testbed.RunningApplication // nil without one

	mu      sync.Mutex // guards these while faults run, because they overlap
	out     *report.Run
	crashes map[string]int // by text
	trouble error          // a failure of the tool or the machine, not of the cluster
}

// Run runs a scenario that Plan has returned, with data directories and logs in dir. If ctx ends, Run undoes the faults
// and still judges the run. An error means that the run couldn't be carried out, and says nothing about the invariants.
// If the trouble came after the start, such as a hook that failed, Run also returns the judged run. That run can't
// pass, but it can show a broken invariant.
//
// The program must have called netns.Enter, unless the cluster is attached: an existing one that Run doesn't start.
func Run(ctx context.Context, s scenario.Scenario, dir string, o Options) (_ *report.Run, err error) {
	// If the cluster has other clients (Shared), the tool stays in a new subtree, and judges only the messages there.
	root := traffic.OwnRoot
	if o.Shared() {
		root = "chaos-" + strings.ToLower(rand.Text()[:8])
	}
	r := &run{Options: o, scenario: s, rec: traffic.NewRecord(root, traffic.Dialer{}), crashes: map[string]int{}}
	r.out = &report.Run{
		Scenario: s.String(), Seed: s.Seed, Started: time.Now().UTC(), Topics: root + "/**", Planned: len(s.Events),
	}

	ctx, r.abort = context.WithCancel(ctx)
	defer r.abort()
	r.broken, r.giveUp = context.WithCancel(context.Background())
	starting, cancel := context.WithTimeout(ctx, max(o.Settle, startTimeout))
	defer cancel()

	flags := s.Flags
	if s.Soak > 0 {
		flags = append([]string{"--pprof"}, flags...)
	}
	r.cluster, err = testbed.Open(starting, o.Config, testbed.Options{
		Dir: dir, Nodes: s.Nodes, Flags: flags, FUSE: needs(s, testbed.Disks), Now: r.rec.Now,
		Names: needs(s, testbed.Names), Objects: needs(s, testbed.Objects), Refused: r.endEarly,
		Crashed: r.crashed, Root: root,
	})
	defer func() { err = errors.Join(err, r.cluster.Close()) }()
	if err != nil {
		if o.Attach != nil {
			return nil, fmt.Errorf("attach to the cluster: %w", err)
		}
		return nil, fmt.Errorf("start the cluster: %w", err)
	}
	r.rec.SetDialer(r.cluster.Dialer)
	r.describe(starting)

	python, err := r.installPython(dir)
	if err != nil {
		return nil, fmt.Errorf("install the Python client: %w", err)
	}
	options := traffic.Options{
		Seed: s.Seed, Rate: float64(s.Rate), Payload: s.Payload, Recoverers: recoverers, Retention: o.Attach == nil,
		Length: s.Duration + s.Soak, JSON: needs(s, testbed.Versions),
	}
	if o.Attach == nil { // otherwise, only the application gets the Python client
		options.Python = python
	}
	r.traffic, err = r.rec.Start(options, r.cluster.Procs()...)
	if err != nil {
		return nil, err
	}

	if err := r.startPrograms(ctx, python); err != nil {
		return nil, errors.Join(err, r.traffic.Stop(starting))
	}
	r.progress("%s are ready; publishing to %s", strings.Join(namesOf(r.cluster.Nodes), ", "), r.out.Topics)

	var backups sync.WaitGroup
	if o.Attach == nil {
		backups.Go(func() { r.cluster.KeepBackup(ctx) })
	}
	r.schedule(ctx)
	if s.Soak > 0 {
		r.soak(ctx, dir)
	}

	// Collect the evidence even after Ctrl-C: a run that was stopped can still show a failure.
	r.out.Stopped = ctx.Err() != nil
	r.abort()
	backups.Wait()
	r.finish(context.WithoutCancel(ctx))
	if r.trouble != nil {
		r.out.Trouble = r.trouble.Error()
	}

	r.out.Judge()
	return r.out, r.trouble
}

// needs reports whether a fault of the scenario has the given need.
func needs(s scenario.Scenario, need testbed.Need) bool {
	return slices.ContainsFunc(s.Events, func(e scenario.Event) bool {
		f, err := faults.Named(e.Fault)
		return err == nil && f.Needs == need
	})
}

func (r *run) progress(format string, args ...any) {
	r.Progress(r.rec.Now(), fmt.Sprintf(format, args...))
}

// describe records the environment of the run, for the report.
func (r *run) describe(ctx context.Context) {
	status, _ := admin.New(r.cluster.Client).Status(ctx, "")
	kernel, _ := os.ReadFile("/proc/sys/kernel/osrelease")
	where := []string{"chorale " + status.GetVersion()}
	switch {
	case r.Attach != nil:
		where = append(where, "an existing cluster at "+strings.Join(r.Attach.Addresses, ", "))
	case needs(r.scenario, testbed.Disks):
		where = append(where, "Linux "+strings.TrimSpace(string(kernel)), "data in memory, through FUSE")
	default:
		where = append(where, "Linux "+strings.TrimSpace(string(kernel)), "data on the machine's file system")
	}
	if r.cluster.Dialer.TLS != nil {
		where = append(where, "TLS")
	}
	r.out.Environment = where
}

// installPython returns the Python client, or nil if this machine can't run it. The report says whether it takes part
// in the traffic.
func (r *run) installPython(dir string) (*traffic.Python, error) {
	without := func(why any) {
		r.progress("only the Go client takes part: %v", why)
		r.out.Environment = append(r.out.Environment, "only the Go client")
	}

	python, err := traffic.InstallPython(filepath.Join(dir, "python"))
	if errors.Is(err, traffic.ErrNoPython) {
		without(err)
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	if r.Attach != nil {
		without("the Python client needs the HTTP addresses of the nodes, which an attached cluster doesn't provide")
		return python, nil
	}
	r.out.Environment = append(r.out.Environment, "clients in Go and Python "+python.Version)
	return python, nil
}

// crashed tells the user that a node has exited, and ends the run early if that keeps happening.
func (r *run) crashed(text string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch r.crashes[text]++; r.crashes[text] {
	case 1:
		r.progress("%s", text)
	case crashLoop:
		r.endEarly()
	}
}

func (r *run) endEarly() {
	if r.broken.Err() == nil {
		r.progress("a node can't run, so the run ends early")
	}
	r.abort()
	r.giveUp()
}

// limit returns a context for a wait. It ends after r.Settle plus extra, or sooner if a node is in a crash loop.
func (r *run) limit(ctx context.Context, extra time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), r.Settle+extra)
	context.AfterFunc(r.broken, func() { time.AfterFunc(brokenWait, cancel) })
	return ctx, cancel
}

// await calls f, which waits for the cluster to do something, with the time limit from r.limit. If f times out, await
// records a stall, which counts against the cluster unless the machine is overloaded. Any other error is trouble of the
// tool, so the run can't pass. Both end the faults. It returns whether f succeeded.
func (r *run) await(ctx context.Context, extra time.Duration, what string, f func(context.Context) error) bool {
	ctx, cancel := r.limit(ctx, extra)
	defer cancel()
	err := f(ctx)

	r.mu.Lock()
	defer r.mu.Unlock()
	r.out.Evidence.Waits++
	switch {
	case err == nil:
		return true
	case r.trouble != nil && ctx.Err() != nil:
		// If the hook "resume" has failed, the node is still frozen. Don't blame the cluster, and don't wait long again.
		note := history.Note{At: r.rec.Now(), Text: what + ": not done, perhaps because a fault wasn't undone"}
		r.out.Evidence.Stalls = append(r.out.Evidence.Stalls, judge.Stall{Note: note, Excused: true})
		r.giveUp()
	case r.broken.Err() != nil && ctx.Err() != nil:
		note := history.Note{At: r.rec.Now(), Text: what + ": not done, because a node can't run"}
		r.out.Evidence.Stalls = append(r.out.Evidence.Stalls, judge.Stall{Note: note})
	case errors.Is(err, context.DeadlineExceeded):
		remark := overload()
		text := fmt.Sprintf("%s: not done within %v%s: %s",
			what, r.Settle, remark, strings.ReplaceAll(err.Error(), "\n", "; "))
		note := history.Note{At: r.rec.Now(), Text: text}
		r.out.Evidence.Stalls = append(r.out.Evidence.Stalls, judge.Stall{Note: note, Excused: remark != ""})
		r.progress("%s", text)
	default:
		r.trouble = errors.Join(r.trouble, fmt.Errorf("%s: %w", what, err))
	}
	r.abort()
	return false
}

// overload returns a remark if the load on the machine is high enough to explain a timeout.
func overload() string {
	var load float64
	b, _ := os.ReadFile("/proc/loadavg")
	if _, err := fmt.Sscan(string(b), &load); err != nil || load < float64(4*runtime.NumCPU()) {
		return ""
	}
	return fmt.Sprintf(" (the machine is overloaded: its load is %.0f on %d CPUs)", load, runtime.NumCPU())
}

// awaitRecovery waits until the nodes are ready, store a message, and deliver it.
// A probe is one message from a new client. The traffic's followers are live subscribers, not nodes.
func (r *run) awaitRecovery(ctx context.Context) error {
	if err := r.cluster.AwaitReady(ctx); err != nil {
		return err
	}
	if err := r.traffic.Probe(ctx); err != nil {
		return err
	}
	return r.traffic.AwaitFollowers(ctx)
}

// soak lets the traffic go on after the faults, and collects the evidence about leaks and alerts.
func (r *run) soak(ctx context.Context, dir string) {
	if ctx.Err() == nil && r.await(ctx, 0, "recover before the soak", r.awaitRecovery) {
		r.progress("soaking for %v without faults", r.scenario.Soak)
	}

	o := soak.Options{Duration: r.scenario.Soak, Rules: r.Alerts, Dir: dir, Now: r.rec.Now, Logf: r.progress}
	for _, n := range r.cluster.Nodes {
		o.Nodes = append(o.Nodes, soak.Node{Name: n.Name, HTTP: n.HTTP(), Dir: n.Dir(), PID: n.PID, Dialer: r.cluster.Dialer})
	}

	// If the run has ended early, this returns an empty soak at once, whose invariants are unknown.
	evidence, err := soak.Run(ctx, o)

	r.mu.Lock()
	defer r.mu.Unlock()
	r.out.Evidence.Soak = evidence
	r.trouble = errors.Join(r.trouble, err)
}

// finish waits for the cluster to recover, stops the traffic, and collects the evidence.
func (r *run) finish(ctx context.Context) {
	r.progress("all faults have ended; waiting for the cluster")
	r.await(ctx, 0, "recover from the faults", r.awaitRecovery)
	r.await(ctx, 0, "answer all publishes", r.traffic.Stop)

	if r.application != nil {
		r.checkApplication(ctx)
	}
	if !r.Shared() {
		r.await(ctx, 0, "let the consumers catch up", r.cluster.AwaitConsumers)
		r.await(ctx, 0, "stop the consumers", func(ctx context.Context) error {
			// A node that has applied the probe has also applied their last commits.
			return errors.Join(r.cluster.StopConsumers(ctx), r.traffic.Probe(ctx))
		})
	}

	r.progress("reading everything from each node")
	ctx, cancel := r.limit(ctx, 0)
	defer cancel()
	e := &r.out.Evidence
	e.Nodes = r.cluster.Inspect(ctx, r.rec)
	if r.Attach == nil {
		e.Restored, e.Backups = r.cluster.RestoreBackup(ctx, e.Nodes)
	}

	e.Samples, e.Exits = r.cluster.Observations()
	e.History = r.rec.History()
	e.Errors = r.rec.Errors()
	e.Attached = r.Attach != nil
	r.out.Length = r.rec.Now()
	for _, n := range r.cluster.Nodes {
		r.out.AddLog(n.Name, n.Log())
	}
}

// RemoveData deletes the data directories that Run has left in dir. The logs remain.
func RemoveData(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if e.IsDir() {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
		}
	}
	return err
}
