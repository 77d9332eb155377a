package voters

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"chorale/raftfsm"

	"github.com/hashicorp/go-hclog"
	"pgregory.net/rapid"
)

const year = 365 * day

func TestChoose(t *testing.T) {
	for _, c := range []struct {
		what   string
		clocks []time.Duration
		voters int
		likely time.Duration
		ahead  time.Duration
		most   bool
	}{
		{"alone", []time.Duration{0}, 1, 0, 0, true},
		{"all agree", []time.Duration{0, time.Second, -time.Second}, 3, 0, 0, true},
		{"one is ahead", []time.Duration{0, time.Second, year}, 3, 0, 0, true},
		{"it is ahead itself", []time.Duration{0, -year, -year + time.Second}, 3, 0, -year + time.Second, true},
		{"it is in 1970", []time.Duration{0, 56 * year, 56 * year}, 3, 0, 56 * year, true},
		{"one does not answer", []time.Duration{0, time.Second}, 3, 0, 0, true},
		{"nobody answers", []time.Duration{0}, 3, 0, 0, false},
		{"two differ, it is ahead", []time.Duration{0, -year}, 2, -year - time.Hour, -year, false},
		{"two differ, the other is in 1970", []time.Duration{0, -56 * year}, 2, -time.Hour, 0, false},
		{"two differ in an empty stream", []time.Duration{0, year}, 2, -57 * year, 0, false},
		{"all differ", []time.Duration{0, time.Hour, -time.Hour}, 3, 50 * time.Minute, time.Hour, false},
		{"two of four agree", []time.Duration{0, 0, time.Hour, 2 * time.Hour}, 4, 0, 0, false},
	} {
		if ahead, most := choose(c.clocks, c.voters, c.likely); ahead != c.ahead || most != c.most {
			t.Errorf("%s: %v, a majority: %v; want %v, %v", c.what, ahead, most, c.ahead, c.most)
		}
	}
}

// TestMinority: the clocks of a minority have no influence on the cluster's time.
func TestMinority(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		voters := rapid.IntRange(3, 7).Draw(t, "voters")
		truth := time.Duration(rapid.Int64Range(-int64(60*year), int64(60*year)).Draw(t, "truth"))
		clocks := make([]time.Duration, voters)
		for i := range clocks {
			if i <= voters/2 {
				clocks[i] = truth + time.Duration(rapid.Int64Range(0, int64(Tolerance)).Draw(t, "off"))
			} else {
				clocks[i] = time.Duration(rapid.Int64Range(-int64(60*year), int64(60*year)).Draw(t, "wrong"))
			}
		}
		ahead, most := choose(clocks, voters, 0)
		if !most || ahead < truth-Tolerance || ahead > truth+2*Tolerance {
			t.Fatalf("%v of %v", ahead, clocks)
		}
	})
}

// computer has a wall clock that can be set.
type computer struct{ ahead time.Duration }

func (m *computer) wall() time.Time { return time.Now().Round(0).Add(m.ahead) }

func (m *computer) clock(out *strings.Builder) *Clock {
	return NewClock(m.wall, hclog.New(&hclog.LoggerOptions{Output: out, DisableTime: true}))
}

