package retention

import (
	"fmt"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// TestAges checks that a message never expires early. It may expire late by 1/32 of its age plus two
// intervals between marks.
func TestAges(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var a Ages
		var stored []int64 // uptime of each message
		uptime := int64(0)
		for range rapid.IntRange(1, 300).Draw(t, "entries") {
			uptime += int64(rapid.SampledFrom([]time.Duration{
				0, time.Millisecond, time.Second, time.Minute, time.Hour, 24 * time.Hour,
			}).Draw(t, "passes"))
			for range rapid.IntRange(0, 3).Draw(t, "messages") {
				stored = append(stored, uptime)
			}
			a.Add(uint64(len(stored)), uptime)
		}
		if b := AgesOf(a.Marks()); fmt.Sprint(b) != fmt.Sprint(a) {
			t.Fatalf("%v from the marks of %v", b, a)
		}
		for range 20 {
			age := rapid.Int64Range(0, uptime+1).Draw(t, "age")
			got := a.Before(uptime - age)
			if got > 0 && stored[got-1] >= uptime-age {
				t.Fatalf("message %d counts as older than %v, it is %v old",
					got, time.Duration(age), time.Duration(uptime-stored[got-1]))
			}
			late := age + age/agesSteps + 2*agesEvery
			if int(got) < len(stored) && stored[got] < uptime-late-late/agesSteps {
				t.Fatalf("message %d does not count as older than %v, it is %v old",
					got+1, time.Duration(age), time.Duration(uptime-stored[got]))
			}
		}
	})
}

// TestAgesBounded: a stream that is published to for years has few marks.
func TestAgesBounded(t *testing.T) {
	var a Ages
	uptime := int64(0)
	for seq := uint64(1); uptime < int64(5*365*24*time.Hour); seq++ {
		uptime += agesEvery + int64(seq)*int64(time.Second)
		a.Add(seq, uptime)
	}
	if n := len(a.Marks()); n > 2000 {
		t.Errorf("%d marks", n)
	}
}
