package erasure

import (
	"slices"

	"chorale/node/holds"
	"chorale/raftfsm"
)

// Report describes erasures that are equally far. Its batch has no Number if they are waiting for one.
type Report struct {
	raftfsm.ErasureBatch
	// Queued has the erasures until their files are rewritten.
	Queued []raftfsm.Erasure
	// Due is when waiting erasures begin, in ns since 1970 UTC, or 0 for as soon as possible.
	Due int64
	// Awaiting means that they aren't done even when the batch is.
	Awaiting bool
	Copies   []Copy
}

// Copy says that a holder still has copies of erased messages.
type Copy struct {
	holds.Hold
	State         CopyState
	NeedsMessages bool
	Deadline      int64 // in ns since 1970 UTC
}

// CopyState has the values of api.ErasureHold_State.
type CopyState int

// The states of a Copy.
const Awaited, Late, Kept CopyState = 1, 2, 3

// Status is what the reports are made of.
type Status struct {
	raftfsm.Erasures
	Survey   *holds.Survey // not newer than Erasures
	Settings raftfsm.Settings
	Now      int64
}

// Status returns the current status. The error is that of holds.TakeSurvey.
func (d *Director) Status() (Status, error) {
	survey, err := holds.TakeSurvey(d.State)
	all, _ := d.State.Erasures()
	return Status{Erasures: all, Survey: survey, Settings: d.State.Settings(), Now: d.Now().UnixNano()}, err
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

// waiting reports the erasures that wait for services, for the next turn, and for an extra batch.
func (s Status) waiting() (out []Report) {
	needed := map[uint64]bool{}
	for _, x := range s.Survey.Deletions {
		needed[x.Erasure] = needed[x.Erasure] || len(x.Needs) > 0
	}
	var held, next, extra []raftfsm.Erasure
	for _, x := range s.Waiting() {
		switch {
		case needed[x.Number]:
			held = append(held, x)
		case x.Number > s.Turn:
			next = append(next, x)
		default:
			extra = append(extra, x)
		}
	}
	for _, list := range [][]raftfsm.Erasure{next, held, extra} {
		if len(list) > 0 {
			r := Report{ErasureBatch: raftfsm.BatchFor(list), Queued: list}
			if due := s.Due(list[0], s.Settings); due > s.Now {
				r.Due = due
			}
			out = append(out, r)
		}
	}
	return out
}

// addAwaited adds the holders that haven't passed some of the given erasures.
func (s Status) addAwaited(r *Report, about raftfsm.Numbers) {
	copies := map[*holds.Holder]Copy{}
	for _, x := range s.Survey.Deletions {
		if !about.Has(x.Erasure) {
			continue
		}
		if len(x.Awaits) == 0 || x.AwaitedServices() < x.Services { // the leader is about to queue it again
			r.Awaiting = true
		}
		for _, h := range x.Awaits {
			copies[h] = Copy{Hold: h.Hold, NeedsMessages: copies[h].NeedsMessages, Deadline: x.Time + s.Settings.HoldFor()}
		}
		for _, h := range x.Needs {
			copies[h] = Copy{Hold: h.Hold, NeedsMessages: true, Deadline: copies[h].Deadline}
		}
	}
	for _, h := range s.Survey.Holders {
		c, awaited := copies[h]
		erasing := func(seq uint64) bool { return seq > 0 && seq <= r.LastSeq }
		if !awaited && h.Concerned.Overlaps(about) && slices.ContainsFunc(h.Erasing, erasing) && !h.Void {
			c, awaited = Copy{Hold: h.Hold, Deadline: s.targetDeadline(r)}, true
		}
		if !awaited {
			continue
		}
		c.State = Late
		if c.NeedsMessages || s.Now < c.Deadline {
			c.State, r.Awaiting = Awaited, true
		}
		r.Copies = append(r.Copies, c)
	}
}

// deadline returns that of the newest erasure of a report.
func (s Status) deadline(r *Report) int64 { return r.LastTime + s.Settings.HoldFor() }

// targetDeadline applies to a mirror that has passed the erasures on. Its target waits for a batch, presumably as long
// as this cluster does. The mirror then has as much time to report the end as it had to begin.
func (s Status) targetDeadline(r *Report) int64 {
	return s.deadline(r) + s.Settings.EraseEvery() + s.Settings.HoldFor()
}

// addKept adds the holders that will not apply some of the given erasures.
func (s Status) addKept(r *Report, about raftfsm.Numbers) {
	keeps := map[*holds.Holder]bool{} // the leader hasn't noted these in the holds yet
	for _, x := range s.Survey.Deletions {
		for _, h := range x.Copiers {
			keeps[h] = keeps[h] || about.Has(x.Erasure) && (h.Keeps || h.Kept >= x.Seq || h.Void && h.Passed < x.Seq)
		}
	}
	for _, h := range s.Survey.Holders {
		unapplied := h.Kept >= r.FirstSeq || h.Void && h.Passed < r.LastSeq
		if keeps[h] || h.Missed.Overlaps(about) || unapplied && h.Concerned.Overlaps(about) {
			r.Copies = append(r.Copies, Copy{Hold: h.Hold, State: Kept, Deadline: s.deadline(r)})
		}
	}
}
