package main

import (
	"fmt"
	"time"
)

// plan is the schedule of a run, and the sizes that make the nodes do a week's work in that time.
type plan struct {
	Duration time.Duration
	// Restart and Replace are when the rolling restart and the replacement begin. Faults follow until Calm. All come
	// early, because a restart would hide a leak. The resources are judged from Steady on.
	Restart, Replace, Calm, Steady time.Duration
	Day                            time.Duration // each day has a batch of erasures and two backups
	CustomerEvery                  time.Duration // a customer comes, and another one is erased
	Retention                      time.Duration // of the whole stream
	rate                           int
}

// minJudged is the shortest run whose resources are judged. In a shorter one, the buffers are still filling.
const minJudged = 30 * time.Minute

func newPlan(o options) plan {
	d := o.duration
	return plan{
		Duration: d, Restart: d * 18 / 100, Replace: d * 23 / 100, Calm: d * 32 / 100, Steady: d * 35 / 100,
		Day: max(d/7, 15*time.Second), CustomerEvery: max(d/900, time.Second),
		Retention: max(d/7, 90*time.Second), rate: o.rate,
	}
}

// visitRetention is how long the messages of visitors are kept.
func (p plan) visitRetention() time.Duration { return max(p.Retention/3, time.Minute) }

// nodeFlags returns the settings that differ from those of the package. With the default sizes, the tip wouldn't be
// full, and no file would be cold, before a large part of the run is over.
func (p plan) nodeFlags() []string {
	perDay := int64(p.Day.Seconds()) * int64(p.rate) // KiB
	part := func(divisor, leastKiB int64) string { return fmt.Sprint(max(perDay/divisor, leastKiB), "KiB") }
	return []string{
		"--tip-size", part(8, 1024), "--segment-size", part(400, 256), "--store-size", part(200, 1024),
		"--snapshot-size", part(16, 8192), "--local-history", part(8, 1024), "--object-cache-size", "64MiB",
		"--keep-old-objects", (p.Day / 4).Round(time.Second).String(), "--scrub-every", p.Day.Round(time.Second).String(),
		"--producer-expiry", p.Retention.Round(time.Second).String(),
	}
}

// targetFlags is like nodeFlags, for the mirror's target. It fills about 20 segments per day.
func (p plan) targetFlags() []string {
	segment := fmt.Sprint(max(int(p.Day.Seconds())*2/3, 64), "KiB")
	return []string{"--tip-size", "1MiB", "--segment-size", segment, "--snapshot-size", "1MiB"}
}
