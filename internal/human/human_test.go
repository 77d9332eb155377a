package human

import (
	"errors"
	"math"
	"os/exec"
	"strings"
	"testing"
	"time"
)

// check gives a parser texts that it must accept, and texts that it must refuse.
func check[T comparable](t *testing.T, parse func(string) (T, error), accepted map[string]T, refused ...string) {
	t.Helper()
	for text, want := range accepted {
		if got, err := parse(text); err != nil || got != want {
			t.Errorf("%q: got %v, %v, want %v", text, got, err, want)
		}
	}
	for _, text := range append(refused, "", " ", strings.Repeat("9", 1000)) {
		if got, err := parse(text); err == nil {
			t.Errorf("%.40q was taken as %v", text, got)
		}
	}
}

func TestCount(t *testing.T) {
	check(t, ParseCount, map[string]uint64{"0": 0, "010": 10, "09": 9, "1,234,567": 1234567},
		"-1", "0x10", "1,5", "1,2345", "0,100", ",100", "1.000", "1e3")
}

func TestSize(t *testing.T) {
	check(t, ParseSize, map[string]int64{
		"0": 0, "010": 10, "7B": 7, "1048576": 1 << 20, "64KiB": 64 << 10, "1.5GiB": 3 << 29, "8Gi": 8 << 30,
		"10 MB": 10e6, "2TB": 2e12, "3kB": 3000, "3KB": 3000, "500mib": 500 << 20, "1,023 MiB": 1023 << 20,
		"9223372036854775807": math.MaxInt64,
	}, "-1", "MiB", "1 gig", "1e30", "NaN", "Inf", "10000000TiB", "1,5GiB", "0,500GiB", "1,000,5", "1.000,5 MB",
		"30m", "10G")

	for bytes, want := range map[int64]string{0: "0 B", 1000: "1000 B", 1 << 20: "1 MiB", 3 << 29: "1.5 GiB"} {
		if back, _ := ParseSize(want); Size(bytes) != want || back != bytes {
			t.Errorf("%d is shown as %s, and %s is read as %d", bytes, Size(bytes), want, back)
		}
	}
}

func TestDuration(t *testing.T) {
	const hour, day = time.Hour, 24 * time.Hour
	check(t, ParseDuration, map[string]time.Duration{
		"0": 0, "010s": 10 * time.Second, "1ns": 1, "1m30s": 90 * time.Second, "1d12h": 36 * hour, "2w": 14 * day,
		// the console
		"250 ms": 250 * time.Millisecond, "5 min": 5 * time.Minute, "1.5 d": 36 * hour, "3,650 d": 3650 * day,
		// Python
		"0:00:00.500000": time.Second / 2, "1 day, 12:00:00": 36 * hour, "7 days, 0:00:00": 7 * day,
		// PostgreSQL
		"7 days": 7 * day, "1 day 12:00:00": 36 * hour, "36:00:00": 36 * hour, "1 hour 30 mins": 90 * time.Minute,
		// JavaScript and Java
		"PT1H30M": 90 * time.Minute, "P1DT12H": 36 * hour, "P7D": 7 * day, "PT0.5S": time.Second / 2,
	}, "15", "-1s", "+1s", "d", "1d-12h", "1dx", "1 5m", "1,5h", "12:30", "1M", "P1M", "P", "1 mon", "1 month", "1 year",
		"1y", "200000d", "9999999999h", "1:60:00", "1 02:00:00", "30 0:00:00", "1, 2:00:00", "1. 2:00:00")
}

func TestTime(t *testing.T) {
	local := time.FixedZone("CET", 3600)
	nine := time.Date(2026, 1, 31, 9, 0, 0, 0, time.UTC)
	in := func(zone *time.Location) func(string) (time.Duration, error) {
		return func(text string) (time.Duration, error) {
			at, err := ParseTime(text, nine, zone)
			return at.Sub(nine), err
		}
	}

	for _, zone := range []*time.Location{local, time.UTC, nil} {
		check(t, in(zone), map[string]time.Duration{
			"2026-01-31T09:00:00Z": 0, "2026-01-31T10:00+01:00": 0, "2026-01-31 09:00:00 UTC": 0,
			"-1d12h": -36 * time.Hour, "2h": -2 * time.Hour, "-02:00:00": -2 * time.Hour, "-3 days": -72 * time.Hour,
			"1 day, 2:00:00": -26 * time.Hour,
			// Python, PostgreSQL and Go
			"2026-01-31 09:00:00.000001+00:00": time.Microsecond, "2026-01-31T04:00:00-0500": 0,
			"2026-01-31 10:00:00.5+01": time.Second / 2, "2026-01-31 14:30:00+05:30": 0,
			"2026-01-31 01:00:00 -0800 PST": 0,
			// JavaScript
			"2026-01-31T09:00:00.000Z": 0, "Sat, 31 Jan 2026 09:00:00 GMT": 0,
			"Sat Jan 31 2026 10:00:00 GMT+0100 (Central European Standard Time)": 0,
			"2026-01-31T10:00:00+01:00[Europe/Berlin]":                           0,
		}, "-", "0", "-2", "--5h", "+2h", "09:00:00", "-1 day, 23:00:00", "2026-13-01", "01/02/2026",
			"2026-01-31 09:00:00 PST", "2026-01-31 09:00:00 GMT+1")
	}

	withoutOffset := map[string]time.Duration{
		"2026-01-31": -10 * time.Hour, "2026-01-31T10:00": 0, "2026-01-31 10:00": 0, "2026-01-31 10:00:00.000": 0,
		"2026-01-31 10:00:00 CET": 0,
	}
	check(t, in(local), withoutOffset)
	for text := range withoutOffset {
		if _, err := in(nil)(text); !errors.Is(err, ErrNoZone) {
			t.Errorf("%q without a zone: %v", text, err)
		}
	}
}

// TestShellWords lets a shell read the words.
func TestShellWords(t *testing.T) {
	for _, name := range []string{
		"a/b", "", "daily report;date", "O'Brien", `"$HOME"`, "`id`", "a/**", "~", `a\`, "#1", "{a,b}", "Zoë", "a\nb",
	} {
		out, err := exec.Command("sh", "-c", "printf '[%s]' "+Word(name)+" "+Quote(name)).Output()
		if want := "[" + name + "][" + name + "]"; err != nil || string(out) != want {
			t.Errorf("got %q, %v, want %q", out, err, want)
		}
	}
	if got := Argument("--yes"); got != "-- --yes" {
		t.Errorf("got %s", got)
	}
}
