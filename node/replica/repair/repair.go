package repair

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"chorale/internal/human"
	"chorale/internal/wait"
	"chorale/segments"

	"golang.org/x/time/rate"
)

// This file schedules the downloads of files that the manifest lists, but this node lacks. One goroutine compares the
// two, starts a worker for each of the most urgent files, and retries failures with a backoff. It also fetches offered
// files: those that the leader wants to add to the manifest, and of which this node has only a twin (the same messages
// with another compression).

const (
	// maxFetches is how many files are fetched at the same time.
	// Files that readers wait for may use maxUrgent further fetches, because a running fetch can take minutes.
	maxFetches, maxUrgent = 4, 4
	// maxDownloads is how many unfinished downloads are kept.
	maxDownloads = 16
	// The pause before a file is retried grows from minPause to maxPause. If the download was complete but damaged, the
	// pause grows from minBadPause to maxBadPause instead.
	minPause, maxPause       = 100 * time.Millisecond, 5 * time.Second
	minBadPause, maxBadPause = time.Second, time.Hour
	// searchEvery is how often Repair searches the local disk for a file that no other node has. An operator may have put
	// the file back.
	searchEvery = 30 * time.Second
	// reportEvery is how often Repair logs its progress. It also logs at most one failure per interval.
	reportEvery = 10 * time.Second
	// Before it begins, Repair polls Options.Current every currentCheck, for at most currentTimeout.
	currentCheck, currentTimeout = 50 * time.Millisecond, 15 * time.Second
)

// repair is the state of Repairer.Repair.
type repair struct {
	rp      *Repairer
	running int    // fetches in progress
	pass    uint64 // counts the calls of update
	results chan result
	warn    rate.Sometimes
	explain rate.Sometimes // why this node fetches files that it has built too

	// The report method uses these fields. The times are zero while no file is missing.
	started, reported time.Time
	atStart           Counts
}

type result struct {
	meta segments.FileMeta
	err  error
}

// Repair fetches missing files until ctx ends. It doesn't fetch what this node is building itself.
func (rp *Repairer) Repair(ctx context.Context) error {
	// While the log is replayed, the manifest may name files that no node has any more.
	for until := time.Now().Add(currentTimeout); !rp.o.Current() && time.Now().Before(until); {
		if !wait.Sleep(ctx, currentCheck) {
			return nil
		}
	}

	r := &repair{rp: rp, results: make(chan result, maxFetches+maxUrgent), warn: rate.Sometimes{Interval: reportEvery}}
	r.explain.Interval = time.Hour
	var workers sync.WaitGroup
	defer workers.Wait()

	for ctx.Err() == nil {
		rp.o.UpdateLocalFrom()
		changed, builds := rp.o.History.Changed(), rp.o.Builds.Changed()
		offered := rp.wantedCopies() // first, so that a file which an edit names meanwhile is in one of the lists
		missing := append(slices.DeleteFunc(rp.o.History.Missing(), rp.o.Builds.IsBuilding), offered...)
		r.update(missing, offered...)
		r.report()

		for m, ok := r.next(missing); ok; m, ok = r.next(missing) {
			a := rp.missing[m.Hash]
			search := time.Since(a.searched) >= searchEvery
			if search {
				a.searched = time.Now()
			}
			fetch, cancel := context.WithCancelCause(ctx)
			a.cancel = cancel
			r.running++
			workers.Go(func() {
				defer cancel(nil)
				if slices.Contains(offered, m) {
					r.results <- result{m, rp.copyOffered(fetch, m)}
				} else {
					r.results <- result{m, rp.restore(fetch, m, a.badCopies, search)}
				}
			})
		}

		t := time.NewTimer(r.wait())
		select {
		case <-ctx.Done():
		case <-changed:
		case <-builds:
		case <-rp.requests:
		case done := <-r.results:
			r.finish(ctx, done)
		case <-t.C:
		}
		t.Stop()
	}
	return nil
}

// update replaces the list of missing files. It cancels fetches of files that are no longer missing, and
// deletes downloads that aren't needed. The offered files are among the missing ones.
func (r *repair) update(missing []segments.FileMeta, offered ...segments.FileMeta) {
	r.pass++
	begun := r.rp.fetcher.downloads.Names()
	names := map[string]bool{} // the downloads of files that are still missing

	r.rp.mu.Lock()
	for _, m := range missing {
		a := r.rp.missing[m.Hash]
		if a == nil {
			a = &missingFile{name: m.Name(), since: time.Now()}
			r.rp.missing[m.Hash] = a
		}
		a.twin = r.rp.o.History.ReadsTwin(m)
		a.listed = r.pass
		a.begun = begun[a.name]
		if a.begun {
			names[a.name] = true
		}
	}

	for _, m := range offered {
		a := r.rp.missing[m.Hash]
		a.twin = true
		if m.Tier == 0 { // a segment is urgent, because publishers may be waiting for it
			a.requested = a.since
		}
	}

	// A running fetch keeps its entry, because finish needs it.
	maps.DeleteFunc(r.rp.missing, func(_ segments.Hash, m *missingFile) bool {
		if m.listed != r.pass && m.cancel != nil {
			m.cancel(errReplaced)
		}
		return m.listed != r.pass && m.cancel == nil
	})
	r.rp.mu.Unlock()

	current := r.rp.o.Current()
	needed := func(name string) bool { return names[name] || !begun[name] || !current } // it may have begun just now
	for _, name := range r.rp.fetcher.downloads.Unwanted(needed, maxDownloads) {
		if err := r.rp.fetcher.discard(name); err != nil {
			r.rp.o.Log.Warn("an unfinished download could not be deleted", "file", name, "error", err)
		}
	}
}

