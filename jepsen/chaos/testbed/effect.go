//go:build linux

package testbed

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"chorale/internal/wait"
	"chorale/jepsen/check/judge"
)

// effectWait is longer than a node needs to stop, or to notice that it has lost its leader.
const effectWait = 15 * time.Second

// ErrIdleHook means that a hook has succeeded, but a node went on as before.
var ErrIdleHook = errors.New("the hook had no effect")

// Effect is what the samples of an attached cluster must show after a hook. The hook's exit code proves nothing: a
// firewall rule in the wrong chain is added without an error. Create the Effect before the hook runs.
//
// A hook is the user's shell command for a fault. A sample is a node's answer to the regular request for its status.
//
// If the tool injects faults itself, it only needs a victim that runs. The Effect is then nil.
type Effect struct {
	cluster   *Cluster
	since     int      // index of the first sample that counts
	affected  []string // the nodes that must show the effect
	shows     func(judge.Sample) bool
	otherwise string // what such a node does without the effect
}

// ExpectSilence returns the effect of killing, stopping or pausing nodes: they don't answer.
func (c *Cluster) ExpectSilence(nodes []*Node) *Effect {
	runs := func(n *Node) bool { return n.PID() != 0 }
	if !c.attached() && !slices.ContainsFunc(nodes, runs) {
		return &Effect{cluster: c} // no node can show it
	}
	return c.expect(nodes, "still answers", func(s judge.Sample) bool { return s.State == "" })
}

// ExpectCut returns the effect of cutting links: each node that is cut off from the leader stops following it. One
// direction is enough, because TCP needs both. A cut between two followers doesn't show.
func (c *Cluster) ExpectCut(links []Link) *Effect {
	leader := c.Leader()
	cutOff := slices.DeleteFunc(c.Others(), func(n *Node) bool {
		return !slices.Contains(links, Link{leader, n}) && !slices.Contains(links, Link{n, leader})
	})

	c.mu.Lock()
	term := c.latest[leader].Term
	c.mu.Unlock()

	return c.expect(cutOff, "still follows the leader", func(s judge.Sample) bool {
		return s.State != "follower" || !s.Ready || s.Term != term
	})
}

func (c *Cluster) expect(nodes []*Node, otherwise string, shows func(judge.Sample) bool) *Effect {
	if !c.attached() {
		return nil
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	e := &Effect{cluster: c, since: len(c.samples), shows: shows, otherwise: otherwise}
	for _, n := range nodes {
		if !shows(c.latest[n]) { // otherwise, an earlier fault is the cause
			e.affected = append(e.affected, n.Name)
		}
	}
	return e
}

// Await waits until the effect has shown. It returns ErrIdleHook if that doesn't happen, and another error if no node
// could have shown it.
func (e *Effect) Await(ctx context.Context) error {
	if e == nil {
		return nil
	}
	if len(e.affected) == 0 {
		return errors.New("no effect can be seen: another fault has already hit these nodes, " +
			"or the fault only separates followers")
	}

	ctx, cancel := context.WithTimeout(ctx, effectWait)
	defer cancel()
	for _, node := range e.affected {
		for !e.shownBy(node) {
			if !wait.Sleep(ctx, sampleEvery) {
				return fmt.Errorf("%w: %s %s. Try the hook's command by hand", ErrIdleHook, node, e.otherwise)
			}
		}
	}
	return nil
}

// Lasts returns ErrIdleHook unless the latest samples still show the effect. One missing answer may be a coincidence on
// a busy machine.
func (e *Effect) Lasts() error {
	if e == nil {
		return nil
	}

	c := e.cluster
	c.mu.Lock()
	defer c.mu.Unlock()
	for n, s := range c.latest {
		if slices.Contains(e.affected, n.Name) && !e.shows(s) {
			return fmt.Errorf("%w: %s %s at the end of the fault. Try the hook's command by hand",
				ErrIdleHook, n.Name, e.otherwise)
		}
	}
	return nil
}

func (e *Effect) shownBy(node string) bool {
	c := e.cluster
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.ContainsFunc(c.samples[e.since:], func(s judge.Sample) bool { return s.Node == node && e.shows(s) })
}
