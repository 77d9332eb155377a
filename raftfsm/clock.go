package raftfsm

import (
	"encoding/binary"
	"fmt"
	"math"
	"time"
)

// The state machine must not read a clock, because all nodes must reach the same state. So the leader writes its time
// into the entries, and this file derives the timestamps and the ages of messages from it.

// Clock is a reading of the leader's clocks.
type Clock struct {
	// Time is the wall-clock time in ns since 1970 UTC. Messages are stamped with it. A new epoch takes its ID from it.
	// It doesn't decide what expires, because a wall clock can be wrong.
	Time int64 `json:"time,omitzero"`
	// Uptime is how long the cluster has been running, in ns. It decides what expires. Each leader starts from the
	// previous leader's uptime and advances it with a monotonic clock, so a wrong wall clock doesn't matter. Time
	// during which no node was running doesn't count.
	Uptime int64 `json:"uptime,omitzero"`
	// Confirmed is true if a majority of the voters' clocks agrees with Time.
	Confirmed bool `json:"sure,omitzero"`
}

const clockBytes = 20

func (c Clock) append(b []byte) []byte {
	b = binary.LittleEndian.AppendUint64(b, uint64(max(c.Time, 0)))
	b = binary.LittleEndian.AppendUint64(b, uint64(max(c.Uptime, 0)))

	confirmed := uint32(0)
	if c.Confirmed {
		confirmed = 1
	}
	return binary.LittleEndian.AppendUint32(b, confirmed)
}

func readClock(b []byte) (Clock, error) {
	c := Clock{Time: int64(binary.LittleEndian.Uint64(b)), Uptime: int64(binary.LittleEndian.Uint64(b[8:]))}
	confirmed := binary.LittleEndian.Uint32(b[16:])
	if c.Time < 0 || c.Uptime < 0 || confirmed > 1 {
		return Clock{}, fmt.Errorf("%w: the clock says %d, uptime %d, confirmed %d", ErrCorrupt, c.Time, c.Uptime, confirmed)
	}

	c.Confirmed = confirmed == 1
	return c, nil
}

// If the leader's clock is behind the stream's time by at most maxLag, that time stands still until the clock catches
// up. Only a larger lag can set the stream's time back. The tolerance hides small differences between the clocks of
// leaders.
const maxLag = int64(time.Minute)

// streamClock assigns the timestamps of messages. It follows the leader's clock, even backwards. Otherwise, one leader
// whose clock is far ahead would spoil the timestamps of all later messages.
//
// Each publish entry moves the closed time, even if it stores no message: later messages get no earlier timestamp,
// unless the time is set back. Reads that end at a time rely on that; see leader.Calls.closeTime.
//
// A clock reading is confirmed if a majority of the voters agrees with it (Clock.Confirmed). An unconfirmed reading
// can't set the stream's time back to before the newest confirmed time. Without this rule, a leader whose clock starts
// in 1970 after a reboot would stamp messages with that date.
//
// For example, the last entry had the confirmed time 12:00:00. After a reading of 11:59:30, the next message gets
// 12:00:00, too. After a confirmed reading of 11:00:00, it gets 11:00:00. After an unconfirmed one, it gets 12:00:00
// plus the uptime that has passed.
type streamClock struct {
	time      int64 // timestamp of the newest message
	closed    int64 // the timestamp that the last entry had for its messages, if it had any or not
	uptime    int64
	confirmed int64 // the newest time that a majority confirmed
}

// advance applies a reading of the leader's clock, and reports whether the next message is older than the newest one.
// If the entry then stores no message, the caller must restore c.time.
func (c *streamClock) advance(now Clock) (wentBack bool) {
	passed := max(now.Uptime-c.uptime, 0)
	c.uptime += passed

	switch lag := c.closed - now.Time; {
	case lag <= 0 || c.isSetBackBy(now):
		c.closed = now.Time
	case lag <= maxLag: // the time stands still
	default: // the reading can't be trusted, so only the uptime moves the time
		c.closed += min(passed, math.MaxInt64-c.closed)
	}

	// An entry without messages may have set the time back. For example, the newest message has 12:00:00, and such an
	// entry had 11:00:00. A reading of 11:59:30 then looks like a step forward, but the message must get 12:00:00.
	if lag := c.time - c.closed; 0 < lag && lag <= maxLag {
		c.closed = c.time
	}

	wentBack = c.closed < c.time
	c.time = c.closed
	if now.Confirmed {
		c.confirmed = c.closed
	}
	return wentBack
}

// isSetBackBy reports whether a reading shows that the closed time came from a wrong clock.
func (c *streamClock) isSetBackBy(now Clock) bool {
	trusted := now.Confirmed || now.Time >= c.confirmed
	return trusted && c.closed-now.Time > maxLag
}

// IsClosed reports whether this node has applied all messages that will ever have a time before t. It needs the
// cluster's time, because a closed time far in the future promises nothing: the next entry sets it back.
func (f *FSM) IsClosed(t int64, now Clock) bool {
	f.mu.Lock()
	defer f.mu.Unlock()

	restoring := f.visible < f.state.index
	return !restoring && t <= f.state.clock.closed && !f.state.clock.isSetBackBy(now)
}

// advance applies a reading of the leader's clock. If this sets the stream's time back, advance starts a new
// segment, because timestamps must not decrease within a file. Any error is a disk error.
func (f *FSM) advance(now Clock) error {
	f.mu.Lock()
	wentBack := f.state.clock.advance(now)
	f.mu.Unlock()

	f.advanceUptime(now.Uptime)
	if wentBack {
		return f.history.Cut()
	}
	return nil
}

// advanceUptime moves the uptime without changing the stream's time. It also forgets producers that have
// been idle for too long.
func (f *FSM) advanceUptime(uptime int64) {
	f.mu.Lock()
	defer f.mu.Unlock()

	s := &f.state
	s.clock.uptime = max(s.clock.uptime, uptime)
	if keep := s.genesis.ProducerRetention; keep > 0 {
		s.producers.expire(s.clock.uptime - keep)
	}
}

// Before returns the seq of the last message that is known to have been stored before the given uptime, or 0.
// The state has the uptimes of only a few seqs, so the result can be too low. A message can expire late, never early.
func (f *FSM) Before(uptime int64) uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state.ages.Before(uptime)
}

// StoredBy returns the uptime from which retention counts the age of a message.
func (f *FSM) StoredBy(seq uint64) int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state.ages.StoredBy(seq)
}
