package erasure

import (
	"context"
	"slices"

	"chorale/raftfsm"
)

// This file tells operators how far each erasure has got. Erasures are numbered, and are handled in batches. One that
// had to wait for a consumer is queued again, so it can be in several batches. It is reported with the newest.
//
// A batch has an Index once its files are rewritten. The erasures up to Permitted no longer wait for the erase
// interval. raftfsm.Numbers is a set of intervals, so {{1, 3}} means the erasures 1 to 3. The survey says which
// deletions still wait for which consumers.

// Report describes erasures that are equally far. Its batch has no Number if they are waiting for one.
type Report struct {
	raftfsm.ErasureBatch
	// Queued has the erasures until their files are rewritten.
	Queued []raftfsm.Erasure
	// Due is when waiting erasures begin, in ns since 1970 UTC, or 0 for as soon as possible.
	Due int64
	// Awaiting means that they aren't done even when the batch is: they wait for a consumer, or for another batch.
	Awaiting bool
	Copies   []Copy
}

// Copy says that a consumer may still have copies of erased messages.
type Copy struct {
	Consumer
	State    CopyState
	Deadline int64 // in ns since 1970 UTC
}

// CopyState has the values of api.ErasureGroup_State.
type CopyState int

// The states of a Copy. The consumer is Awaited until the deadline, and Late after it. Kept means that it has read
// past the erasure without handling it.
const Awaited, Late, Kept CopyState = 1, 2, 3

// Status is what the reports are made of.
type Status struct {
	raftfsm.Erasures
	survey   survey // not newer than Erasures
	settings raftfsm.Settings
	now      int64
}

// Status returns the current status. The error is that of Consumers.Behind.
func (d *Director) Status(ctx context.Context) (Status, error) {
	s, err := d.takeSurvey(ctx)
	all, _ := d.State.Erasures()
	return Status{Erasures: all, survey: s, settings: d.State.Settings(), now: d.Now().UnixNano()}, err
}

// Reports describes each erasure once: first the waiting ones, then the batches from the newest on. If a number
// isn't 0, there is only the report that has this erasure, with only its copies.
func (s Status) Reports(number uint64) []Report {
	all := s.waiting()
	for i, b := range slices.Backward(s.Batches) {
		r := Report{ErasureBatch: b}
		if b.Index == 0 {
			r.Queued = s.Rewriting()
		}
		if i == 0 { // it stands for the forgotten batches, too
			r.Erasures = raftfsm.Numbers{{1, s.Count}}
		}
		all = appendOlder(all, r)
	}

	all = slices.DeleteFunc(all, func(r Report) bool { return number > 0 && !r.Erasures.Has(number) })
	for i := range all {
		about := all[i].Erasures
		if number > 0 {
			about = raftfsm.Numbers{{number, number}}
		}
		s.addAwaited(&all[i], about)
		s.addKept(&all[i], about)
	}
	return all
}

// appendOlder adds a report without the erasures that newer ones have. If none is left, its work counts toward the
// report that has taken the last of them.
func appendOlder(newer []Report, r Report) []Report {
	for i := range newer {
		r.Erasures = r.Erasures.Without(newer[i].Erasures)
		if len(r.Erasures) == 0 {
			newer[i].Files += r.Files
			newer[i].Bytes += r.Bytes
			return newer
		}
	}
	return append(newer, r)
}

// waiting reports the erasures that wait for the next regular batch, and those that are queued again for an extra one.
func (s Status) waiting() (out []Report) {
	var next, extra []raftfsm.Erasure
	for _, x := range s.Waiting() {
		if x.Number > s.Permitted {
			next = append(next, x)
		} else {
			extra = append(extra, x)
		}
	}

	for _, list := range [][]raftfsm.Erasure{next, extra} {
		if len(list) > 0 {
			r := Report{ErasureBatch: raftfsm.BatchFor(list), Queued: list}
			if due := s.Due(list[0], s.settings); due > s.now {
				r.Due = due
			}
			out = append(out, r)
		}
	}
	return out
}

// addAwaited adds the consumers that have yet to handle some of the given erasures.
func (s Status) addAwaited(r *Report, about raftfsm.Numbers) {
	for _, n := range s.survey.deletions {
		if about.Has(n.Erasure) && !s.survey.pending[n.Seq] { // the leader is about to queue it again
			r.Awaiting = true
		}
	}

	for _, c := range s.survey.consumers {
		var deadline int64 // of the newest erasure
		for _, n := range c.Pending {
			if about.Has(n.Erasure) {
				deadline = n.Time + s.settings.WaitForGroups()
			}
		}
		if deadline == 0 {
			continue
		}

		state := Late
		if s.now < deadline {
			state, r.Awaiting = Awaited, true
		}
		r.Copies = append(r.Copies, Copy{Consumer: c, State: state, Deadline: deadline})
	}
}

// addKept adds the consumers that have passed some of the given erasures without handling them.
func (s Status) addKept(r *Report, about raftfsm.Numbers) {
	for _, c := range s.survey.consumers {
		if c.Missed.Overlaps(about) {
			r.Copies = append(r.Copies, Copy{Consumer: c, State: Kept, Deadline: r.LastTime + s.settings.WaitForGroups()})
		}
	}
}
