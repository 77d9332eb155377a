package erasure

import (
	"context"
	"maps"
	"slices"
	"time"

	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/internal/wait"
	"chorale/node/holds"
	"chorale/raftfsm"
)

const (
	// At most teamAwaited deletions of one team wait for holds, and allAwaited of all teams.
	teamAwaited, allAwaited = 10_000, 50_000
	// releaseAtOnce limits the deletions of one command, so that applying it doesn't delay publishers.
	releaseAtOnce = 256
	// While nothing can be released, the pause between two surveys grows to maxSurveyPause.
	maxSurveyPause = time.Second
	// After a survey, the leader rests surveyRest times as long as it took.
	surveyRest = 9
	// A node enforces no deadline until it has led for this fraction of one. The services may have had no cluster.
	graceFraction = 1000
	// A subscriber without a hold gets the exact event of an erasure only until its release. So that waits for
	// minLinger, or for maxLinger if its batch isn't due anyway.
	minLinger, maxLinger = time.Second, time.Minute
)

// Release ends the waiting of deletions for holds, until ctx ends.
func (d *Director) Release(ctx context.Context) {
	defer d.awaited.Store(nil)
	d.led.CompareAndSwap(nil, new(time.Now()))
	for pause := minPause; ctx.Err() == nil; pause = min(pause*5/4, maxSurveyPause) {
		deleted := d.State.NextDeletion()
		s, err := holds.TakeSurvey(d.State)
		if err != nil {
			d.Log.Error("deleted messages can't be released", "error", err)
			wait.Sleep(ctx, maxPause)
			continue
		}
		d.awaited.Store(&s.Holders)
		if released, _ := d.release(ctx, s, nil); released { // after an error, the next survey has them again
			pause = minPause
		}
		wait.Sleep(ctx, minPause+surveyRest*s.Cost())
		if len(s.Deletions) == 0 {
			wait.For(ctx, deleted)
			pause = minPause
			continue
		}
		paused, cancel := context.WithTimeout(ctx, pause)
		wait.For(paused, deleted)
		cancel()
	}
}

// Awaited returns the holders that deletions wait for, as of the last survey. Only a leader has any.
func (d *Director) Awaited() []*holds.Holder {
	all := d.awaited.Load()
	if all == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(*all), func(h *holds.Holder) bool { return h.Deletions == 0 })
}

// Force releases the messages of erasures, even if services need them.
func (d *Director) Force(ctx context.Context, erasures raftfsm.Numbers) error {
	s, err := holds.TakeSurvey(d.State)
	if err == nil {
		_, err = d.release(ctx, s, erasures)
	}
	return err
}

// overdue reports whether the deadline of a deletion has passed.
func (d *Director) overdue(x holds.Deletion) bool {
	deadline, led := d.State.Settings().HoldFor(), d.led.Load()
	return d.Now().UnixNano() >= x.Time+deadline && led != nil && time.Since(*led) >= time.Duration(deadline/graceFraction)
}

// lingers reports whether it is too early to release an erasure.
func (d *Director) lingers(x holds.Deletion) bool {
	if x.Erasure == 0 || !x.Held || d.overdue(x) {
		return false
	}
	all, _ := d.State.Erasures()
	now, due := d.Now().UnixNano(), all.Due(raftfsm.Erasure{Number: x.Erasure}, d.State.Settings())
	age := time.Duration(now - x.Time).Abs() // a clock may have been wrong
	return age < minLinger || age < maxLinger && now < due
}

// release proposes what a survey allows, and reports whether that was anything.
func (d *Director) release(ctx context.Context, s *holds.Survey, forced raftfsm.Numbers) (bool, error) {
	dropped := surplus(s.Deletions, teamAwaited, allAwaited)
	unnoted := d.note(ctx, s, dropped)
	var list []raftfsm.Released
	for _, x := range s.Deletions {
		urgent := dropped[x.Seq] || x.Erasure > 0 && forced.Has(x.Erasure)
		if !urgent && (d.lingers(x) || len(x.Needs) > 0 && !d.overdue(x)) {
			continue
		}
		if len(x.Needs) > 0 {
			d.Log.Warn("a deletion stops waiting for a service that needs its messages: see chorale holds list",
				"seq", x.Seq, "service", x.Needs[0].Name, "other_services", len(x.Needs)-1)
		}
		r := raftfsm.Released{Seq: x.Seq}
		if !dropped[x.Seq] {
			r.Awaited, r.Services = len(x.Awaits) > 0 || unnoted[x.Seq] && !d.overdue(x), x.AwaitedServices()
		}
		if x.Held || !r.Awaited || x.Erasure > 0 && r.Services < x.Services {
			list = append(list, r)
		}
	}
	for some := range slices.Chunk(list, releaseAtOnce) {
		if err := d.Propose(ctx, raftfsm.Release{Deletions: some}); err != nil {
			return false, err
		}
	}
	return len(list) > 0, nil
}

