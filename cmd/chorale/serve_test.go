package main

import (
	"testing"
	"time"
)

func TestGCPercent(t *testing.T) {
	for _, c := range []struct {
		liveMiB, scannedMiB uint64
		want                int
	}{{0, 0, 100}, {30, 5, 100}, {100, 5, 32}, {1000, 5, 12}, {1000, 300, 60}, {400, 300, 100}} {
		if got := gcPercent(c.liveMiB<<20, c.scannedMiB<<20); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}

// TestSurplus has four collections per releaseEvery. A heap that only fluctuates keeps its memory, and one
// that has shrunk doesn't.
func TestSurplus(t *testing.T) {
	now := time.Unix(0, 0)
	tuner := gcTuner{since: now}
	releases := func(retainedMiB uint64, goalsMiB ...uint64) (n int) {
		for _, goal := range goalsMiB {
			if now = now.Add(releaseEvery / 4); tuner.hasSurplus(now, goal<<20, retainedMiB<<20) {
				n++
			}
		}
		return n
	}
	if n := releases(520, 500, 100, 100, 100, 100, 500, 100, 100); n != 0 {
		t.Errorf("a heap that fluctuates is released %d times", n)
	}
	if n := releases(520, 100, 100, 100, 100, 100); n != 1 {
		t.Errorf("a heap that has shrunk is released %d times, want 1", n)
	}
	if n := releases(10, 4, 4, 4, 4, 4, 4, 4, 4); n != 0 {
		t.Errorf("a small heap is released %d times", n)
	}
}
