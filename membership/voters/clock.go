package voters

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"

	"chorale/raftfsm"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

const (
	// Tolerance is how far apart two clocks may be and still count as the same.
	Tolerance = 10 * time.Second
	// steadyTime applies to a cluster with one voter. That voter's wall clock is trusted after it has run this
	// long without a jump.
	steadyTime = 10 * time.Minute
	// maxUptime limits how much the cluster's uptime can grow between two clock comparisons. A longer gap means
	// that the machine was suspended or that its monotonic clock jumped.
	maxUptime = 10 * time.Second
)

// Clock tracks the cluster's time, which the leader writes into Raft entries. It is safe for concurrent use.
//
// The problem: any node can become the leader, and any node's wall clock can be wrong. If the leader's clock were
// trusted, one that is a year ahead would stamp messages with that date, and expire a year of history at once.
//
// The rule has two parts. Timestamps use the time of a majority: the leader collects the voters' wall clocks with their
// health, and looks for a majority within Tolerance of each other. It uses its own clock if that is among them, and
// otherwise their median. Without a majority, it continues from the last known time. Expiry uses no wall clock at all,
// but the cluster's uptime, which each leader advances with its monotonic clock. Followers get both values with each
// health request, so the next leader can continue from them.
//
// For example, the leader's clock says 15:00:00, and those of the two other voters say 12:00:01 and 12:00:03. These two
// are a majority, so the cluster's time is 12:00:03. The leader reports that its own clock is wrong, and hands over.
// The uptime isn't affected, so nothing expires early.
//
// Looking for clocks that agree resembles Marzullo's algorithm, with a fixed tolerance. internal/retention/DESIGN.md
// has the special cases.
type Clock struct {
	wall func() time.Time
	log  hclog.Logger

	mu    sync.Mutex    // guards the fields below, except for begun
	now   raftfsm.Clock // the cluster's time at the moment c.at
	at    time.Time
	known bool // this node has led, or has received the time from a leader
	leads bool
	// stored is the uptime that the log had when c.now was set; see takeOver.
	stored int64

	begun time.Time // the zero point of the monotonic clock; it never changes
	// shift is the offset of the wall clock from the monotonic clock; see shiftOf. steady is when the last jump of the
	// wall clock was noticed, or when the Clock was created.
	shift  time.Duration
	steady time.Time

	ahead time.Duration // the wall clock minus the cluster's time
	wrong string        // describes the problem if the wall clock is wrong
}

// NewClock returns a Clock that starts at the local wall-clock time. It is adjusted when this node
// leads or calls Follow.
func NewClock(wall func() time.Time, log hclog.Logger) *Clock {
	c := &Clock{wall: wall, log: log, begun: time.Now()}
	c.at, c.steady = c.begun, c.begun
	c.now.Time = wall().UnixNano()
	c.shift = time.Duration(c.now.Time)
	return c
}

// Wall returns the time of this node's wall clock in ns since 1970 UTC.
func (c *Clock) Wall() int64 { return c.wall().UnixNano() }

// shiftOf converts a reading of any node's wall clock to a "shift": an offset from this node's monotonic clock. Shifts
// stay comparable even if this node's wall clock is changed.
func (c *Clock) shiftOf(wall int64) time.Duration { return time.Duration(wall) - time.Since(c.begun) }

// Now returns the cluster's time.
func (c *Clock) Now() raftfsm.Clock {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.read()
}

// Time returns the cluster's time. Until this node has learned it, Time reads the wall clock.
func (c *Clock) Time() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.known {
		return c.wall()
	}
	return time.Unix(0, c.read().Time)
}

// Known reports whether this node has learned the cluster's time.
func (c *Clock) Known() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.known
}

// read returns c.now, advanced by the monotonic clock. The caller must hold c.mu.
func (c *Clock) read() raftfsm.Clock {
	passed := time.Since(c.at)
	now := c.now
	now.Time += int64(passed)
	now.Uptime += int64(min(passed, maxUptime))
	return now
}

// forFollowers returns the time that a leader sends to the other nodes. It is zero on a node that doesn't lead.
func (c *Clock) forFollowers() raftfsm.Clock {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.leads {
		return raftfsm.Clock{}
	}
	return c.read()
}

// Follow adopts the time that the leader has sent. stored is the uptime in the leader's replicated state.
func (c *Clock) Follow(leader raftfsm.Clock, stored int64) {
	if leader == (raftfsm.Clock{}) {
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.leads = false
	c.known = true
	c.stored = stored
	c.set(leader, leader.Time)
}

// takeOver makes a new leader continue from the uptime in the log, if that was written after this node last learned the
// time. Its own uptime can then be far too high: the other nodes may have restarted while it was away, and lost the
// uptime that they hadn't stored. Their new messages would seem old, and expire.
func (c *Clock) takeOver(stream raftfsm.View) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if stream.Uptime != c.stored {
		c.now, c.at = c.read(), time.Now()
		c.now.Uptime, c.stored = stream.Uptime, stream.Uptime
	}
}

