package raftlog

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestPausedProcess checks that a pause of the whole process, in which the watchdog doesn't run either, isn't taken for
// a hanging disk.
func TestPausedProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := NewWatchdog()
		defer w.Begin("store")()
		time.Sleep(time.Hour)
		continued := time.Now()
		if err := w.Run(t.Context()); err == nil || time.Since(continued) < Deadline {
			t.Errorf("%v after the pause: %v", time.Since(continued), err)
		}
	})
}
