package ledger

import (
	"fmt"
	"time"

	"chorale/jepsen/check"
	"chorale/jepsen/check/model"

	"github.com/hashicorp/raft"
)

// slack is the longest allowed delay between reading the leader's clocks and storing the entry. The
// disk can hang in between.
const slack = time.Minute

// Clocks compares the timestamps and uptimes in the log with the simulation's true time.
//
// Faults give the nodes wrong clocks, but Raft sets an entry's AppendedAt from the true one. The uptime may fall behind
// it, as during an outage. It must never run faster, because messages would then expire too early.
type Clocks struct {
	// Falls counts how many times message timestamps went back.
	Falls int
	// Wrong describes the first message that got a wrong timestamp although a majority of the clocks agreed on the time.
	Wrong string

	hasty string        // describes the first entry in which the uptime advanced faster than the true time
	least time.Duration // the lowest value of (uptime - true time) so far
	any   bool          // least is set
	last  int64         // the timestamp of the previous message
}

// note checks the uptime in an entry.
func (c *Clocks) note(e raft.Log, uptime int64) {
	ahead := time.Duration(uptime - e.AppendedAt.UnixNano())
	if c.any && ahead > c.least+slack && c.hasty == "" {
		c.hasty = fmt.Sprintf("index %d: the uptime has risen by %v more than time has passed", e.Index, ahead-c.least)
	}
	if !c.any || ahead < c.least {
		c.least, c.any = ahead, true
	}
}

// messages checks the timestamps in s.Stream[first:], which are the messages that the entry stored. The argument
// confirmed is true if a majority of the clocks agreed with the entry's time.
func (c *Clocks) messages(e raft.Log, confirmed bool, s *model.State, first int) {
	for _, m := range s.Stream[first:] {
		if m.Time < c.last {
			c.Falls++
		}
		c.last = m.Time
		if off := time.Duration(m.Time - e.AppendedAt.UnixNano()); confirmed && off.Abs() > 2*slack && c.Wrong == "" {
			c.Wrong = fmt.Sprintf("message %d, stored at %v, has the time %v",
				m.Seq, e.AppendedAt.UTC(), time.Unix(0, m.Time).UTC())
		}
	}
}

// Compare returns the findings. Pass true if a majority of the clocks was always correct. A wrong message timestamp is
// a finding only in that case.
func (c *Clocks) Compare(right bool) (out []check.Finding) {
	if c.hasty != "" {
		out = append(out, check.Finding{Check: "hasty-uptime", Text: c.hasty})
	}
	if right && c.Wrong != "" {
		out = append(out, check.Finding{Check: "wrong-time", Text: c.Wrong})
	}
	return out
}
