//go:build linux

package faults

import (
	"context"
	"errors"
	"regexp"
	"strconv"
	"time"

	clientadmin "chorale/client/admin"
	"chorale/internal/wait"
	"chorale/jepsen/chaos/netns"
	"chorale/jepsen/chaos/testbed"
)

// transferDelay stretches a transfer of a few packets over several round trips, so that the tool can hit it.
// With much more, the handshakes of a new connection would time out.
const transferDelay = 100 * time.Millisecond

// transferBegins has what the receiver logs when each kind of transfer begins.
var transferBegins = map[string]string{"snapshot": "creating new snapshot", "copy": "fetching missing files"}

// A pause at a random moment rarely hits a transfer. And the kernel would send the rest of a small one, so the fault
// also cuts the link.
func init() {
	register(Fault{
		Name:    "pause-sender",
		Summary: "freeze the leader while it sends a snapshot or data files to the target",
		Details: "The target is down until the leader has deleted entries that it lacks. It then returns on a slow link. " +
			"With three nodes, the cluster needs its vote for the next leader. " +
			"The fault has no effect if that takes half of --settle. If so, raise the rate or the payload.",
		Needs:    testbed.Delays,
		MinNodes: 3,
		Targets:  []string{"follower"},
		Options:  []Option{{Name: "during", Help: "the transfer", Values: []string{"snapshot", "copy"}}},
		Inject:   pauseSender,
	})
}

func pauseSender(ctx context.Context, e *Event) error {
	leader, receiver := e.Cluster.Leader(), e.Nodes[0]
	if leader == nil || leader == receiver {
		return ErrNoEffect
	}

	// Leave time for the recovery. If ctx ended, that would count as a stall of the cluster.
	deadline, _ := ctx.Deadline()
	waiting, cancel := context.WithTimeout(ctx, time.Until(deadline)/2)
	defer cancel()

	err := receiver.Kill()
	isBehind := err == nil && e.awaitTruncation(waiting, leader)

	toReceiver := testbed.Links(e.Cluster.Others(receiver), []*testbed.Node{receiver})
	speedUp, failed := e.Cluster.Delay(toReceiver, netns.Quality{Delay: transferDelay})
	if err := errors.Join(err, failed, receiver.Start()); err != nil {
		return errors.Join(err, speedUp())
	}

	receives := func() bool { return receiver.HasLogged(transferBegins[e.Options["during"]]) }
	if !isBehind || !wait.Until(waiting, 10*time.Millisecond, receives) || e.Cluster.Leader() != leader {
		return errors.Join(ErrNoEffect, speedUp())
	}

	mend, err := e.Cluster.Cut(testbed.Links([]*testbed.Node{leader}, []*testbed.Node{receiver}))
	err = errors.Join(err, leader.Pause(), speedUp())
	e.Notef("%s freezes while it sends to %s", leader.Name, receiver.Name)
	return e.waitThen(func() error { return errors.Join(mend(), leader.Resume()) }, err)
}

var truncation = regexp.MustCompile(`compacting logs: from=\d+ to=(\d+)`)

// awaitTruncation waits until the leader has deleted all entries that its log has now. It returns false if ctx ends.
func (e *Event) awaitTruncation(ctx context.Context, leader *testbed.Node) bool {
	var last uint64
	return wait.Until(ctx, 100*time.Millisecond, func() bool {
		if last == 0 {
			status, _ := clientadmin.New(e.Cluster.Client).Status(ctx, "") // after an error, ask again
			last = status.GetRaftLastIndex()
			return false
		}

		lines := truncation.FindAllStringSubmatch(leader.Log(), -1)
		if len(lines) == 0 {
			return false
		}
		deleted, _ := strconv.ParseUint(lines[len(lines)-1][1], 10, 64)
		return deleted > last
	})
}
