//go:build linux

package faults

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"syscall"
	"time"

	"chorale/jepsen/chaos/testbed"
	"chorale/jepsen/chaos/traffic"
)

var clientsOption = Option{
	Name: "clients", Help: "the size of the crowd", Values: []string{"300", "1000"},
	Check: func(value string) error {
		if n, err := strconv.Atoi(value); err != nil || n < 1 {
			return errors.New("want a positive number")
		}
		return nil
	},
}

var crowdShapeOption = Option{
	Name: "shape", Help: "what the clients read, as in chorale bench crowd", Values: traffic.CrowdShapes,
}

func init() {
	register(Fault{
		Name:    "crowd",
		Summary: "start many subscribers at once, which recover and stay live",
		Details: "Each has its own connection. All must catch up, without an error or a wrong message. " +
			"The duration starts when they have.",
		Options: []Option{clientsOption, crowdShapeOption},
		Inject:  injectCrowd,
	})

	register(Fault{
		Name:    "crowd-kill",
		Summary: "start a crowd, and kill a node, whose clients all move to the others",
		Details: "The node stays down until the whole crowd is live on the other nodes, and then for the duration.",
		Needs:   testbed.Kills,
		Targets: oneNode,
		Options: []Option{clientsOption, crowdShapeOption, {
			Name: "after", Help: "kill when the first or the last client is live", Values: []string{"first", "last"},
		}},
		// The other nodes must be a working majority.
		MinNodes: 3,
		Alone:    true,
		Inject:   injectCrowdKill,
	})
}

func injectCrowd(ctx context.Context, e *Event) (err error) {
	size, err := e.crowdSize()
	if err != nil {
		return err
	}
	crowd, err := e.Traffic.StartCrowd(ctx, e.Options[crowdShapeOption.Name], size)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, crowd.Stop(ctx)) }()

	if err := e.awaitCrowd(ctx, crowd, size, "the start"); err != nil {
		return err
	}
	if err := e.Wait(); err != nil {
		return err
	}
	return crowd.AwaitLive(ctx, size) // another fault may have disconnected the clients meanwhile
}

func injectCrowdKill(ctx context.Context, e *Event) (err error) {
	if 2*len(e.Nodes) >= len(e.Cluster.Nodes) {
		return errors.New("the crowd needs a majority of the nodes: choose a smaller target")
	}

	size, err := e.crowdSize()
	if err != nil {
		return err
	}
	crowd, err := e.Traffic.StartCrowd(ctx, e.Options[crowdShapeOption.Name], size)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, crowd.Stop(ctx)) }()

	liveBeforeKill := size
	if e.Options["after"] == "first" {
		liveBeforeKill = 1
	}
	if err := crowd.AwaitLive(ctx, liveBeforeKill); err != nil {
		return err
	}

	if err = e.silence(ctx, (*testbed.Node).Kill); err == nil {
		err = e.awaitCrowd(ctx, crowd, size, "the kill")
	}
	return e.waitThen(func() error { return testbed.Each(e.Nodes, (*testbed.Node).Start) }, err)
}

// awaitCrowd waits until the whole crowd is live, and tells the user how long that took.
func (e *Event) awaitCrowd(ctx context.Context, crowd *traffic.Crowd, size int, since string) error {
	begun := time.Now()
	if err := crowd.AwaitLive(ctx, size); err != nil {
		return err
	}
	e.Notef("the crowd is live %.1f s after %s", time.Since(begun).Seconds(), since)
	return nil
}

// crowdSize returns the number of clients. It lowers the number if the tool could run out of file descriptors, which
// would look like a failure of the cluster.
func (e *Event) crowdSize() (int, error) {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return 0, fmt.Errorf("read the limit of open files: %w", err)
	}

	// A client may connect to every node. One more share is for the rest of the tool.
	allowed := int(min(limit.Cur, 1<<30)) / (len(e.Cluster.Nodes) + 1)
	size, _ := strconv.Atoi(e.Options[clientsOption.Name]) // it has passed the option's check
	if size > allowed {
		e.Notef("the limit of open files (ulimit -Hn) allows only %d of %d clients", allowed, size)
	}
	return min(size, allowed), nil
}
