package human

import (
	"errors"
	"regexp"
	"strings"
	"time"

	"github.com/xhit/go-str2duration/v2"
)

var errDuration = errors.New("want a duration with a unit, such as 500ms, 90s, 36h or 7d")

// ErrCalendar means that a duration has years or months.
var ErrCalendar = errors.New("years and months vary in length: write 365d for a year, or 30d for a month")

var calendarUnit = regexp.MustCompile(`(?i)\d ?(y|mo)`)

// isoDuration matches ISO 8601, as JavaScript and Java print it: P1DT12H. An M before the T would mean months.
var isoDuration = regexp.MustCompile(`^P((?:[\d.]+[WD])*)(?:T((?:[\d.]+[HMS])+))?$`)

// spellings rewrites the durations of other programs into that of Go, in this order. None of them has months or years,
// whose length varies.
var spellings = []struct {
	pattern *regexp.Regexp
	as      string
}{
	// Python and PostgreSQL: "1 day, 12:00:00" and "1 day 12:00:00". Without its unit, the 1 would join the hours.
	{regexp.MustCompile(`(?:^|([a-z]),? )(\d+):([0-5]\d):([0-5]\d(?:\.\d+)?)$`), "$1${2}h${3}m${4}s"},
	// Words, as in "7 days", or in the console's "5 min".
	{regexp.MustCompile(`(\d) ?(?:(w)eek|(d)ay|(h)our|(m)in(?:ute)?|(s)ec(?:ond)?)s?`), "$1$2$3$4$5$6"},
	{regexp.MustCompile(`(\d) ([a-zµ])`), "$1$2"},
	{regexp.MustCompile(`([a-z]) (\d)`), "$1$2"},
}

// ParseDuration parses a length of time such as 500ms, 1d12h, 7 days, 1:30:00 or PT1H30M. It refuses a sign, and a
// number without a unit other than 0. A day has 24 hours.
func ParseDuration(text string) (time.Duration, error) {
	if len(text) > maxBytes || strings.HasPrefix(text, "-") || strings.HasPrefix(text, "+") {
		return 0, errDuration
	}

	if parts := isoDuration.FindStringSubmatch(text); parts != nil {
		text = strings.ToLower(parts[1] + parts[2]) // elsewhere, capitals are refused: 1M may be meant as a month
	}
	text = ungroup(text)
	for _, s := range spellings {
		text = s.pattern.ReplaceAllString(text, s.as)
	}

	d, err := str2duration.ParseDuration(text)
	if err != nil && calendarUnit.MatchString(text) {
		return 0, ErrCalendar
	} else if err != nil {
		return 0, errDuration
	}
	return d, nil
}

// maxBytes is more than any duration or time needs. It keeps a huge parameter away from the regular expressions.
const maxBytes = 128

var (
	// ErrNoZone means that a time is valid, but that its zone is missing or unknown.
	ErrNoZone = errors.New("the time zone is missing or unknown: add Z or an offset, as in 2026-01-31T09:00:00+01:00")

	errTime = errors.New("want a time such as 2026-01-31T09:00:00Z, or an age such as -2h or -3d")
)

// ParseTime parses a time such as 2026-01-31T09:00:00Z, or an age such as -2h, which counts back from now. The minus is
// optional. A date means 00:00. A time without a zone is in the zone local; if that is nil, the error is ErrNoZone.
func ParseTime(text string, now time.Time, local *time.Location) (time.Time, error) {
	if len(text) > maxBytes {
		return time.Time{}, errTime
	}

	// 09:00:00 is more likely a time of day than an age. And Python's "-1 day, 23:00:00" means one hour ago, not 47.
	length, minus := strings.CutPrefix(text, "-")
	ambiguous := strings.Contains(length, ":") && minus == strings.Contains(length, "d")
	if age, err := ParseDuration(length); err == nil && !ambiguous && length != "0" { // 0 would be a seq
		return now.Add(-age), nil
	}

	text = zoneRemark.ReplaceAllString(text, "$1")
	for _, layout := range zonedLayouts {
		if t, err := time.Parse(layout, text); err == nil {
			return t, nil
		}
	}
	return parseLocalTime(text, local)
}

// parseLocalTime parses a time without an offset. Go would take an unknown abbreviation, such as PST in Paris, for UTC.
func parseLocalTime(text string, local *time.Location) (time.Time, error) {
	zone := local
	if local == nil {
		zone = time.UTC
	}

	for _, layout := range localLayouts {
		t, err := time.ParseInLocation(layout, text, zone)
		switch {
		case err != nil:
			continue
		case t.Location() != local:
			return time.Time{}, ErrNoZone
		}
		return t, nil
	}
	return time.Time{}, errTime
}

// zoneRemark matches an offset, and the name that JavaScript or Go add to it.
var zoneRemark = regexp.MustCompile(`([+-]\d\d:?\d\d)(?: \(.*\)|\[.*\]| [A-Z]+)$`)

var (
	zonedLayouts = append(
		layouts("Z07:00", "Z0700", "Z07", " Z07:00", " Z0700", " Z07", " UTC", " GMT"),
		"Mon Jan 02 2006 15:04:05 GMT-0700", // JavaScript's toString
		"Mon, 02 Jan 2006 15:04:05 GMT",     // and toUTCString
	)
	localLayouts = append(layouts("", " MST"), time.DateOnly)
)

// layouts returns the forms of ISO 8601 with each of the endings. Go accepts a fraction after the seconds by itself.
func layouts(endings ...string) (all []string) {
	for _, ending := range endings {
		for _, clock := range []string{"T15:04:05", " 15:04:05", "T15:04", " 15:04"} {
			all = append(all, time.DateOnly+clock+ending)
		}
	}
	return all
}
