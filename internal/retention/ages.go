package retention

import (
	"slices"
	"sort"
	"time"
)

const (
	// agesEvery is the finest resolution of Ages.
	agesEvery = int64(100 * time.Millisecond)
	// agesSteps sets the precision of Ages: a message expires late by at most 1/agesSteps of its age.
	agesSteps = 32
)

// Ages tracks the age of messages, measured in uptime (how long the cluster has been running). It doesn't use
// message timestamps, because they come from wall clocks, and a wrong clock could delete data too early.
//
// Instead of a time for each message, it keeps a few marks. With marks for seq 100 at 10 s and seq 200 at 12 s, message
// 150 counts as stored at 12 s. So it can expire late, but never early.
//
// The zero value is for an empty stream. Copies are independent of each other.
type Ages struct {
	marks []Mark // immutable, ascending
	open  Mark   // the newest mark, which can still change
}

// Mark says that the stream had reached Seq at the given Uptime of the cluster.
type Mark struct {
	Seq    uint64 `json:"seq,omitzero"`
	Uptime int64  `json:"uptime,omitzero"`
}

// Add records that the stream ended at seq at the given uptime. Neither value may decrease between calls.
func (a *Ages) Add(seq uint64, uptime int64) {
	if seq == a.open.Seq {
		return
	}

	if a.open.Seq > 0 && uptime/agesEvery != a.open.Uptime/agesEvery {
		a.marks = thin(append(slices.Clone(a.marks), a.open), uptime)
	}
	a.open = Mark{seq, uptime}
}

// thin removes unneeded marks in place. The older the marks are, the farther apart they can be. Removing a mark
// is safe: it can make messages seem younger than they are, but never older.
func thin(marks []Mark, uptime int64) []Mark {
	out := marks[:0]
	for i, m := range marks {
		if len(out) > 0 && i+1 < len(marks) {
			if next := marks[i+1].Uptime; next-out[len(out)-1].Uptime <= (uptime-next)/agesSteps {
				continue
			}
		}
		out = append(out, m)
	}
	return out
}

// Before returns the highest seq that was definitely stored before the given uptime, or 0.
func (a *Ages) Before(uptime int64) uint64 {
	if a.open.Uptime < uptime {
		return a.open.Seq
	}

	i := sort.Search(len(a.marks), func(i int) bool { return a.marks[i].Uptime >= uptime })
	if i == 0 {
		return 0
	}
	return a.marks[i-1].Seq
}

// StoredBy returns the uptime from which the age of a message is counted. It is the inverse of Before.
func (a *Ages) StoredBy(seq uint64) int64 {
	if i := sort.Search(len(a.marks), func(i int) bool { return a.marks[i].Seq >= seq }); i < len(a.marks) {
		return a.marks[i].Uptime
	}
	return a.open.Uptime
}

// Marks returns all marks, oldest first. AgesOf is the inverse.
func (a *Ages) Marks() []Mark {
	if a.open.Seq == 0 {
		return nil
	}
	return append(slices.Clone(a.marks), a.open)
}

// AgesOf returns Ages with the given marks, which must be in ascending order.
func AgesOf(marks []Mark) Ages {
	if len(marks) == 0 {
		return Ages{}
	}
	last := len(marks) - 1
	return Ages{marks: marks[:last:last], open: marks[last]}
}
