package cli

import (
	"errors"
	"strconv"
	"strings"
	"time"

	"chorale/client"
)

// Moment is a flag or an argument for a point of the stream. The zero value means that none is given. It says where a
// read ends, or as of when it shows values: --until, get --at, and the arguments of diff.
type Moment struct {
	client.Moment
	text string
}

// Set implements pflag.Value.
func (m *Moment) Set(s string) (err error) {
	m.text = s
	m.Moment, err = parseMoment(s, time.Now())
	return err
}

// Type implements pflag.Value.
func (m *Moment) Type() string { return "moment" }

// String implements pflag.Value.
func (m *Moment) String() string { return m.text }

// parseMoment parses a moment. The minus of an age is optional, because the unit tells it from a seq.
func parseMoment(s string, now time.Time) (client.Moment, error) {
	if s == "tip" || s == "now" {
		return client.AtTip(), nil
	}
	if n, err := strconv.ParseUint(s, 10, 64); err == nil {
		return client.AtSeq(n), nil
	}
	if d, err := parseDuration(strings.TrimPrefix(s, "-")); err == nil && d > 0 {
		return client.AtTime(now.Add(-d)), nil
	}
	for _, layout := range timeLayouts {
		if t, err := time.ParseInLocation(layout, s, now.Location()); err == nil {
			return client.AtTime(t), nil
		}
	}
	return client.Moment{}, errors.New("want a sequence number, a time such as 2026-01-31T09:00:00Z or 2026-01-31, " +
		"an age such as 2h or 3d, or now")
}
