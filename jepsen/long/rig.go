package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"chorale/client"
	"chorale/internal/wait"
	"chorale/jepsen/procs"

	"filippo.io/age"
)

const (
	// patience limits each wait for the cluster. It is long, so that a busy machine causes no finding.
	patience   = 3 * time.Minute
	retryEvery = 200 * time.Millisecond
)

// rig has the servers and the clients of one run, and what they have seen.
type rig struct {
	options
	plan
	dir  string // for the report and the logs
	data string // for the nodes, the bucket and the backup

	*journal
	ledger  *ledger
	sampler *sampler

	cluster, target           *procs.Cluster // target gets the mirror's copies
	version                   string
	tls                       *tls.Config
	web                       *http.Client
	tokens                    map[string]string // secrets, by name
	backupKey                 *age.X25519Identity
	operator                  *client.Client
	alertsURL                 string // of Prometheus
	store, prometheus, mirror *child
	link                      net.Listener // from the mirror to its target
	marks                     marks
	customers                 customers
	release                   atomic.Int64 // of the groups and the service
	faulty                    atomic.Bool  // faults are being injected
	maintained                atomic.Bool  // all planned events are over

	// alive ends when the run can't go on. Its cause says why.
	alive context.Context
	abort context.CancelCauseFunc
	ended string // why the run ended early
}

func newRig(o options, dir string) *rig {
	r := &rig{
		options: o, plan: newPlan(o), dir: dir, data: filepath.Join(dir, "data"),
		journal: newJournal(), ledger: newLedger(), sampler: newSampler(), tokens: map[string]string{},
	}
	r.alive, r.abort = context.WithCancelCause(context.Background())
	return r
}

// run returns an error only if it couldn't start the servers.
func (r *rig) run(interrupted context.Context) (*report, error) {
	if err := r.setUp(interrupted); err != nil {
		r.tearDown()
		return nil, err
	}
	r.live(interrupted)
	r.tearDown()
	return r.report(true), nil
}

// live runs the load and the operator's schedule, and then the final checks.
func (r *rig) live(interrupted context.Context) {
	working, stop := context.WithCancel(r.alive)
	defer stop()
	defer context.AfterFunc(interrupted, stop)()
	reading, stopReading := context.WithCancel(r.alive)
	defer stopReading()

	var workers, readers sync.WaitGroup
	for name, read := range r.readers() {
		readers.Go(func() { r.must(reading, name, read) })
	}
	for name, work := range r.workers() {
		workers.Go(func() { r.must(working, name, work) })
	}
	// The load of a short run goes on until everything has happened.
	wait.Sleep(working, r.Duration-r.now())
	wait.Until(working, retryEvery, r.maintained.Load)
	r.await(working, func() bool { return len(r.report(false).missing()) == 0 })
	stop()
	workers.Wait()
	r.say("the load has ended; waiting for the readers")
	r.await(r.alive, func() bool { return r.ledger.reached(r.ledger.acknowledged()) == nil })
	r.check(interrupted, "search for erased customers", r.eraseEverybody) // erasures wait for the readers
	stopReading()
	readers.Wait()
	r.inspect(interrupted)

	if r.alive.Err() != nil {
		r.ended = context.Cause(r.alive).Error()
	} else if interrupted.Err() != nil {
		r.ended = "interrupted"
	}
}

// await waits for a condition, but not forever. The report shows if it never held.
func (r *rig) await(ctx context.Context, condition func() bool) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	wait.Until(ctx, retryEvery, condition)
}

// must runs a part of the load that should last until ctx ends. If it fails earlier, that ends the run.
func (r *rig) must(ctx context.Context, name string, work func(context.Context) error) {
	if err := work(ctx); err != nil && !errors.Is(err, ctx.Err()) {
		r.abort(fmt.Errorf("%s: %w", name, err))
	}
}

// workers returns everything that runs for the planned duration.
func (r *rig) workers() map[string]func(context.Context) error {
	return map[string]func(context.Context) error{
		"the Go publisher":      r.publishGo,
		"the bulk publisher":    r.publishBulk,
		"the Python publisher":  r.publishPython,
		"the HTTP publisher":    r.publishHTTP,
		"the MQTT publisher":    r.publishMQTT,
		"the operator":          r.maintain,
		"the sampler":           r.measure,
		"the machine's sampler": r.sampler.watchMachine,
		"visitors":              r.chore("visit", time.Second, r.visit),
		"MQTT visitors":         r.chore("MQTT visit", time.Second, r.visitMQTT),
		"HTTP visitors":         r.chore("HTTP visit", 2*time.Second, r.visitHTTP),
		"strangers":             r.chore("refusal", 10*time.Second, r.intrude),
		"recoveries":            r.chore("recovery", 5*time.Second, r.recover),
		"erasures":              r.chore("batch of erasures", r.Day, r.finishErasures),
		"customers":             r.chore("customer", r.CustomerEvery, r.serveCustomer),
		"sweeps":                r.chore("sweep of the API", 5*time.Second, r.sweep),
		"the idle producer":     r.watchProducers,
		"the reader of gaps":    r.readGaps,
		"backups":               r.chore("backup", r.Day/2, r.backUp),
	}
}

// readers returns everything that runs until all messages have arrived.
func (r *rig) readers() map[string]func(context.Context) error {
	follow := func(reader, filter string, sources []string) func(context.Context) error {
		t := r.ledger.reader(reader, sources)
		return func(ctx context.Context) error { return r.readGo(ctx, filter, t) }
	}
	with := func(reader string, read func(context.Context, *tally) error) func(context.Context) error {
		t := r.ledger.reader(reader, liveSources)
		return func(ctx context.Context) error { return read(ctx, t) }
	}
	return map[string]func(context.Context) error{
		"the Go reader":          follow("Go", liveTopics+"**", liveSources),
		"the bulk reader":        follow("Go, bulk", bulkTopics+"**", bulkNames()),
		"the Go group's output":  follow("Go group", "long/out/go/**", liveSources),
		"the Python group's out": follow("Python group", "long/out/python/**", liveSources),
		"the service's output":   follow("service", "long/out/service/**", liveSources),
		"the mirror's copies":    with("mirror", r.compareMirror),
		"the Python reader":      with("Python", r.readPython),
		"the HTTP reader":        with("HTTP", r.readHTTP),
		"the MQTT reader":        with("MQTT", r.readMQTT),
		"the Go group":           r.deployed(r.consumeGo),
		"the Python group":       r.deployed(r.consumePython),
		"the service":            r.deployed(r.runService),
	}
}

// chore returns a worker that repeats a job. The job gets a new number each time. Its errors go into the journal.
func (r *rig) chore(
	name string, every time.Duration, job func(context.Context, int) error,
) func(context.Context) error {
	r.did(name, 0)
	return func(ctx context.Context) error {
		tick := time.Tick(every)
		for i := 1; wait.For(ctx, tick); i++ {
			// The end of the load doesn't interrupt a job, because the nodes could warn about that.
			limited, cancel := context.WithTimeout(r.alive, patience+every)
			began := r.now()
			err := job(limited, i)
			cancel()
			if err == nil {
				r.did(name, 1)
			} else if r.alive.Err() == nil {
				r.note(kindClient, name, err.Error(), began)
			}
		}
		return nil
	}
}
