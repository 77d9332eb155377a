package expiry

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/access"
	"chorale/internal/retention"
	"chorale/internal/wait"
	"chorale/raftfsm"

	"golang.org/x/sync/semaphore"
)

// readingWorkers is how many workers can read at the same time. A worker does one read at a time, so one tenant
// can't occupy them all.
const readingWorkers = 2

// workerKey says whose work a worker does. Operators act for many tenants, so each of their rules and
// quotas has its own worker.
type workerKey struct {
	tenant access.ID
	filter string // only if tenant is 0
}

// work is what a worker has to check.
type work struct {
	key    workerKey
	rules  []retention.Rule
	quotas []raftfsm.Usage
	end    uint64 // the stream's last seq when the quotas were copied
	// points are the trim points from before the quotas were copied. A later one must cause another count.
	points *retention.TrimPoints
}

// worker does the work of one tenant that needs to read files. Only the goroutine that has set busy may use it.
type worker struct {
	Expirer
	busy     atomic.Bool
	reading  *semaphore.Weighted // shared by all workers
	enforced *enforced           // shared by all workers
	worked   time.Duration       // in all calls of read
	counters map[retention.Rule]*counter
	tallies  map[retention.Rule]*tally
	recounts map[uint64]recount // by raftfsm.Usage.ID
}

func newWorker(o Options, reading *semaphore.Weighted, enforced *enforced) *worker {
	return &worker{
		Expirer: Expirer{Options: o}, reading: reading, enforced: enforced, counters: map[retention.Rule]*counter{},
	}
}

// RunTenants applies the limits on size and on the messages per topic, and counts the stored bytes of quotas, until
// ctx ends. That needs to read files, which can take long. So each tenant has its own worker, and a busy worker only
// misses its own next check.
func (e *Expirer) RunTenants(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	workers := map[workerKey]*worker{}
	reading, enforced := semaphore.NewWeighted(readingWorkers), newEnforced()
	for tick, checks := time.Tick(checkEvery), int64(1); wait.For(ctx, tick); checks++ {
		// With many topics, KeepLast runs less often, and gets the budget of the checks that it has skipped.
		var budget int64 // for KeepLast; 0 skips it in this check
		if checks > int64(e.Topics.Len()/topicsPerCheck) {
			budget = checks * countBudget
			checks = 0
		}

		enforced.keepOnly(e.State.Subtrees().Rules)

		// A worker keeps its counts from check to check. One without work is dropped.
		idle := workers
		workers = map[workerKey]*worker{}
		for _, w := range e.divideWork() {
			wk := idle[w.key]
			if wk == nil {
				wk = newWorker(e.Options, reading, enforced)
			}
			workers[w.key] = wk
			if wk.busy.CompareAndSwap(false, true) {
				running.Go(func() {
					defer wk.busy.Store(false)
					wk.check(ctx, w, budget)
				})
			}
		}

		for key, wk := range idle {
			if wk.busy.Load() { // otherwise a tenant could get a second worker by removing its rules for a moment
				workers[key] = wk
			}
		}
	}
}

// divideWork returns the work of each worker.
func (e *Expirer) divideWork() (all []*work) {
	byKey := map[workerKey]*work{}
	of := func(tenant access.ID, filter string) *work {
		key := workerKey{tenant: tenant}
		if tenant == 0 {
			key.filter = filter
		}
		if byKey[key] == nil {
			byKey[key] = &work{key: key}
			all = append(all, byKey[key])
		}
		return byKey[key]
	}

	for _, r := range e.State.Subtrees().Rules {
		if r.Bytes > 0 || r.KeepLast > 0 {
			w := of(r.Tenant, r.Filter)
			w.rules = append(w.rules, r.Rule)
		}
	}

	points := e.State.AllTrimPoints()
	quotas, end := e.State.Usage()
	for _, u := range quotas {
		w := of(u.Tenant, u.Scope.String())
		w.quotas = append(w.quotas, u)
		w.end, w.points = end, points
	}
	return all
}

func (wk *worker) check(ctx context.Context, w *work, budget int64) {
	if budget > 0 {
		wk.keepLast(ctx, w.rules, budget)
	}
	wk.trimByBytes(ctx, w.rules)
	wk.recountAll(ctx, w)
}

// read runs a function that reads files, and reports whether it succeeded. Workers take turns in the
// order of their arrival.
func (wk *worker) read(ctx context.Context, filter string, f func() error) (ok bool) {
	if wk.reading.Acquire(ctx, 1) != nil {
		return false
	}
	defer wk.reading.Release(1)

	start := time.Now()
	err := f()
	wk.worked += time.Since(start)
	if err != nil { // a file is missing and will be fetched
		wk.Log.Debug("can't tell yet what has expired", "filter", filter, "error", err)
	}
	return err == nil
}
