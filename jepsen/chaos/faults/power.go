//go:build linux

package faults

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"chorale/internal/wait"
	"chorale/jepsen/chaos/faultfs"
	"chorale/jepsen/chaos/testbed"
)

// callWait is how long a fault waits for a node to make a certain call to its disk.
const callWait = 3 * time.Second

// fileOption selects files by name.
var fileOption = Option{
	Name:   "file",
	Help:   "a pattern for the file's name",
	Values: []string{"*", "*", "*.wal", "*.tmp"},
	Check: func(v string) error {
		_, err := path.Match(v, "")
		return err
	},
}

func init() {
	register(Fault{
		Name:    "power",
		Summary: "cut the power, so that unsynced writes are lost",
		Details: "The power fails just before a target node makes the chosen system call on a matching file. " +
			"If no such call comes within 3 s, the power fails anyway. " +
			"Unsynced changes of files and directories are then lost:\n" +
			"  drop     all of them\n" +
			"  tear     from a random sector on\n" +
			"  reorder  a random half of the sectors and names",
		Needs:   testbed.Disks,
		Targets: []string{"leader", "follower", "majority", "all", "all"},
		Options: []Option{
			{Name: "lose", Help: "what is lost", Values: []string{"drop", "tear", "reorder"}},
			{Name: "before", Help: "the call", Values: []string{"sync", "sync", "write", "create", "rename", "remove"}},
			fileOption,
		},
		Inject: power,
	})
}

// power blocks the chosen call on the disks of all victims. When the first victim reaches it, all lose power together.
// A cut at a random moment would often find nothing unsynced.
//
// The disks are file systems that the tool serves (faultfs), so it knows what is unsynced. A rule without an error
// makes a call hang. injectAndUndo handles all victims concurrently, and starts them after the fault's duration.
func power(ctx context.Context, e *Event) error {
	waiting, cut := context.WithTimeout(ctx, callWait)
	defer cut()

	rands := e.rands(e.Nodes)
	var hadUnsynced atomic.Bool
	err := e.injectAndUndo(func(n *testbed.Node) error {
		hit, remove := n.Disk(faultfs.Rule{Ops: []faultfs.Op{faultfs.Op(e.Options["before"])}, Glob: e.Options["file"]})
		defer remove()
		if wait.For(waiting, hit) {
			e.Notef("%s makes the call", n.Name)
			cut()
		} else if waiting.Err() == context.DeadlineExceeded {
			e.Notef("%s made no %s call on %s within %v", n.Name, e.Options["before"], e.Options["file"], callWait)
		}

		unsynced, err := n.PowerOff(faultfs.Loss(e.Options["lose"]), rands[n])
		e.Notef("%s is off; unsynced contents: %s; unsynced names: %s",
			n.Name, summarize(unsynced.Contents), summarize(unsynced.Names))
		if len(unsynced.Contents)+len(unsynced.Names) > 0 {
			hadUnsynced.Store(true)
		}
		return err
	}, (*testbed.Node).Start)

	if err == nil && !hadUnsynced.Load() { // nothing was unsynced, so this was only a kill
		return ErrNoEffect
	}
	return err
}

// summarize lists file names. It counts numbered files by their extension, as in "identity.json, 36 *.seg".
func summarize(names []string) string {
	var out []string
	numbered := map[string]int{}
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		if name[0] >= '0' && name[0] <= '9' {
			numbered[path.Ext(name)]++
		} else {
			out = append(out, name)
		}
	}

	for _, ext := range slices.Sorted(maps.Keys(numbered)) {
		out = append(out, fmt.Sprintf("%d *%s", numbered[ext], ext))
	}
	return cmp.Or(strings.Join(out, ", "), "none")
}
