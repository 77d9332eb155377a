package consensus

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// confirmations knows which reads each follower has confirmed by accepting a heartbeat; reads.go has the reasons. The
// zero value is ready. It is safe for concurrent use.
//
// Reads get rising numbers. If read 7 is the newest when a heartbeat leaves, the answer confirms the reads up to 7.
// Reads 8 to 20, which begin while it is on its way, share the next one.
//
// A read requests extra heartbeats, so that it needn't wait for Raft's. But those count too. So an extra heartbeat that
// fails or hangs needs neither a retry nor a timeout.
type confirmations struct {
	newestRead atomic.Uint64
	sending    sync.WaitGroup // the extra heartbeats

	mu        sync.Mutex // guards this group of fields
	followers map[raft.ServerID]*confirmation
	answered  chan struct{} // closed at the next result of a heartbeat; nil if no read waits for that
	closed    bool
}

// confirmation is the state of one follower.
type confirmation struct {
	read    uint64 // the newest read that it has confirmed
	busy    bool   // an extra heartbeat is on its way
	failing bool   // it hasn't accepted the last heartbeat
}

// beginRead returns the number of a new read.
func (c *confirmations) beginRead() uint64 { return c.newestRead.Add(1) }

// confirms reports whether a follower has accepted a heartbeat that was sent after a read began.
func (c *confirmations) confirms(id raft.ServerID, read uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.of(id).read >= read
}

// record takes the result of a heartbeat. read is the value of c.newestRead from before the heartbeat was sent.
func (c *confirmations) record(id raft.ServerID, read uint64, accepted bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	f := c.of(id)
	f.failing = !accepted
	if accepted {
		f.read = max(f.read, read)
	}
	c.wakeReads()
}

// request runs send in the background, if a read needs an extra heartbeat and none is on its way to the follower. A
// failing follower is left to Raft's heartbeats. Otherwise each read would try to connect to a node that is down.
func (c *confirmations) request(id raft.ServerID, read uint64, send func()) {
	c.mu.Lock()
	defer c.mu.Unlock()

	f := c.of(id)
	if c.closed || f.busy || f.failing || f.read >= read {
		return
	}

	f.busy = true
	c.sending.Go(func() {
		send()

		c.mu.Lock()
		defer c.mu.Unlock()
		f.busy = false
		c.wakeReads()
	})
}

// sortByPromise puts the followers first that have confirmed the newest reads, and the failing ones last.
func (c *confirmations) sortByPromise(followers []raft.Server) {
	c.mu.Lock()
	defer c.mu.Unlock()
	promise := func(s raft.Server) uint64 {
		if f := c.of(s.ID); !f.failing {
			return f.read + 1
		}
		return 0
	}
	slices.SortStableFunc(followers, func(a, b raft.Server) int { return cmp.Compare(promise(b), promise(a)) })
}

// nextAnswer returns a channel that is closed when the state of a follower has changed.
func (c *confirmations) nextAnswer() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.answered == nil {
		c.answered = make(chan struct{})
	}
	return c.answered
}

// close prevents further extra heartbeats, and waits for those that are on their way.
func (c *confirmations) close() {
	c.mu.Lock()
	c.closed = true
	c.wakeReads()
	c.mu.Unlock()

	c.sending.Wait()
}

// wakeReads closes the channel of nextAnswer. The caller holds c.mu.
func (c *confirmations) wakeReads() {
	if c.answered != nil {
		close(c.answered)
		c.answered = nil
	}
}

// of returns the state of a follower. The caller holds c.mu.
func (c *confirmations) of(id raft.ServerID) *confirmation {
	if c.followers == nil {
		c.followers = make(map[raft.ServerID]*confirmation)
	}
	if c.followers[id] == nil {
		c.followers[id] = new(confirmation)
	}
	return c.followers[id]
}
