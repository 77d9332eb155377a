package repair

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"chorale/internal/wait"
	"chorale/segments"

	"golang.org/x/time/rate"
)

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

// repair is the state of Keeper.Repair.
type repair struct {
	k       *Keeper
	running int
	pass    uint64 // counts the calls of update
	results chan result
	warn    rate.Sometimes
	explain rate.Sometimes // why this node fetches files that it has built too

	// The report method uses these fields. The times are zero while no file is missing.
	started, reported time.Time
	atStart, atReport Counts
}

type result struct {
	meta segments.FileMeta
	err  error
}

// Repair fetches missing files until ctx ends. It doesn't fetch what this node is building itself.
func (k *Keeper) Repair(ctx context.Context) error {
	for until := time.Now().Add(currentTimeout); !k.o.Current() && time.Now().Before(until); {
		if !wait.Sleep(ctx, currentCheck) {
			return nil
		}
	}
	r := &repair{k: k, results: make(chan result, maxFetches+maxUrgent), warn: rate.Sometimes{Interval: reportEvery}}
	r.explain.Interval = time.Hour
	var workers sync.WaitGroup
	defer workers.Wait()
	for ctx.Err() == nil {
		k.followPolicy()
		changed, builds := k.o.History.Changed(), k.o.Builds.Changed()
		offered := k.wantedCopies() // first, so that a file which an edit names meanwhile is in one of the lists
		missing := append(slices.DeleteFunc(k.o.History.Missing(), k.o.Builds.IsBuilding), offered...)
		r.update(missing, offered...)
		r.report()
		for m, ok := r.next(missing); ok; m, ok = r.next(missing) {
			a := k.missing[m.Hash]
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
					r.results <- result{m, k.copyOffered(fetch, m)}
				} else {
					r.results <- result{m, k.restore(fetch, m, a.badCopies, search)}
				}
			})
		}
		t := time.NewTimer(r.wait())
		select {
		case <-ctx.Done():
		case <-changed:
		case <-builds:
		case <-k.requests:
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
	begun, names := r.k.fetcher.downloads.Names(), map[string]bool{}
	r.k.mu.Lock()
	for _, m := range missing {
		a := r.k.missing[m.Hash]
		if a == nil {
			a = &missingFile{name: m.Name(), since: time.Now()}
			r.k.missing[m.Hash] = a
		}
		a.twin = r.k.o.History.ReadsTwin(m)
		a.listed, a.begun = r.pass, begun[a.name]
		if a.begun {
			names[a.name] = true
		}
	}
	for _, m := range offered {
		a := r.k.missing[m.Hash]
		a.twin = true
		if m.Tier == 0 {
			a.requested = a.since
		}
	}
	maps.DeleteFunc(r.k.missing, func(_ segments.Hash, m *missingFile) bool {
		if m.listed != r.pass && m.cancel != nil {
			m.cancel(errReplaced)
		}
		return m.listed != r.pass && m.cancel == nil
	})
	r.k.mu.Unlock()
	current := r.k.o.Current()
	needed := func(name string) bool { return names[name] || !begun[name] || !current } // it may have begun just now
	for _, name := range r.k.fetcher.downloads.Unwanted(needed, maxDownloads) {
		if err := r.k.fetcher.discard(name); err != nil {
			r.k.o.Log.Warn("an unfinished download could not be deleted", "file", name, "error", err)
		}
	}
}

// next returns the file to fetch next, or false if there is none now.
func (r *repair) next(missing []segments.FileMeta) (best segments.FileMeta, ok bool) {
	r.k.mu.Lock()
	defer r.k.mu.Unlock()
	var first *missingFile
	now := time.Now()
	for _, m := range missing {
		a := r.k.missing[m.Hash]
		if r.hasRoom(a) && !now.Before(a.retry) && (first == nil || a.before(first, m.First > best.First)) {
			best, first = m, a
		}
	}
	return best, first != nil
}

// hasRoom reports whether a fetch of the file could begin, apart from the pause after a failure. The caller holds
// Keeper.mu.
func (r *repair) hasRoom(a *missingFile) bool {
	return a.cancel == nil && (r.running < maxFetches || !a.requested.IsZero() && r.running < maxFetches+maxUrgent)
}

// before reports whether file m has priority over file b. Files that readers are waiting for come first, and unfinished
// downloads come second. Otherwise the newer file wins, because a node that was briefly down lacks only the newest
// files. The caller holds Keeper.mu.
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
func (k *Keeper) restore(ctx context.Context, m segments.FileMeta, badCopies int, search bool) error {
	err := k.fetcher.fetch(ctx, m, badCopies)
	if err == nil {
		k.o.Log.Debug("fetched a missing file", "file", m.Name(), "bytes", m.Bytes)
		return nil
	}
	if search && ctx.Err() == nil && k.o.History.Reclaim(m) == nil {
		k.o.Log.Info("found a missing file on this node's disk", "file", m.Name())
		return nil
	}
	if _, stored := k.o.History.Manifest().Bucket.Objects[m.Hash]; stored && k.o.Objects.Client == nil {
		err = fmt.Errorf("%w; the file is in the object store, so start this node with --object-store", err)
	}
	return fmt.Errorf("no other node sent the file with messages %d to %d: %w", m.First, m.Last, err)
}

// finish records the result of an attempt, and schedules a retry if the attempt failed.
func (r *repair) finish(ctx context.Context, done result) {
	r.running--
	a := r.k.missing[done.meta.Hash]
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
	r.warn.Do(func() { r.k.o.Log.Warn("a missing file could not be restored", "error", done.err, "retry in", pause) })
	r.k.mu.Lock()
	defer r.k.mu.Unlock()
	a.err, a.failed = done.err, time.Now()
}

// wait returns the time until the next attempt or report is due.
func (r *repair) wait() time.Duration {
	r.k.mu.Lock()
	defer r.k.mu.Unlock()
	wait := time.Hour
	for _, a := range r.k.missing {
		if wait = min(wait, reportEvery); r.hasRoom(a) {
			wait = min(wait, max(time.Until(a.retry), 0))
		}
	}
	return wait
}

// report logs the progress when a repair begins, once per reportEvery while it runs, and when it ends. It also updates
// the values that FetchStatus and Progressing use.
func (r *repair) report() {
	k, now, counts := r.k, time.Now(), r.k.fetcher.Counts()
	first, last := r.started.IsZero(), true
	for _, a := range k.missing {
		if !a.twin {
			last = false
			break
		}
		r.explain.Do(func() {
			k.o.Log.Info("copying the leader's files, because its build compresses the same messages to other bytes")
		})
	}
	if first && last || !last && now.Sub(r.reported) < reportEvery {
		return
	}
	k.mu.Lock()
	switch {
	case last:
		k.progress = time.Time{}
		k.fetchRate = 0
	case first:
		k.progress = now
	default:
		received := counts.Received - r.atReport.Received
		k.fetchRate = float64(received) / now.Sub(r.reported).Seconds()
		if received > 0 {
			k.progress = now
		}
	}
	k.mu.Unlock()
	switch {
	case last:
		k.o.Log.Info("no file is missing any more", "fetched", counts.Files-r.atStart.Files,
			"received", mib(counts.Received-r.atStart.Received), "took", now.Sub(r.started).Round(time.Millisecond))
		r.started, r.reported = time.Time{}, time.Time{}
		return
	case first:
		r.started, r.atStart = now, counts
		k.o.Log.Info("fetching missing files", "progress", k.FetchStatus().String())
	default:
		k.o.Log.Info("still fetching missing files", "progress", k.FetchStatus().String())
	}
	r.reported, r.atReport = now, counts
}
