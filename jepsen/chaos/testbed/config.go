//go:build linux

// Package testbed is the cluster that chorale-chaos breaks. It gives faults their primitives: processes that can be
// killed and paused, a network that can be cut, and disks that can fail. It starts the cluster itself, or controls an
// existing one with the user's commands. It also watches the nodes, and restarts those that exit at once.
package testbed

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"chorale/jepsen/chaos/faultfs"
	"chorale/jepsen/chaos/netns"
	"chorale/jepsen/chaos/traffic"
	"chorale/jepsen/chaos/wallclock"
)

// Config says which cluster to use.
type Config struct {
	Binary string // chorale
	Other  string // another version of chorale, or ""
	Alerts string // a file with the alert rules that watch a soak, or ""
	// Attach, if not nil, is an existing cluster to use instead.
	Attach *Attachment
	// Application, if not nil, runs instead of the tool's consumers.
	Application *Application
}

// Shared reports whether the cluster has other clients than those of the tool.
func (c Config) Shared() bool { return c.Attach != nil || c.Application != nil }

// Programs returns the names of the programs that faults can hit.
func (c Config) Programs() (names []string) {
	if c.Application == nil {
		return ConsumerNames
	}
	for i := range c.Application.Exec {
		names = append(names, fmt.Sprint("app", i+1))
	}
	return names
}

// Attachment describes an existing cluster.
type Attachment struct {
	Addresses []string // the API addresses of all nodes
	Dialer    traffic.Dialer
	Hooks     Hooks
	HooksDir  string // the directory of the file with the hooks
}

// Need is something that a fault needs from the cluster or the machine.
type Need int

// The needs, and what they allow.
const (
	Nothing   Need = iota
	Kills          // Node.Kill and Node.Start
	Stops          // Node.Stop and Node.Start
	Pauses         // Node.Pause
	Cuts           // Cluster.Cut between nodes
	Hosts          // Cluster.Cut between nodes and clients, Cluster.Hide and Program.Cut; implies Files
	Delays         // Cluster.Delay
	Disks          // Node.Disk and Node.PowerOff
	Files          // Node.Edit, Node.Repair, Node.Clone, Node.Drain, Node.Remove and Cluster.Extras
	Clocks         // Node.ShiftClock
	Versions       // Node.UseOther
	Consumers      // Cluster.Program
	Names          // Node.BreakNames
	Objects        // Cluster.Intercept
)

// Lacks returns an error that says why the cluster can't meet a need, or nil if the cluster can meet it.
func (c Config) Lacks(need Need) error {
	needsNamespaces := need == Cuts || need == Hosts || need == Delays || need == Names

	switch {
	case need == Nothing, need == Consumers && c.Application != nil:
		return nil
	case c.Attach != nil:
		return c.Attach.Hooks.lack(need)
	case needsNamespaces && netns.Missing() != nil:
		return fmt.Errorf("it needs network namespaces: %w", netns.Missing())
	case need == Delays:
		f, err := os.OpenFile(netns.TapDevice, os.O_RDWR, 0)
		if err != nil {
			return err
		}
		return f.Close()
	case need == Disks:
		return probeFUSE()
	case need == Clocks:
		return wallclock.Unsupported()
	case need == Versions && c.Other == "":
		return errors.New("it needs a second binary: use --other")
	}
	return nil
}

// probeFUSE tries once whether this process may mount a FUSE file system.
var probeFUSE = sync.OnceValue(func() error {
	dir, err := os.MkdirTemp("", "chorale-chaos-")
	if err != nil {
		return err
	}
	defer os.Remove(dir)

	d, err := faultfs.Mount(dir)
	if err == nil {
		_, err = d.PowerOff(faultfs.Keep, nil)
	}
	return err
})

// Options describe the cluster of one run. An attached cluster uses only Dir, Root and Now.
type Options struct {
	Dir     string // for data directories and logs
	Root    string // the subtree of the tool's own messages
	Nodes   int
	Flags   []string // for chorale serve
	FUSE    bool     // put the data directories on faultfs
	Names   bool     // the nodes know each other by names
	Objects bool     // the nodes have an object store
	Now     func() time.Duration

	// Crashed is called when a node exits although no fault allows it. It must not call methods of a Node.
	Crashed func(text string)
	// Refused is called after Crashed if the node has stayed up, but refuses to run.
	Refused func()
}
