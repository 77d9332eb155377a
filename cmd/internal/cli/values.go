package cli

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"chorale/client"
	"chorale/internal/human"
)

// Size is a flag for an amount of memory or disk, such as 1048576, 64KiB or 1.5GiB.
type Size int64

// Set implements pflag.Value.
func (b *Size) Set(s string) error {
	n, err := human.ParseSize(s)
	if err == nil {
		*b = Size(n)
	}
	return err
}

// Type implements pflag.Value.
func (b *Size) Type() string { return "size" }

// String implements pflag.Value.
func (b *Size) String() string {
	if *b == 0 {
		return "0" // pflag hides a default of "0" in the help text
	}
	return Bytes(uint64(*b))
}

// Duration is a flag for a length of time, such as 500ms, 15s, 36h, 7d or 1d12h.
type Duration struct {
	value *time.Duration
	min   time.Duration
}

// PositiveDuration returns a flag for a positive duration. The value of p is the default.
func PositiveDuration(p *time.Duration) *Duration { return &Duration{p, 1} }

// DurationOrZero is like PositiveDuration, but the flag also accepts 0.
func DurationOrZero(p *time.Duration) *Duration { return &Duration{p, 0} }

// Set implements pflag.Value.
func (d *Duration) Set(s string) error {
	v, err := human.ParseDuration(s)
	if err == nil && v >= d.min {
		*d.value = v
		return nil
	}
	if errors.Is(err, human.ErrCalendar) {
		return err
	}
	if d.min > 0 {
		return errors.New("want a positive duration with a unit, such as 500ms, 90s, 36h or 7d")
	}
	return errors.New("want a duration with a unit, such as 500ms, 90s, 36h or 7d, or 0")
}

// Type implements pflag.Value.
func (d *Duration) Type() string { return "duration" }

// String implements pflag.Value.
func (d *Duration) String() string {
	if d.value == nil { // pflag also calls String on a zero Duration
		return "0"
	}
	return DurationString(*d.value)
}

const day = 24 * time.Hour

// DurationString formats a duration in the short form that flags accept: 7d, 36h, 1h30m.
func DurationString(d time.Duration) string {
	switch s := d.String(); {
	case d == 0:
		return "0"
	case d%day == 0:
		return fmt.Sprintf("%dd", d/day)
	case d%time.Hour == 0:
		return strings.TrimSuffix(s, "0m0s")
	case d%time.Minute == 0:
		return strings.TrimSuffix(s, "0s")
	default:
		return s
	}
}

// From is a flag for where a subscription starts. The zero value is the oldest message.
type From struct {
	client.Start
	text string
}

// Set implements pflag.Value.
func (f *From) Set(s string) (err error) {
	f.text = s
	f.Start, err = parseStart(s, time.Now())
	return err
}

// Type implements pflag.Value.
func (f *From) Type() string { return "position" }

// String implements pflag.Value.
func (f *From) String() string { return cmp.Or(f.text, "first") }

// IsSet reports whether the user has given a start.
func (f *From) IsSet() bool { return f.text != "" }

// IsTip reports whether the start is the end of the stream.
func (f *From) IsTip() bool { return namesTip(f.text) }

func namesTip(s string) bool { return s == "tip" || s == "now" || s == "end" }

func parseStart(s string, now time.Time) (client.Start, error) {
	switch s {
	case "first", "earliest", "oldest", "beginning", "0":
		return client.First(), nil
	case "latest":
		return client.Latest(), nil
	}
	if namesTip(s) {
		return client.Tip(), nil
	}

	if n, err := human.ParseCount(s); err == nil && n > 0 {
		return client.AfterSeq(n - 1), nil
	}
	switch t, err := human.ParseTime(s, now, now.Location()); {
	case errors.Is(err, human.ErrNoZone):
		return client.Start{}, err
	case t.After(now):
		return client.Start{}, errors.New("this time is in the future: check its date and its time zone")
	case err == nil:
		return client.FromTime(t), nil
	}

	return client.Start{},
		errors.New("want first, latest, tip, a sequence number from 1, a time such as 2026-01-31T09:00:00Z or 2026-01-31, " +
			"or an age such as -2h or -3d")
}

// Choice is a flag with a fixed set of values.
type Choice struct {
	Value   string
	Allowed []string
}

// Set implements pflag.Value.
func (c *Choice) Set(s string) error {
	if !slices.Contains(c.Allowed, s) {
		return fmt.Errorf("want one of %s", strings.Join(c.Allowed, ", "))
	}
	c.Value = s
	return nil
}

// Type implements pflag.Value.
func (c *Choice) Type() string { return strings.Join(c.Allowed, "|") }

// String implements pflag.Value.
func (c *Choice) String() string { return c.Value }

// Addresses is a flag for a list of host:port, separated by commas. It can be repeated.
type Addresses struct {
	List *[]string // holds the default until the flag is set
	set  bool
}

// Set implements pflag.Value.
func (a *Addresses) Set(s string) error {
	var list []string
	for part := range strings.SplitSeq(s, ",") {
		part = strings.TrimSpace(part)
		_, port, err := net.SplitHostPort(part)
		if _, bad := strconv.ParseUint(port, 10, 16); err != nil || bad != nil {
			return errors.New("want host:port, or several separated by commas")
		}
		list = append(list, part)
	}

	if a.set {
		list = append(*a.List, list...)
	}
	*a.List = list
	a.set = true
	return nil
}

// Type implements pflag.Value.
func (a *Addresses) Type() string { return "host:port,..." }

// String implements pflag.Value.
func (a *Addresses) String() string {
	if a.List == nil {
		return ""
	}
	return strings.Join(*a.List, ",")
}
