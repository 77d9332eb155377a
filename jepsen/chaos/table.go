//go:build linux

package chaos

import (
	"cmp"
	"slices"

	"chorale/jepsen/faults"
)

// rowSettings make a short run overflow the tip, merge files and take a snapshot.
const rowSettings = "rate 100\npayload 3000\nduration 5s\n"

// rowEvents replaces the default event "at 2s FAULT for=500ms" for some faults. The seed chooses missing targets and options.
// Faults that damage a file come late, so that a snapshot exists.
var rowEvents = map[string]string{
	"bad-block":  "at 5s bad-block for=100ms",
	"client":     "at 1s client for=200ms\nat 2s client for=200ms\nat 3s client for=200ms",
	"clock":      "at 2s clock for=2s",
	"disk-error": "at 3s disk-error for=1s",
	"disk-full":  "at 2s disk-full for=2s",
	"disk-hang":  "at 2s disk-hang for=2s progress=yes",
	"flip":       "at 5s flip for=100ms",
	"helix":      "at 5s helix for=100ms",
	"kill":       "at 1s kill for=200ms\nat 2.5s kill for=200ms\nat 4s kill all for=200ms",
	"kill-at":    "at 1s kill-at for=200ms",
	"partition":  "at 2s partition for=2s",
	"pause":      "at 2s pause for=2s",
	"power":      "at 3s power one for=200ms before=sync file=*.wal",
	"slow":       "at 2s slow for=2s delay=200ms loss=5%",
	"truncate":   "at 5s truncate for=100ms",
	"unplug":     "at 2s unplug for=2s",
}

// combined lists the built-in scenarios that are rows of the table.
var combined = []string{"blackout", "churn", "part-kill", "pause-kill"}

// Rows returns the rows of the table of faults and invariants: a short scenario for each fault, and then some combinations.
func Rows() (out []Builtin) {
	for _, f := range faults.All() {
		out = append(out, Builtin{f.Name, f.Summary, rowSettings + cmp.Or(rowEvents[f.Name], "at 2s "+f.Name+" for=500ms")})
	}
	for _, b := range Builtins() {
		if slices.Contains(combined, b.Name) {
			out = append(out, b)
		}
	}
	return out
}
