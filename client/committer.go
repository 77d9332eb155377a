package client

import (
	"context"
	"fmt"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/wait"
)

const (
	// The handler waits when the outputs for the next commit have reached commitBytes.
	commitBytes = 1 << 20
	// The inputs stay in memory too, in case an output is refused. So inputWeight bytes of input count as one of output.
	inputWeight = 32
	// A call of the handler is reported to operators after one to two times slowCall.
	slowCall = 5 * time.Second
	// positionInterval is how long after a commit a position without outputs waits for later ones. Each commit is a
	// write to the log, so 1,000 slots that committed each of their 10 messages per second would delay all publishers.
	// The price is that a crash repeats the messages of this interval.
	positionInterval = time.Second
	// lastCommitWait is how long Consume tries to commit after its context has ended.
	lastCommitWait = 5 * time.Second
)

// committer commits the progress of a lease in the background, so that the handler of Consume needn't wait for each
// round trip. The worker adds a step (an input with its outputs) for each handled message. This is group commit: while
// one commit is in flight, the steps for the next one accumulate. If that one is full, add waits, which is backpressure
// on the handler.
//
// Outputs, a failure and the end of the work start a commit at once. A mere position waits for positionInterval, but
// never holds up the handler.
//
// The committer also tells the cluster what blocks the slot, after it has committed all steps that came before.
type committer struct {
	lease *Lease
	store func(context.Context, []step) error

	added  wait.Signal // there is a step to commit, or a failure to report
	urgent wait.Signal // there are outputs or a failure, so the commit must not wait
	taken  wait.Signal // the next commit may have capacity again

	closing chan struct{}
	done    chan struct{}
	err     error // valid once done is closed

	mu      sync.Mutex
	next    []step      // for the next commit
	size    int         // what next counts toward commitBytes
	blocked bool        // the cluster refuses an earlier step
	failure Failure     // to report after the next commit, unless it is zero
	running call        // zero between calls
	watch   *time.Timer // nil unless it will check whether the call is still running
}

// call is a call of the handler.
type call struct {
	seq    uint64 // of its first input
	topic  string
	inputs int
}

// startCommitter starts a committer, which calls failed if a commit fails. It outlives ctx by up to lastCommitWait.
func startCommitter(
	ctx context.Context, lease *Lease, store func(context.Context, []step) error, failed func(),
) *committer {
	c := &committer{
		lease: lease, store: store, added: wait.NewSignal(), urgent: wait.NewSignal(), taken: wait.NewSignal(),
		closing: make(chan struct{}), done: make(chan struct{}),
	}

	committing, cancel := context.WithCancel(lease.owned) // that context ends with the lease
	go func() {
		defer cancel()
		select {
		case <-ctx.Done():
			wait.Sleep(committing, lastCommitWait)
		case <-c.done:
		}
	}()

	go func() {
		defer close(c.done)
		defer cancel()
		c.err = c.run(committing)
		switch {
		case c.err == nil:
			return
		case context.Cause(lease.owned) == ErrLeaseLost:
			c.err = ErrLeaseLost
		case committing.Err() != nil && lease.owned.Err() == nil:
			c.err = fmt.Errorf("%w: the last commit got no answer, so the next owner of slot %d may handle messages again",
				ErrUncertain, lease.Slot)
		}
		failed()
	}()
	return c
}

// run makes one commit after the other, until one fails or the committer is closed.
func (c *committer) run(ctx context.Context) error {
	positionDue := time.NewTimer(0)
	defer positionDue.Stop()
	var steps []step
	for {
		select {
		case <-c.added:
		case <-c.closing:
		}

		select {
		case <-positionDue.C:
		case <-c.urgent:
		case <-c.closing:
		}
		positionDue.Reset(positionInterval)

		last := wait.Closed(c.closing) // checked before taking the steps, so that the last commit misses none
		c.mu.Lock()
		steps, c.next = c.next, steps[:0]
		failure := c.failure
		c.size = 0
		c.failure = Failure{}
		c.mu.Unlock()
		c.taken.Notify()

		if len(steps) > 0 {
			if err := c.store(ctx, steps); err != nil {
				return err
			}
			clear(steps)
		}
		if failure.Seq != 0 {
			if err := c.lease.Fail(ctx, failure); err != nil {
				return err
			}
		}
		if last {
			return nil
		}
	}
}

// add notes that the messages up to a step are handled. It waits while the next commit is full. The error is that of an
// earlier commit.
func (c *committer) add(s *step) error {
	for !c.tryAdd(s) {
		select {
		case <-c.taken:
		case <-c.done:
			return c.err
		}
	}
	return nil
}

// tryAdd is add without the wait. It returns false if the next commit is full or blocked.
func (c *committer) tryAdd(s *step) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running = call{}
	c.failure = Failure{}

	size := s.size
	if size > 0 || c.size > 0 {
		size += len(s.Payload) / inputWeight
	}

	// The number of messages needs no check: commitBytes is too small for more than api.MaxCommitMessages.
	full := size > 0 && c.size > 0 && c.size+size > commitBytes
	if c.blocked || full {
		return false
	}

	if len(c.next) == 0 {
		c.added.Notify()
	}
	if size > 0 && c.size == 0 {
		c.urgent.Notify()
	}
	c.size += size

	// A step without outputs only moves the position, so the next such step can replace it.
	if n := len(c.next); n > 0 && s.size == 0 && c.next[n-1].size == 0 {
		c.next[n-1] = *s
	} else {
		c.next = append(c.next, *s)
	}
	return true
}

// block makes add wait until resume is called.
// The worker blocks while the cluster refuses an output, so that the handler doesn't run further ahead of it.
func (c *committer) block() (resume func()) {
	set := func(blocked bool) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.blocked = blocked
		c.taken.Notify()
	}
	set(true)
	return func() { set(false) }
}

// report says why the slot is blocked after the last step.
func (c *committer) report(f Failure) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running = call{}
	c.failure = f
	c.added.Notify()
	c.urgent.Notify()
}

// begin notes the start of a call, which lasts until the next add or report.
func (c *committer) begin(first *Input, inputs int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running = call{seq: first.Seq, topic: first.Topic, inputs: inputs}
	if c.watch == nil {
		c.watchCall(c.running)
	}
}

// endCall notes that no call is running, although nothing was added or reported.
func (c *committer) endCall() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running = call{}
}

// watchCall reports a call if it is still running after slowCall. The caller holds the lock.
func (c *committer) watchCall(watched call) {
	c.watch = time.AfterFunc(slowCall, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.watch = nil
		switch c.running {
		case call{}:
		case watched:
			c.failure = Failure{Seq: watched.seq, Topic: watched.topic, Reason: "the handler hasn't returned yet"}
			if watched.inputs > 1 {
				c.failure.Reason += fmt.Sprintf(" from a batch of %d messages: a skip repeats them one by one", watched.inputs)
				c.failure.Part = api.PartBatch
			}
			c.added.Notify()
		default:
			c.watchCall(c.running)
		}
	})
}

// close commits what was added, and returns the error of the commit that has failed, if any.
func (c *committer) close() error {
	close(c.closing)
	<-c.done
	return c.err
}