// TestSingleNode: a single node uses its own clock, and trusts it after it has run for a while without a jump. The
// uptime doesn't depend on that clock.
func TestSingleNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m computer
		var out strings.Builder
		c := m.clock(&out)
		stream := raftfsm.View{Uptime: int64(time.Hour)}
		lead := func(times int) raftfsm.Clock {
			for range times {
				time.Sleep(time.Second)
				c.lead(stream, nil, 1)
			}
			return c.Now()
		}
		if now := lead(5); now.Confirmed || now.Time != time.Now().UnixNano() || now.Uptime < int64(time.Hour) ||
			now.Uptime > int64(time.Hour+5*time.Second) {
			t.Errorf("at first %+v", now)
		}
		if now := lead(600); !now.Confirmed {
			t.Errorf("after ten minutes %+v", now)
		}
		before := c.Now()
		m.ahead = 400 * day
		now := lead(1)
		if now.Confirmed || time.Duration(now.Time-before.Time) != 400*day+time.Second ||
			time.Duration(now.Uptime-before.Uptime) != time.Second {
			t.Errorf("%+v after its clock was set, %+v before", now, before)
		}
		if strings.Count(out.String(), "has jumped") != 1 {
			t.Errorf("log: %s", out.String())
		}

		time.Sleep(year) // or the monotonic clock jumps
		if passed := time.Duration(lead(1).Uptime - now.Uptime); passed > maxUptime+time.Second {
			t.Errorf("the uptime grew by %v while the machine was suspended", passed)
		}

		m.ahead = -30 * year
		stream.ConfirmedTime, stream.LastTime = before.Time, before.Time
		lead(1)
		if _, wrong := c.Status(); !strings.Contains(wrong, "behind the cluster's time") {
			t.Errorf("in 1970: %q", wrong)
		}

	})
}

// TestFollow: a node that learns the cluster's time logs once that its own clock is wrong. If it becomes the leader and
// no majority has the same time, it keeps the cluster's time.
func TestFollow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := computer{ahead: 400 * day}
		var out strings.Builder
		c := m.clock(&out)
		c.Follow(raftfsm.Clock{}, 0)
		if _, wrong := c.Status(); wrong != "" || c.forFollowers() != (raftfsm.Clock{}) {
			t.Errorf("without a leader: %q", wrong)
		}
		for range 3 {
			c.Follow(raftfsm.Clock{Time: time.Now().UnixNano(), Uptime: 7, Confirmed: true}, 0)
		}
		if ahead, wrong := c.Status(); ahead != 400*day || !strings.Contains(wrong, "400 days ahead of the cluster's time") {
			t.Errorf("%v ahead: %q", ahead, wrong)
		}
		time.Sleep(time.Second)
		c.lead(raftfsm.View{}, []time.Duration{c.shiftOf(time.Now().Add(100 * day).UnixNano())}, 2)
		if now := c.Now(); now.Time != time.Now().UnixNano() || now.Uptime != 7+int64(time.Second) || now.Confirmed ||
			c.forFollowers() != now {
			t.Errorf("it leads with %+v", now)
		}
		m.ahead = 0
		c.Follow(raftfsm.Clock{Time: time.Now().UnixNano(), Uptime: 8, Confirmed: true}, 0)
		if _, wrong := c.Status(); wrong != "" || strings.Count(out.String(), "[ERROR]") != 1 ||
			strings.Count(out.String(), "right again") != 1 {
			t.Errorf("%q, log: %s", wrong, out.String())
		}
	})
}

// TestStaleAnswers: answers of other clocks are still valid after this node's clock was set.
func TestStaleAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m computer
		var out strings.Builder
		c := m.clock(&out)
		others := []time.Duration{c.shiftOf(c.Wall())}
		m.ahead = -20 * year
		time.Sleep(time.Second)
		if c.hasMajority(others, 3) {
			t.Error("it agrees with a clock that is 20 years ahead")
		}
		c.lead(raftfsm.View{LastTime: time.Now().UnixNano()}, others, 3)
		if now := c.Now(); now.Confirmed || now.Time != time.Now().UnixNano() {
			t.Errorf("%+v", now)
		}
	})
}

// TestTime: a node follows its wall clock, even through a jump, until a leader sends the cluster's time.
func TestTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m computer
		c := m.clock(new(strings.Builder))
		m.ahead = year
		if got := c.Time(); !got.Equal(m.wall()) {
			t.Errorf("without a leader: got %v, want %v", got, m.wall())
		}
		c.Follow(raftfsm.Clock{Time: time.Now().UnixNano()}, 0)
		time.Sleep(time.Second)
		if got := c.Time(); !got.Equal(time.Now()) {
			t.Errorf("with a leader: got %v, want %v", got, time.Now())
		}
	})
}
