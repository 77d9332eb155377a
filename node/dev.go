package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"chorale/membership"
	"chorale/membership/voters"
	"chorale/node/replica/datadir"

	"golang.org/x/sync/errgroup"
)

// Dev configures a cluster that runs in one process, for trying out Chorale.
type Dev struct {
	Nodes    int    // 1 to 9
	Dir      string // contains one data directory per node
	Port     int    // API port of the first node; node i uses Port+10i to Port+10i+4
	TipBytes int64  // tip size of each node; 0 means 16 MiB
	LogLevel string
	LogJSON  bool
	Version  string
	// HTTPOrigins and HTTPHosts are as in Config. Pages from localhost may always use the HTTP API.
	HTTPOrigins, HTTPHosts []string
	// LogOutput must not block. Nil means standard error.
	LogOutput io.Writer
	// Ready is called once, when all nodes that haven't left the cluster are ready, and new ones vote.
	Ready func([]Addresses)
	// Left is called when one node stops while the others keep running. If the node was drained, err is nil. If it was
	// removed or not accepted, err gives the reason.
	Left func(id string, err error)
}

const (
	devTipBytes     = 16 << 20
	devSegmentBytes = 4 << 20
	devPortStride   = 10
	devPorts        = 5 // per node
	// All nodes share one machine, so a stall of half a second doesn't mean that a node is dead.
	devElectionTimeout = time.Second
)

// RunDev runs the cluster on the loopback interface. It returns when ctx ends, a node fails, or all nodes
// have been drained. If the directory already has a cluster, new nodes join it.
func RunDev(ctx context.Context, d Dev) error {
	if d.Nodes < 1 || d.Nodes > maxExpect {
		return &ConfigError{"nodes", strconv.Itoa(d.Nodes), fmt.Sprintf("want 1 to %d", maxExpect)}
	}
	if most := math.MaxUint16 - devPortStride*(d.Nodes-1) - devPorts + 1; d.Port < 1 || d.Port > most {
		return &ConfigError{
			"port", strconv.Itoa(d.Port), fmt.Sprintf("want 1 to %d, so that there are ports for %d nodes", most, d.Nodes),
		}
	}

	nodes, ctx := errgroup.WithContext(ctx)
	var caller sync.WaitGroup // runs Ready, which may wait for something that the nodes do
	defer caller.Wait()

	// Each node reports through change when it is ready or has left. Once all have reported, change calls Ready.
	var mu sync.Mutex // guards the next three variables
	serving := map[string]Addresses{}
	left := 0
	announced := false
	change := func(edit func()) {
		mu.Lock()
		defer mu.Unlock()
		edit()
		if !announced && len(serving) > 0 && len(serving)+left >= d.Nodes {
			announced = true
			list := slices.SortedFunc(maps.Values(serving), func(a, b Addresses) int { return cmp.Compare(a.ID, b.ID) })
			caller.Go(func() { d.Ready(list) })
		}
	}

	for _, c := range d.Configs() {
		// The nodes stop together. Drop their warnings during the shutdown, or each node would report the others as lost.
		c.hush = func() bool { return ctx.Err() != nil }
		c.ready = func(a Addresses) { change(func() { serving[a.ID] = a }) }
		nodes.Go(func() error {
			err := Run(ctx, c)
			if err != nil && !NotMember(err) {
				return err
			}
			if ctx.Err() != nil { // a removal just before the end is no failure, and the next start reports it
				return nil
			}

			// This node was drained, removed or not accepted. The others keep running.
			change(func() {
				delete(serving, c.ID)
				left++
				if left < d.Nodes || err == nil { // if no node remains, RunDev returns the error instead
					d.Left(c.ID, err)
					err = nil
				}
			})
			return err
		})
	}
	return nodes.Wait()
}

// NotMember reports whether an error from Run means that the node must not run with its current data directory.
// Restarting the node doesn't help.
func NotMember(err error) bool {
	var removed *voters.RemovedError
	var refused *membership.NotMemberError
	saved, ok := errors.AsType[*datadir.Refusal](err)
	return errors.As(err, &removed) || errors.As(err, &refused) || (ok && saved.Reason.MustSave())
}

// Configs returns the configuration of each node, for a program that runs the nodes itself.
func (d Dev) Configs() []Config {
	at := func(node, port int) string { return fmt.Sprintf("127.0.0.1:%d", d.Port+devPortStride*node+port) }
	var seeds []string // a single node starts sooner without any
	for i := range d.Nodes {
		if d.Nodes > 1 {
			seeds = append(seeds, at(i, 3))
		}
	}

	expect := d.expect()
	var out []Config
	for i := range d.Nodes {
		c := DefaultConfig()
		c.ID = devName(i)
		c.Dir = filepath.Join(d.Dir, c.ID)

		c.API = at(i, 0)
		c.HTTP = at(i, 1)
		c.Raft = at(i, 2)
		c.Gossip = at(i, 3)

		c.BootstrapExpect = expect
		c.Join = seeds
		c.TipBytes = cmp.Or(d.TipBytes, devTipBytes)
		c.HTTPOrigins = d.HTTPOrigins
		c.HTTPHosts = d.HTTPHosts
		c.localOrigins = true
		c.AllowAnonymous = true // so that tokens can be tried
		c.SegmentBytes = devSegmentBytes
		if d.Nodes > 1 {
			c.ElectionTimeout = devElectionTimeout
		}

		c.LogLevel = cmp.Or(d.LogLevel, c.LogLevel)
		c.LogJSON = d.LogJSON
		c.Version = d.Version
		c.LogOutput = d.LogOutput
		out = append(out, c)
	}
	return out
}

// expect returns the BootstrapExpect of the nodes. It is 0 if a cluster exists, even if its data is only on nodes that
// don't run. Read errors are ignored here, because each node reports them when it starts.
func (d Dev) expect() int {
	for i := range maxExpect {
		if id, _ := datadir.ReadIdentity(filepath.Join(d.Dir, devName(i))); id.NeedsLog() {
			return 0
		}
	}
	return d.Nodes
}

func devName(i int) string { return fmt.Sprintf("n%d", i+1) }
