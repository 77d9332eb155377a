package raftlog

import (
	"testing"
	"testing/synctest"
	"time"

	"chorale/node/watchdog"

	"github.com/hashicorp/raft"
)

// delayedLog is an empty log whose writes only take time.
type delayedLog struct {
	Inner
	delay time.Duration
}

func (delayedLog) FirstIndex() (uint64, error)     { return 0, nil }
func (delayedLog) LastIndex() (uint64, error)      { return 0, nil }
func (delayedLog) GetCommitIndex() (uint64, error) { return 0, nil }

func (l delayedLog) StoreLogs([]*raft.Log) error {
	time.Sleep(l.delay)
	return nil
}

func TestSyncs(t *testing.T) {
	for _, c := range []struct {
		name        string
		count       uint64
		took, pause time.Duration
		slow        bool
	}{
		{"a busy disk", 1000, 20 * time.Millisecond, 0, false},
		{"a few outliers", 10, 300 * time.Millisecond, 0, false},
		{"rare stalls", 10, 2 * time.Second, time.Minute, false},
		{"a paused process", 1, time.Hour, 0, false},
		{"a throttled disk", 20, 300 * time.Millisecond, 0, true},
		{"a very slow disk with little traffic", 3, 2 * time.Second, 20 * time.Second, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := &Store{inner: delayedLog{delay: c.took}, watchdog: watchdog.New(), failed: t.Context()}
			for i := range c.count {
				time.Sleep(c.pause)
				if err := s.StoreLog(&raft.Log{Index: i + 1}); err != nil {
					t.Fatal(err)
				}
			}

			got := s.Syncs()
			if (got.Slow != "") != c.slow || got.Count != c.count || got.Total != time.Duration(c.count)*c.took {
				t.Errorf("%s: got %+v", c.name, got)
			}
			for bound, count := range got.Buckets() {
				want := c.count
				if c.took.Seconds() > bound {
					want = 0
				}
				if count != want {
					t.Errorf("%s: %d syncs took at most %v s, want %d", c.name, count, bound, want)
				}
			}

			time.Sleep(slowWindow)
			if slow := s.Syncs().Slow; slow != "" {
				t.Errorf("%s: a minute later: %s", c.name, slow)
			}
		})
	}
}

// TestRecentSyncs follows one disk through several phases.
func TestRecentSyncs(t *testing.T) {
	const ms, s = time.Millisecond, time.Second
	synctest.Test(t, func(t *testing.T) {
		var r syncRecorder
		for _, phase := range []struct {
			name                   string
			count                  int
			took, fastest, slowest time.Duration
		}{
			{"too short to judge", 900, 10 * ms, 0, 0},
			{"a healthy disk", 300, 10 * ms, 10 * ms, 10 * ms},
			{"a few pauses of the process", 3, time.Hour, 10 * ms, time.Hour},
			{"healthy again", 1200, 10 * ms, 10 * ms, 10 * ms},
			{"slow for a short time", 9, s, 10 * ms, s},
			{"slow for the whole window", 2, s, s, s},
			{"one fast sync", 1, ms, ms, s},
		} {
			for range phase.count {
				time.Sleep(phase.took)
				r.record(phase.took)
			}
			if got := r.stats(); got.Fastest != phase.fastest || got.Slowest != phase.slowest {
				t.Errorf("%s: got %v to %v, want %v to %v", phase.name, got.Fastest, got.Slowest, phase.fastest, phase.slowest)
			}
		}
	})
}
