package raftfsm

import (
	"iter"
	"slices"

	"chorale/internal/access"
	"chorale/internal/retention"
	"chorale/internal/topic"
)

// Release is the command that lets the messages of deletions leave the files. Only the leader knows whether a service
// still needs them; see package node/holds. It skips deletions that aren't awaited.
//
// An erasure is then ready for a batch. It can be released several times, and gets a batch each time: services that
// have passed it have left old snapshots, and the state has its name as long as it is awaited.
type Release struct {
	Deletions []Released `json:"deletions,omitempty"`
}

// Released has the new values for the notices of a deletion.
type Released struct {
	Seq      uint64 `json:"seq,omitzero"`
	Awaited  bool   `json:"awaited,omitzero"`
	Services int    `json:"services,omitzero"`
}

func (f *FSM) release(_ uint64, c Release) error {
	d, services := f.TrimPoints().Deletions(), map[uint64]int{}
	var settled []uint64
	var erasures []Erasure
	for _, r := range c.Deletions {
		services[r.Seq] = r.Services
		if !r.Awaited {
			settled = append(settled, r.Seq)
		}
		if notices := d.At(r.Seq); len(notices) > 0 && notices[0].Erasure > 0 {
			erasures = append(erasures, erasureOf(notices))
		}
	}
	if len(erasures) > 0 {
		f.readyErasures(erasures) // first, so that none seems to be done in between
	}
	slices.Sort(settled)
	f.setDeletions(d.Release(services, f.topicsOf).Settle(settled))
	return nil
}

func erasureOf(notices []*retention.Notice) Erasure {
	var filters []string
	for _, n := range notices {
		filters = append(filters, n.Filter)
	}
	n := notices[0]
	return Erasure{
		Number: n.Erasure, Filters: topic.WithRetained(filters), Seq: n.Seq, Time: n.Time, Team: access.ID(n.Team),
	}
}

// topicsOf ranges over the topics that match an awaited notice, and are older.
func (f *FSM) topicsOf(n *retention.Notice) iter.Seq[uint32] {
	return func(yield func(uint32) bool) {
		targets, _ := targetsOf(n.Filter) // the deletion has checked it
		for _, target := range targets {
			for id := range f.topics.View().Matching(target) {
				if f.topics.View().First(id) < n.Seq && !yield(id) {
					return
				}
			}
		}
	}
}

// readyErasures lets erasures wait for a batch. Those that aren't waiting return to the queue, even if it is full. The
// limit on awaited deletions bounds them.
func (f *FSM) readyErasures(list []Erasure) {
	e := f.state.erasures
	e.Queue = slices.Clone(e.Queue)
	places := map[uint64]int{}
	for _, x := range list {
		places[x.Seq] = -1
	}
	for i, x := range e.Waiting() {
		if places[x.Seq] < 0 {
			places[x.Seq] = e.Active + i
		}
	}
	for _, x := range list {
		if i := places[x.Seq]; i >= 0 {
			e.Queue[i].Held = false
		} else {
			e.Queue = append(e.Queue, x)
			f.queued += x.bytes()
		}
	}
	f.setErasures(e)
}

// NextDeletion returns a channel that is closed when this node applies a deletion.
func (f *FSM) NextDeletion() <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.nextDeletion
}