// next returns the file to fetch next, or false if there is none now.
func (r *repair) next(missing []segments.FileMeta) (best segments.FileMeta, ok bool) {
	r.rp.mu.Lock()
	defer r.rp.mu.Unlock()

	var first *missingFile
	now := time.Now()
	for _, m := range missing {
		a := r.rp.missing[m.Hash]
		if r.hasCapacity(a) && !now.Before(a.retry) && (first == nil || a.before(first, m.First > best.First)) {
			best, first = m, a
		}
	}
	return best, first != nil
}

// hasCapacity reports whether a fetch of the file could begin, apart from the pause after a failure. The caller holds
// Repairer.mu.
func (r *repair) hasCapacity(a *missingFile) bool {
	urgent := !a.requested.IsZero()
	return a.cancel == nil && (r.running < maxFetches || (urgent && r.running < maxFetches+maxUrgent))
}

// before reports whether file m has priority over file b. Files that readers are waiting for come first, and unfinished
// downloads come second. Otherwise the newer file wins, because a node that was briefly down lacks only the newest
// files. The caller holds Repairer.mu.
func (m *missingFile) before(b *missingFile, newer bool) bool {
	switch {
	case m.requested.IsZero() != b.requested.IsZero():
		return b.requested.IsZero()
	case !m.requested.Equal(b.requested):
		return m.requested.Before(b.requested)
	case m.begun != b.begun:
		return m.begun
	}
	return newer
}

// restore fetches a file from another node. If that fails and search is true, it looks for the file on the local disk.
func (rp *Repairer) restore(ctx context.Context, m segments.FileMeta, badCopies int, search bool) error {
	err := rp.fetcher.fetch(ctx, m, badCopies)
	if err == nil {
		rp.o.Log.Debug("fetched a missing file", "file", m.Name(), "bytes", m.Bytes)
		return nil
	}
	if search && ctx.Err() == nil && rp.o.History.Reclaim(m) == nil {
		rp.o.Log.Info("found a missing file on this node's disk", "file", m.Name())
		return nil
	}
	if _, stored := rp.o.History.Manifest().Bucket.Objects[m.Hash]; stored && !rp.o.HasObjectStore {
		err = fmt.Errorf("%w; the file is in the object store, so start this node with --object-store", err)
	}
	return fmt.Errorf("no other node sent the file with messages %d to %d: %w", m.First, m.Last, err)
}

// finish records the result of an attempt, and schedules a retry if the attempt failed.
func (r *repair) finish(ctx context.Context, done result) {
	r.running--
	a := r.rp.missing[done.meta.Hash]
	a.cancel = nil
	if done.err == nil || ctx.Err() != nil || errors.Is(done.err, errReplaced) {
		return
	}

	a.failures++
	pause := backoff(a.failures, minPause, maxPause)
	if errors.Is(done.err, segments.ErrBadCopy) {
		a.badCopies++
		pause = backoff(a.badCopies, minBadPause, maxBadPause)
		done.err = fmt.Errorf("%w (%d copies were damaged, the next one is fetched in %v)", done.err, a.badCopies, pause)
	}
	a.retry = time.Now().Add(pause)
	r.warn.Do(func() { r.rp.o.Log.Warn("a missing file could not be restored", "error", done.err, "retry in", pause) })

	r.rp.mu.Lock()
	defer r.rp.mu.Unlock()
	a.err, a.failed = done.err, time.Now()
}

// wait returns the time until the next attempt or report is due.
func (r *repair) wait() time.Duration {
	r.rp.mu.Lock()
	defer r.rp.mu.Unlock()
	wait := time.Hour
	for _, a := range r.rp.missing {
		if wait = min(wait, reportEvery); r.hasCapacity(a) {
			wait = min(wait, max(time.Until(a.retry), 0))
		}
	}
	return wait
}

// report logs the progress when a repair begins, once per reportEvery while it runs, and when it ends. It also takes
// the samples that FetchStatus uses.
func (r *repair) report() {
	rp := r.rp
	now := time.Now()
	counts := rp.fetcher.Counts()

	first := r.started.IsZero() // no repair was running
	last := true                // no file is missing, except for those that have a twin
	for _, a := range rp.missing {
		if !a.twin {
			last = false
			break
		}
		r.explain.Do(func() {
			rp.o.Log.Info("copying the leader's files, because its build compresses the same messages to other bytes")
		})
	}

	idle := first && last
	tooSoon := !last && now.Sub(r.reported) < reportEvery
	if idle || tooSoon {
		return
	}

	status := rp.FetchStatus()
	rp.mu.Lock()
	if last {
		rp.samples = nil
	} else {
		rp.samples = rp.samples.with(now, status)
	}
	rp.mu.Unlock()

	switch {
	case last:
		rp.o.Log.Info("no file is missing any more", "fetched", counts.Files-r.atStart.Files,
			"received", human.Size(counts.Received-r.atStart.Received), "took", now.Sub(r.started).Round(time.Millisecond))
		r.started, r.reported = time.Time{}, time.Time{}
		return
	case first:
		r.started, r.atStart = now, counts
		rp.o.Log.Info("fetching missing files", "progress", rp.FetchStatus().String())
	default:
		rp.o.Log.Info("still fetching missing files", "progress", rp.FetchStatus().String())
	}
	r.reported = now
}