// The results of worth. Any device can cause housekeeping, which uses the share of the operators.
const housekeeping, deletion, erasure = 0, 1, 2

func worth(x holds.Deletion) int {
	switch {
	case x.Erasure > 0:
		return erasure
	case topic.Reserved(x.Filter):
		return housekeeping
	}
	return deletion
}

// surplus returns the seqs of the deletions that exceed the limits. Those are the oldest of the teams that have the
// most, in the order of their worth.
func surplus(all []holds.Deletion, perTeam, total int) map[uint64]bool {
	counts := map[uint64]int{}
	for _, x := range all {
		if len(x.Awaits) > 0 {
			counts[x.Team]++
		}
	}
	for i, n := range slices.Sorted(maps.Values(counts)) {
		if share := total / (len(counts) - i); n > share {
			perTeam = min(perTeam, share)
			break
		}
		total -= n
	}
	dropped := map[uint64]bool{}
	for _, kind := range []int{housekeeping, deletion, erasure} {
		for _, x := range all {
			if len(x.Awaits) > 0 && worth(x) == kind && counts[x.Team] > perTeam {
				dropped[x.Seq] = true
				counts[x.Team]--
			}
		}
	}
	return dropped
}

// notes is what the leader adds to a hold, because of the deletions with these seqs.
type notes struct {
	seqs, concerned, missed []uint64
	lapsed                  uint64
}

// notesOf returns what holds must remember of deletions, whose filters the state is about to forget.
func notesOf(s *holds.Survey, dropped map[uint64]bool) map[*holds.Holder]*notes {
	all := map[*holds.Holder]*notes{}
	of := func(h *holds.Holder, x holds.Deletion, missed bool) *notes {
		if all[h] == nil {
			all[h] = &notes{}
		}
		n := all[h]
		n.seqs = append(n.seqs, x.Seq)
		if missed && x.Erasure > 0 {
			n.missed = append(n.missed, x.Erasure)
		}
		return n
	}
	for _, x := range s.Deletions {
		for _, h := range x.Copiers {
			if x.Erasure > 0 && (!h.Concerned.Has(x.Erasure) || h.Keeps && !h.Missed.Has(x.Erasure)) {
				n := of(h, x, h.Keeps)
				n.concerned = append(n.concerned, x.Erasure)
			}
		}
		for _, h := range x.Awaits {
			if dropped[x.Seq] && h.Kind != holds.Group {
				of(h, x, true).lapsed = x.Seq
			}
		}
	}
	return all
}

// note stores the notesOf a survey. It returns the seqs of the deletions for which that has failed.
func (d *Director) note(ctx context.Context, s *holds.Survey, dropped map[uint64]bool) map[uint64]bool {
	all, failed := notesOf(s, dropped), map[uint64]bool{}
	for _, holder := range s.Holders {
		if n := all[holder]; n != nil && !d.store(ctx, holder.Hold, n) {
			for _, seq := range n.seqs {
				failed[seq] = true
			}
		}
	}
	return failed
}

// store adds notes to a hold. It gives up if the holder keeps changing the hold.
func (d *Director) store(ctx context.Context, h holds.Hold, n *notes) bool {
	const attempts = 3
	for range attempts {
		now, exists := h.Current(d.State.Registers())
		if !exists {
			return true
		}
		now.Concerned = now.Concerned.With(n.concerned...).Coarse()
		now.Missed = now.Missed.With(n.missed...).Coarse()
		now.Lapsed = max(now.Lapsed, n.lapsed)
		var b message.Builder
		b.Add(0, now.Write().Entry())
		if o, err := d.Publish(ctx, b.Encode(nil, message.ProducerID{})); err == nil && o[0].Kind == raftfsm.Stored {
			return true
		}
	}
	return false
}
