package cli

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"chorale/client"
)

// Size is a flag for an amount of memory or disk, such as 1048576, 64KiB or 1.5GiB.
type Size int64

// The order of units matters. The binary units must come first, because the function Bytes uses units[:binaryUnits].
// Size.Set uses the first suffix that matches, so "B" must come after "MB".
var units = []struct {
	name  string
	bytes float64
}{
	{"TiB", 1 << 40}, {"GiB", 1 << 30}, {"MiB", 1 << 20}, {"KiB", 1 << 10},
	{"Ti", 1 << 40}, {"Gi", 1 << 30}, {"Mi", 1 << 20}, {"Ki", 1 << 10}, // as in Kubernetes
	{"TB", 1e12}, {"GB", 1e9}, {"MB", 1e6}, {"kB", 1e3}, {"KB", 1e3}, {"B", 1}, {"", 1},
}

const binaryUnits = 4

// Set implements pflag.Value.
func (b *Size) Set(s string) error {
	for _, u := range units {
		number, ok := strings.CutSuffix(s, u.name)
		if !ok {
			continue
		}
		v, err := strconv.ParseFloat(strings.TrimSpace(number), 64)
		if err != nil || v < 0 || v*u.bytes >= math.MaxInt64 || math.IsNaN(v) {
			break
		}
		*b = Size(v * u.bytes)
		return nil
	}
	return errors.New("want a number of bytes such as 1048576, 64KiB, 256MiB or 8GiB")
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
	v, err := parseDuration(s)
	if err == nil && v >= d.min {
		*d.value = v
		return nil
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

// parseDuration is time.ParseDuration with an optional number of days in front.
func parseDuration(s string) (time.Duration, error) {
	days, rest, ok := strings.Cut(s, "d")
	if !ok {
		return time.ParseDuration(s)
	}

	n, err := strconv.ParseUint(days, 10, 16)
	if err != nil || rest == "" {
		return time.Duration(n) * day, err
	}

	more, err := time.ParseDuration(rest)
	if sum := time.Duration(n)*day + more; more >= 0 && sum >= more {
		return sum, err
	}
	return 0, fmt.Errorf("%q is negative or too long", s)
}

// From is a flag for where a subscription starts. The zero value is the oldest message.
type From struct {
	client.Start
	text string
}

// timeLayouts are the formats that --from accepts. A time without a zone is local time.
var timeLayouts = []string{
	time.RFC3339Nano, "2006-01-02T15:04:05", "2006-01-02 15:04:05", "2006-01-02 15:04", time.DateOnly,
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

	if n, err := strconv.ParseUint(s, 10, 64); err == nil && n > 0 {
		return client.AfterSeq(n - 1), nil
	}
	if d, err := parseDuration(strings.TrimPrefix(s, "-")); err == nil && d >= 0 { // the unit tells an age from a seq
		return client.FromTime(now.Add(-d)), nil
	}
	for _, layout := range timeLayouts {
		t, err := time.ParseInLocation(layout, s, now.Location())
		switch {
		case err != nil:
			continue
		case t.After(now):
			return client.Start{}, errors.New("this time is in the future: check its date and its time zone")
		}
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
