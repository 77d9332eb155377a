package web

import (
	"cmp"
	"fmt"
	"net/http"
	"regexp"
	"time"

	"chorale/internal/human"
)

// This file parses the parameters that are numbers, sizes, durations or times.

// unlimited is the upper bound of a number that has no limit of its own.
const unlimited = 1<<63 - 1

// number returns a parameter that must be between low and high, or 0 if it's missing.
func (x *exchange) number(key string, low, high uint64) (uint64, error) {
	if !x.query.Has(key) {
		return 0, nil
	}
	return parseNumber(key, x.query.Get(key), low, high)
}

func parseNumber(key, text string, low, high uint64) (uint64, error) {
	n, err := human.ParseCount(text)
	if err == nil && n >= low && n <= high {
		return n, nil
	}

	want := fmt.Sprint("a number from ", low)
	if high != unlimited {
		want += fmt.Sprint(" to ", high)
	}
	return 0, invalid("%s = %.40q: want %s", key, text, want)
}

// size returns a parameter that must be at least low bytes, or 0 if it's missing.
func (x *exchange) size(key string, low int64) (uint64, error) {
	if !x.query.Has(key) {
		return 0, nil
	}

	n, err := human.ParseSize(x.query.Get(key))
	if err == nil && n < low {
		err = fmt.Errorf("want a number from %d", low)
	}
	if err != nil {
		return 0, invalid("%s = %.40q: %v", key, x.query.Get(key), err)
	}
	return uint64(n), nil
}

// duration returns a parameter that must be a positive duration. It is 0 if it's missing.
func (x *exchange) duration(key string) (time.Duration, error) {
	if !x.query.Has(key) {
		return 0, nil
	}

	d, err := human.ParseDuration(x.query.Get(key))
	if err != nil || d == 0 {
		return 0, invalid("%s = %.40q: want a duration such as 30s, 12h or 7d", key, x.query.Get(key))
	}
	return d, nil
}

// lostPlus matches a time whose offset has lost its +, which a URL's decoding turns into a space.
var lostPlus = regexp.MustCompile(`(:\d\d(?:\.\d+)? ?|GMT) (\d\d)`)

// parseTime parses a time or an age. All ages of a request count from the same instant. Otherwise from=-1h&until=-1h
// could be a swapped range. local is nil unless the client has named its time zone.
func (x *exchange) parseTime(text string, local *time.Location) (time.Time, error) {
	if x.agesFrom.IsZero() {
		x.agesFrom = x.Now()
	}
	return human.ParseTime(lostPlus.ReplaceAllString(text, "$1+$2"), x.agesFrom, local)
}

// parse serves GET /v1/parse, which lets the console read what its user has typed without a parser of its own.
func (x *exchange) parse() error {
	count, countErr := x.number("count", 0, unlimited)
	size, sizeErr := x.size("size", 0)
	duration, durationErr := x.duration("duration")
	at, timeErr := x.localTime()
	if err := cmp.Or(countErr, sizeErr, durationErr, timeErr); err != nil {
		return err
	}

	return x.replyJSON(http.StatusOK, struct {
		Count    uint64    `json:"count"`
		Size     uint64    `json:"size"`
		Duration float64   `json:"duration_seconds"`
		Time     time.Time `json:"time,omitzero"`
	}{count, size, duration.Seconds(), at.UTC()})
}

// localTime returns the parameter time, which needs no offset if the parameter zone is given.
func (x *exchange) localTime() (at time.Time, err error) {
	if !x.query.Has("time") {
		return at, nil
	}

	var local *time.Location
	if name := x.query.Get("zone"); name != "" {
		if local, err = time.LoadLocation(name); err != nil {
			return at, invalid("zone = %.40q: want a time zone such as UTC or Europe/Berlin", name)
		}
	}
	if at, err = x.parseTime(x.query.Get("time"), local); err != nil {
		return at, invalid("time = %.40q: %v", x.query.Get("time"), err)
	}
	return at, nil
}
