package recovery

import (
	"sync"
	"time"
)

// This file limits what the passes of a group cost. A group may decode up to three times what it delivers. If that
// leaves slots idle, it may also use what the node can spare: one allowance for all groups of the node.

const (
	// A delivered byte pays for idleWorth decoded ones. That is below three, because passes overdraw before they merge.
	// While recoveries queue for the node's processors or memory, each further pass slows down all of them. A byte then
	// pays only for busyWorth.
	idleWorth, busyWorth = 2, 1.25

	// The following amounts are multiples of passBytes.

	// An account saves up to maxSaved.
	maxSaved = 4
	// The allowance grows by sparePerSecond, which costs a few percent of one processor, up to maxSpare.
	sparePerSecond, maxSpare = 4, 128
)

// passBytes is about what a new pass decodes before it delivers anything. Only tests change it.
var passBytes int64 = 8 << 20

// account is how many more bytes the passes of a shared scan may decode. The lock of the shared scan guards it.
//
// A pass that the group has paid for holds a deposit of passBytes, which returns when the pass ends. So one surplus
// pays for only a few splits.
type account struct {
	balance int64
	node    *allowance
}

func (a *account) add(bytes int64) { a.balance = min(a.balance+bytes, maxSaved*passBytes) }

// earn credits bytes that were delivered.
func (a *account) earn(bytes int, nodeIsBusy bool) {
	worth := float64(idleWorth)
	if nodeIsBusy {
		worth = busyWorth
	}
	a.add(int64(worth * float64(bytes)))
}

func (a *account) overdrawn() bool { return a.balance < 0 }

func (a *account) forgive() { a.balance = max(a.balance, 0) }

// affordsPass reports whether the balance covers the deposit and the first reads of a new pass.
func (a *account) affordsPass() bool { return a.balance >= 2*passBytes }

// subsidize adds passBytes from the node's allowance, and reports whether it could. It leaves half of the allowance to
// subsidizeIdle, so that no group can keep the slots of another one waiting for a stuck client.
func (a *account) subsidize(now time.Time) bool { return a.draw(maxSpare/2*passBytes, now) }

// subsidizeIdle is like subsidize, for a slot that has nothing to do.
func (a *account) subsidizeIdle(now time.Time) bool { return a.draw(0, now) }

func (a *account) draw(leave int64, now time.Time) bool {
	ok := a.node.take(passBytes, leave, now)
	if ok {
		a.add(passBytes)
	}
	return ok
}

// allowance is a token bucket of the bytes that a node can spare. The zero value is full. It is safe for concurrent
// use.
type allowance struct {
	mu     sync.Mutex
	spent  float64
	filled time.Time
}

// take removes bytes, unless fewer than "leave" would remain.
func (n *allowance) take(bytes, leave int64, now time.Time) bool {
	n.mu.Lock()
	defer n.mu.Unlock()

	if now.After(n.filled) {
		n.spent = max(n.spent-now.Sub(n.filled).Seconds()*float64(sparePerSecond*passBytes), 0)
		n.filled = now
	}
	if int64(n.spent)+bytes+leave > maxSpare*passBytes {
		return false
	}
	n.spent += float64(bytes)
	return true
}
