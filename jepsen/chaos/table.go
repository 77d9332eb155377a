//go:build linux

package chaos

import (
	"cmp"
	"slices"
	"strings"

	"chorale/jepsen/chaos/faults"
)

// This file has the scenarios of "chorale-chaos table". That command runs each fault alone with several seeds, and
// prints the verdicts with a row for each fault and a column for each invariant.

// rowSettings make a short run overflow the tip, merge files and take a snapshot.
const rowSettings = "rate 100\npayload 3000\nduration 5s\n"

// staysDown keeps a killed node down until the others have acknowledged a new message.
const staysDown = "down=yes progress=yes"

const everyStoreFault = `at 3s object-store for=1.5s progress=yes how=forget
at 5s object-store for=1.5s progress=yes how=whole
at 7s object-store for=1.5s progress=yes how=flip
at 9s object-store for=1.5s progress=yes how=mute
at 11s object-store for=1.5s progress=yes how=hang
at 13s object-store for=1.5s progress=yes how=busy
at 15s object-store for=4s progress=yes how=flaky`

const everyFile = "file={data,log,vote,snapshot,snapshot-meta,identity}"

// rowEvents replaces the default event "at 2s FAULT for=500ms" for some faults. A row has one variant for each
// combination of the values in braces. The seed chooses missing targets and options. Faults that damage a file come
// late, so that a snapshot exists.
var rowEvents = map[string]string{
	"bad-block":      "at 5s bad-block for=100ms " + everyFile,
	"client":         "at 1s client for=200ms\nrepeat 3 every 1s",
	"clock":          "at 2s clock one for=2s by={1h,-1h} strobe={no,yes}",
	"consumer-cut":   "at 2s consumer-cut for=5s consumer={c2,c3}",
	"consumer-kill":  "at 2s consumer-kill for=500ms\nrepeat 3 every 1s",
	"consumer-pause": "at 2s consumer-pause for=5s consumer={c2,c3}",
	"crowd":          "at 5s crowd for=500ms clients=1000 shape={restart,catch-up,fan-out,shared}",
	"crowd-kill":     "at 5s crowd-kill {leader,follower} for=500ms clients=1000",
	"disk-error":     "at 3s disk-error for=1s times=once call={sync,read,write,create,rename}",
	"disk-full":      "at 2s disk-full for=2s",
	"disk-hang":      "at 2s disk-hang {leader,follower} for=2s progress=yes",
	"disk-slow":      "at 2s disk-slow {leader,follower} for=3s delay=300ms progress=yes",
	"dns":            "at 1s dns all for=3s progress=yes answer={none,unknown}\nat 2s kill leader for=2s " + staysDown,
	"flip":           "at 5s flip for=100ms " + everyFile,
	"grow":           "nodes {1,3}\nat 2s grow for=500ms by=2 progress=yes",
	"helix":          "at 5s helix for=100ms",
	"kill":           "at 1s kill {one,all} for=200ms\nrepeat 10 every 2s",
	"kill-at":        "at 1s kill-at for=200ms step={write-segment,rename-segment,write-merged,rename-merged,delete}",
	"object-store":   everyStoreFault,
	"old-file":       "at 2s old-file for=500ms file={log,vote,identity}",
	"partition":      "nodes 5\nat 2s partition {leader,minority} for=2s shape={apart,bridge,mute,deaf}",
	"pause":          "at 2s pause {leader,minority,majority} for=2s",
	"pause-sender":   "at 1s pause-sender for=2s progress=yes during={snapshot,copy}",
	"power":          "at 3s power one for=200ms before=sync file=*.wal",
	"shrink":         "at 2s shrink majority for=500ms progress=yes",
	"slow":           "at 2s slow for=2s delay=200ms loss=5%",
	"stall":          "payload 30000\nat 1s stall for=5s progress=yes",
	"stray-clone":    "at 2s stray-clone {leader,follower} for=500ms copied=running",
	"truncate":       "at 5s truncate for=100ms " + everyFile + " lose={end,part,all,file}",
	"unplug":         "at 2s unplug for=2s",
	"upgrade":        "at 2s upgrade {majority,all} for=4s progress=yes",
	"wipe":           "at 2s wipe for=500ms id={old,new}",
}

// combined lists the built-in scenarios that are rows of the table.
var combined = []string{"blackout", "churn", "failed-sync", "part-kill", "pause-kill", "slow-copy"}

// Variant is one of the scenarios of a row in the table of faults and invariants.
type Variant struct {
	Row     string
	Choices []string // the values that distinguish it from the other variants of its row
	Text    string   // the scenario
}

// String returns a name such as "truncate log end".
func (v Variant) String() string { return strings.Join(append([]string{v.Row}, v.Choices...), " ") }

// Variants returns the scenarios of the table, row by row. Each fault has a row, unless it is fatal, which means that
// no cluster can pass it. The last rows combine faults.
func Variants() (out []Variant) {
	for _, f := range faults.All() {
		if f.Fatal {
			continue
		}
		out = append(out,
			expand(Variant{Row: f.Name, Text: rowSettings + cmp.Or(rowEvents[f.Name], "at 2s "+f.Name+" for=500ms")})...)
	}

	for _, b := range Builtins() {
		if slices.Contains(combined, b.Name) {
			out = append(out, Variant{Row: b.Name, Text: b.Text})
		}
	}
	return out
}

// expand returns a variant for each combination of the values in braces.
func expand(v Variant) (out []Variant) {
	before, rest, found := strings.Cut(v.Text, "{")
	if !found {
		return []Variant{v}
	}

	values, after, _ := strings.Cut(rest, "}")
	for value := range strings.SplitSeq(values, ",") {
		out = append(out, expand(Variant{v.Row, append(slices.Clone(v.Choices), value), before + value + after})...)
	}
	return out
}
