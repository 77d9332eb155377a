package cli

import (
	"cmp"
	"errors"
	"time"

	"chorale/client"
	"chorale/internal/human"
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

// SettleRange must be called once --from and --until are both parsed. It refuses the same date at both ends.
//
// It also computes an age in until again, so that it doesn't count from an earlier instant than one in from. Otherwise
// "--until -1h --from -1h" would be a swapped range.
func SettleRange(from *From, until *Moment) error {
	if until.text == "" {
		return nil
	}
	return cmp.Or(RefuseSameDate(from.text, until.text), until.Set(until.text))
}

// RefuseSameDate returns a usage error if the start and the end of a range are the same date. Nodes refuse such a
// range, too, but they don't know the time zone, and so can't name the next day as the user would write it.
func RefuseSameDate(start, end string) error {
	day, err := time.ParseInLocation(time.DateOnly, start, time.Local)
	if err != nil || start != end {
		return nil
	}

	next := day.AddDate(0, 0, 1)
	advice := "end at " + next.Format(time.DateOnly)
	if next.After(time.Now()) { // nodes refuse an end in the future
		advice += " once that day has begun, or leave out the end to read up to now"
	}
	return Usagef("the range from %s until %s is empty, because a date means 00:00. For the whole day, %s",
		start, end, advice)
}

// parseMoment parses a moment. The minus of an age is optional, because the unit tells it from a seq.
func parseMoment(s string, now time.Time) (client.Moment, error) {
	if s == "tip" || s == "now" {
		return client.AtTip(), nil
	}
	if n, err := human.ParseCount(s); err == nil {
		return client.AtSeq(n), nil
	}
	switch t, err := human.ParseTime(s, now, now.Location()); {
	case errors.Is(err, human.ErrNoZone):
		return client.Moment{}, err
	case err == nil:
		return client.AtTime(t), nil
	}
	return client.Moment{}, errors.New("want a sequence number, a time such as 2026-01-31T09:00:00Z or 2026-01-31, " +
		"an age such as 2h or 3d, or now")
}
