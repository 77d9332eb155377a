package client

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/wait"
)

// checkEvery is the pause between two checks of the client's state.
const checkEvery = time.Second

// State says whether a client can use its cluster.
type State string

const (
	// StateConnecting means that no check has ended yet, and no call has shown that a node is ready.
	StateConnecting State = "connecting"
	// StateConnected means that a node has answered the last check, and was ready.
	StateConnected State = "connected"
	// StateDisconnected means that no node was. They are down or unreachable, have no leader, or refuse the credentials.
	StateDisconnected State = "disconnected"
	// StateClosed is the state after Close.
	StateClosed State = "closed"
)

// State returns the result of the last check, without waiting. Its first call starts the checks, unless
// Options.OnState has. From then on, the client asks one node per second whether it is ready, and the others if it
// isn't. So the state is also true for an idle client. Until a check has ended, it is StateConnected if the last call
// has succeeded.
func (c *Client) State() State {
	if c.ctx.Err() != nil {
		return StateClosed
	}

	c.watchState(nil)
	if s := c.state.current.Load(); s != nil {
		return *s
	}
	if c.state.served.Load() {
		return StateConnected
	}
	return StateConnecting
}

// StateReason returns why the state is StateDisconnected, and nil in any other state. For example, the error is an
// ErrDenied with the node's words while the nodes refuse the token. Like State, it doesn't wait.
func (c *Client) StateReason() error {
	if c.State() != StateDisconnected {
		return nil
	}
	return c.state.failure.Load().full()
}

type stateWatch struct {
	start   sync.Once
	current atomic.Pointer[State]     // nil until the first check has ended
	failure atomic.Pointer[nodeError] // of the last check that has failed; set before current
	served  atomic.Bool               // a node has worked, and none has failed since
}

// watchState starts the checks, unless they run. The callback can be nil.
func (c *Client) watchState(onState func(State)) {
	set := func(s State) {
		if old := c.state.current.Swap(&s); onState != nil && (old == nil || *old != s) {
			onState(s)
		}
	}

	c.state.start.Do(func() {
		_ = c.start(func() { // fails only if the client is closed
			defer set(StateClosed)
			for ready, failure := c.nodes.findReady(nil); c.ctx.Err() == nil; ready, failure = c.nodes.findReady(ready) {
				if ready != nil {
					set(StateConnected)
				} else {
					c.state.failure.Store(failure)
					set(StateDisconnected)
				}
				wait.Sleep(c.ctx, checkEvery)
			}
		})
	})
}

// findReady returns a node that is ready, or else the most telling failure. It asks the given node first, unless that
// is nil.
func (s *nodes) findReady(first *node) (_ *node, failure *nodeError) {
	s.mu.Lock()
	list := s.ranked(s.key)
	s.mu.Unlock()
	if i := slices.Index(list, first); i > 0 {
		list[0], list[i] = list[i], list[0]
	}

	for _, n := range list {
		ctx, cancel := context.WithTimeout(s.client.ctx, s.patience.stallAfter)
		_, ready, err := s.askReady(ctx, n)
		cancel()
		if ready {
			s.worked(n) // so that an idle client follows the list of members, too
			return n, nil
		}

		e := &nodeError{kind: ErrNotReady, node: n.address, text: "it isn't ready", answered: true}
		if err != nil {
			e = n.failure(err)
		}
		if failure == nil || e.answered || e.noToken || e.kind == ErrTLS { // these say more than a failure to connect
			failure = e
		}
	}
	return nil, failure
}

// Stats has the counters of a client. They only grow.
type Stats struct {
	// Published counts the messages that the cluster has acknowledged to publishers and to Append.
	Published uint64
	// Received counts the messages that have arrived for subscriptions, including those of consumer groups.
	Received uint64
	// Retries counts the attempts that have failed because of a node or its connection.
	Retries uint64
}

type counters struct{ published, received, retries atomic.Uint64 }

// Stats returns the counters.
func (c *Client) Stats() Stats {
	n := &c.counters
	return Stats{Published: n.published.Load(), Received: n.received.Load(), Retries: n.retries.Load()}
}
