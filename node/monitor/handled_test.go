package monitor

import (
	"testing"
	"time"
)

// TestHandling runs programs of different speeds. The node sends ten messages per second for the first 20 seconds.
func TestHandling(t *testing.T) {
	for name, test := range map[string]struct {
		handled func(second uint64) uint64
		// One letter for every two seconds: "." is up to date, "b" is behind, and "s" is also stuck.
		want string
	}{
		"fast":         {func(s uint64) uint64 { return 10*s - 1 }, "...................."},
		"hung at once": {func(uint64) uint64 { return 0 }, "...sssssssssssssssss"},
		"hung later":   {func(s uint64) uint64 { return min(10*s, 40) }, ".....sssssssssssssss"},
		"paused":       {func(s uint64) uint64 { return 10 * s * min(s/12, 1) }, "...ss..............."},
		"slow":         {func(s uint64) uint64 { return 2 * s }, ".....bbbbbbbbbbbbbbb"},
	} {
		h := handling{interval: minReportInterval}
		var got string
		var reported uint64
		for second := uint64(1); second <= 40; second++ {
			now := epoch.Add(time.Duration(second) * time.Second)
			if second <= 20 {
				h.send(10*second-9, 10*second, now)
			}
			if second%2 == 1 {
				continue
			}
			if seq := min(test.handled(second), 200); seq != reported {
				h.report(seq, minReportInterval, now)
				reported = seq
			}
			switch _, behind, stuck := h.state(200, now); {
			case stuck > 0 && behind:
				got += "s"
			case behind:
				got += "b"
			default:
				got += "."
			}
		}
		if got != test.want {
			t.Errorf("%s:\ngot  %s\nwant %s", name, got, test.want)
		}
	}
}

// TestHandlingAfterFailover checks that messages from an earlier node count, although this one has sent none.
func TestHandlingAfterFailover(t *testing.T) {
	h := handling{interval: minReportInterval, handled: 50, last: 50}
	h.report(40, minReportInterval, epoch)
	if _, behind, _ := h.state(50, epoch); behind {
		t.Error("the program had no time yet, but is behind")
	}
	if handled, behind, stuck := h.state(50, epoch.Add(time.Minute)); handled != 40 || !behind || stuck != time.Minute {
		t.Errorf("got handled %d, behind %v, stuck %v", handled, behind, stuck)
	}
}

// TestReport checks who may report, and that the node never gets more reports than it has planned for.
func TestReport(t *testing.T) {
	var all Subscriptions
	id, _ := all.Add(&Subscription{Identity: "1", Reports: true, Opened: epoch}, 0)
	if _, ok := all.Report("2", id, 0); ok {
		t.Error("another token may report")
	}
	const crowd = 10_000
	for range crowd - 1 {
		all.Add(&Subscription{Opened: epoch}, 0)
	}
	if interval, ok := all.Report("1", id, 0); !ok || crowd/interval.Seconds() > reportsPerSecond {
		t.Errorf("got an interval of %v, %v", interval, ok)
	}
}