// lead sets the cluster's time on the leader. It compares this node's clock with the shifts of the other voters
// that have answered. If no majority agrees on a time, lead continues from the last known cluster time. If that
// time is unknown too, lead chooses the clock that is closest to the time of the newest message. It returns the
// shift of the cluster's time, and whether a majority of the voters agrees with that time.
func (c *Clock) lead(stream raftfsm.View, others []time.Duration, voters int) (shift time.Duration, majority bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	wall := c.wall().UnixNano()
	c.detectJump(wall)

	clocks := relative(others, c.shift)
	likely := stream.LastTime
	if c.known {
		likely = c.read().Time
	}
	ahead, majority := choose(clocks, voters, time.Duration(likely-wall))
	if !majority && c.known {
		ahead = time.Duration(likely - wall)
	}

	c.leads = true
	c.known = true
	c.stored = stream.Uptime
	now := raftfsm.Clock{Time: wall + int64(ahead), Uptime: max(c.read().Uptime, stream.Uptime)}
	now.Confirmed = majority && (voters > 1 || time.Since(c.steady) >= steadyTime)

	stamped := now.Time
	if !now.Confirmed && stamped < stream.ConfirmedTime {
		stamped = max(stream.ConfirmedTime, stream.LastTime) // an unconfirmed clock must not go back past a confirmed time
	}
	c.set(now, stamped)
	return c.shift + ahead, majority
}

// hasMajority reports whether the clocks of a majority of the voters show the same time.
func (c *Clock) hasMajority(others []time.Duration, voters int) bool {
	_, majority := choose(relative(others, c.shiftOf(c.Wall())), voters, 0)
	return majority
}

// relative returns how far each clock is ahead of this node's clock. The result includes a 0 for this node.
func relative(others []time.Duration, own time.Duration) []time.Duration {
	clocks := []time.Duration{0}
	for _, shift := range others {
		clocks = append(clocks, shift-own)
	}
	return clocks
}

// choose returns the time on which a majority of the voters agrees. If there is no such time, it returns the
// clock that is closest to the caller's estimate (likely). All times are relative to this node's clock.
func choose(clocks []time.Duration, voters int, likely time.Duration) (ahead time.Duration, majority bool) {
	slices.Sort(clocks)
	for i, first := range clocks {
		same := clocks[i:]
		if end := slices.IndexFunc(same, func(d time.Duration) bool { return d-first > Tolerance }); end >= 0 {
			same = same[:end]
		}
		if len(same) <= voters/2 {
			continue
		}

		if slices.Contains(same, 0) {
			return 0, true // this node is in the majority
		}
		return same[len(same)/2], true
	}

	return slices.MinFunc(clocks, func(a, b time.Duration) int {
		return cmp.Compare((a - likely).Abs(), (b - likely).Abs())
	}), false
}

// set changes the cluster's time. The local wall clock counts as wrong if it is too far from messageTime, the timestamp
// for new messages. set logs once when the clock becomes wrong, and once when it is right again.
func (c *Clock) set(now raftfsm.Clock, messageTime int64) {
	c.now, c.at = now, time.Now()
	c.ahead = time.Duration(c.wall().UnixNano() - messageTime)

	before := c.wrong
	c.wrong = ""
	if c.ahead.Abs() > Tolerance {
		c.wrong = fmt.Sprintf("this node's clock is %s the cluster's time: set the time, for example with NTP",
			apart(c.ahead))
	}

	switch {
	case c.wrong != "" && before == "":
		c.log.Error(c.wrong)
	case c.wrong == "" && before != "":
		c.log.Info("this node's clock is right again")
	}
}

// detectJump updates c.shift. If the wall clock has jumped, it logs a warning and resets c.steady.
func (c *Clock) detectJump(wall int64) {
	shift := c.shiftOf(wall)
	if jump := shift - c.shift; jump.Abs() > Tolerance {
		c.log.Warn("this node's clock has jumped: it was set, or the machine was suspended", "by", round(jump))
		c.steady = time.Now()
	}
	c.shift = shift
}

// Status returns how far this node's clock is ahead of the cluster's time. If the clock is wrong, it
// also returns a message.
func (c *Clock) Status() (ahead time.Duration, wrong string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.ahead, c.wrong
}

// apart formats the difference between two clocks: "3s ahead of" or "3s behind".
func apart(ahead time.Duration) string {
	if ahead < 0 {
		return round(-ahead) + " behind"
	}
	return round(ahead) + " ahead of"
}

const day = 24 * time.Hour

func round(d time.Duration) string {
	if d.Abs() >= 2*day {
		return fmt.Sprintf("%d days", d.Round(day)/day)
	}
	return d.Round(time.Second).String()
}

// clockComparison is what the leader found out by comparing the clocks of the voters.
type clockComparison struct {
	shift    time.Duration // the shift of the cluster's time; see Clock.shiftOf
	majority bool          // a majority of the voters agrees with the cluster's time
}

// wrongClock reports whether a node's clock disagrees with a majority of the voters.
func (v view) wrongClock(id raft.ServerID) bool {
	return v.clocks.majority && (v.reports[id].Shift-v.clocks.shift).Abs() > Tolerance
}

// setTime sets the cluster's time according to the latest reports of the voters.
func (vs *Voters) setTime() {
	stream := vs.View()
	if !vs.Raft.IsElected() {
		return // the stream may have the entries of a later leader
	}

	var c clockComparison
	others, voters := vs.view().shifts()
	c.shift, c.majority = vs.Clock.lead(stream, others, voters)

	vs.mu.Lock()
	defer vs.mu.Unlock()
	vs.clocks = c
}

// shifts returns the latest shifts of the other voters' clocks, and the total number of voters.
func (v view) shifts() (others []time.Duration, voters int) {
	for _, id := range v.voters {
		if report := v.reports[id]; id != v.self && report.Fresh(v.now) {
			others = append(others, report.Shift)
		}
	}
	return others, len(v.voters)
}
