package erasure

import (
	"context"
	"slices"
	"time"

	"chorale/internal/retention"
	"chorale/internal/wait"
	"chorale/raftfsm"
)

// A deletion leaves a tombstone, which tells consumers to delete their own copies. The tombstone takes memory and
// names the topics, so it must not stay forever. The leader regularly surveys which consumers have yet to handle which
// deletions, and releases the other deletions: the cluster then stops keeping them for consumers.

const (
	// maxPendingBytes limits the tombstones that wait for consumers. That is about 50,000 deletions with short filters.
	// It leaves room for new ones, so a stopped consumer never makes the cluster refuse a deletion.
	maxPendingBytes = raftfsm.MaxAwaitedBytes / 2
	// releaseAtOnce limits the deletions of one command, so that applying it doesn't delay publishers.
	releaseAtOnce = 256
	// While nothing can be released, the pause between two surveys grows to maxSurveyPause.
	maxSurveyPause = time.Second
	// After a survey, the leader rests surveyRest times as long as it took.
	surveyRest = 9
	// A plain subscriber gets the exact event of an erasure only until its release. So that waits for
	// minLinger, or for maxLinger if its batch isn't due anyway.
	minLinger, maxLinger = time.Second, time.Minute
)

// Release releases the deletions that all consumers have handled, until ctx ends. See raftfsm.Release.
func (d *Director) Release(ctx context.Context) {
	defer d.behind.Store(nil)

	for pause := minPause; ctx.Err() == nil; pause = min(pause*5/4, maxSurveyPause) {
		deleted := d.State.NextDeletion()
		start := time.Now()
		s, err := d.takeSurvey(ctx)
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			d.Log.Error("deletions can't be released", "error", err)
			wait.Sleep(ctx, maxPause)
			continue
		}

		rest := minPause + surveyRest*time.Since(start)
		d.behind.Store(&s.consumers)

		if released, _ := d.release(ctx, s); released { // after an error, the next survey has them again
			pause = minPause
		}
		wait.Sleep(ctx, rest)

		if len(s.deletions) == 0 {
			wait.For(ctx, deleted)
			pause = minPause
			continue
		}
		paused, cancel := context.WithTimeout(ctx, pause)
		wait.For(paused, deleted)
		cancel()
	}
}

// Awaited returns the consumers that deletions wait for, as of the last survey. Only a leader has any.
func (d *Director) Awaited() []Consumer {
	all := d.behind.Load()
	if all == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(*all), func(c Consumer) bool { return len(c.Pending) == 0 })
}

// releaseBatch releases the erasures of a batch that wait for no consumer. If that happened only after the end of the
// rewrite, they would need a second batch.
func (d *Director) releaseBatch(ctx context.Context, b raftfsm.ErasureBatch) error {
	if left := minLinger - d.ageOf(b.LastTime); left > 0 {
		wait.Sleep(ctx, left)
	}

	s, err := d.takeSurvey(ctx)
	if err != nil {
		return err
	}

	var seqs []uint64
	for _, n := range s.deletions {
		// An older deletion can have the same name, and its tombstone is masked only if it is released too.
		if n.Seq <= b.LastSeq && !s.pending[n.Seq] {
			seqs = append(seqs, n.Seq)
		}
	}
	return d.proposeRelease(ctx, seqs)
}

// ageOf returns the time since a timestamp. It is never negative, even if a clock was wrong.
func (d *Director) ageOf(timestamp int64) time.Duration {
	return time.Duration(d.Now().UnixNano() - timestamp).Abs()
}

// lingers reports whether it is too early to release an erasure. The release masks its tombstone: hashes replace the
// names. A plain deletion has no erasure number. An erasure is permitted once it no longer waits for the erase
// interval.
func (d *Director) lingers(n *retention.Tombstone) bool {
	if n.Erasure == 0 {
		return false
	}
	all, _ := d.State.Erasures()
	if permitted := n.Erasure <= all.Permitted; permitted {
		return d.ageOf(n.Time) < minLinger
	}
	return d.ageOf(n.Time) < maxLinger
}

// release proposes what a survey allows, and reports whether that was anything.
func (d *Director) release(ctx context.Context, s survey) (bool, error) {
	dropped := s.surplus(maxPendingBytes)

	var seqs []uint64
	for _, n := range s.deletions {
		if dropped[n.Seq] || (!s.pending[n.Seq] && !d.lingers(n)) {
			seqs = append(seqs, n.Seq)
		}
	}
	if err := d.proposeRelease(ctx, seqs); err != nil {
		return false, err
	}
	return len(seqs) > 0, nil
}

func (d *Director) proposeRelease(ctx context.Context, seqs []uint64) error {
	for some := range slices.Chunk(seqs, releaseAtOnce) {
		if err := d.Propose(ctx, raftfsm.Release{Seqs: some}); err != nil {
			return err
		}
	}
	return nil
}

// surplus returns the seqs of the pending deletions that exceed a limit in bytes. It chooses the oldest, and plain
// deletions before erasures, because it matters more that consumers learn of an erasure.
func (s survey) surplus(limit int) map[uint64]bool {
	excess := -limit
	for seq := range s.pending {
		excess += retention.AwaitedBytes(s.record.At(seq)...)
	}

	dropped := map[uint64]bool{}
	for _, erasures := range []bool{false, true} {
		for _, n := range s.deletions {
			if excess > 0 && s.pending[n.Seq] && (n.Erasure > 0) == erasures {
				dropped[n.Seq] = true
				excess -= retention.AwaitedBytes(s.record.At(n.Seq)...)
			}
		}
	}
	return dropped
}
