package node

import (
	"cmp"
	"fmt"
	"math"
	"os"
	"runtime/debug"
	"strconv"

	"chorale/internal/message"
	"chorale/node/replica"
	"chorale/tip"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

// This file divides the memory of the machine or container when a node starts. The tip, which buffers the newest
// messages, gets its part first. For example, 1 GiB gives a tip of 256 MiB. The heap gets 70 % of the rest, about
// 538 MiB, and connections may use a third of that.

const (
	// ownBytes is the memory that a node needs under full load, besides its tip.
	ownBytes = 208 << 20
	// heapPercent is the part of the memory besides the tip that the Go heap may take. The rest is for the program and
	// the page cache. With 90, a node in a 512 MiB container hung while it read its files.
	heapPercent = 70
	// A node sizes its buffers for a heap within these bounds.
	minHeapBytes, maxHeapBytes = ownBytes * heapPercent / 100, 64 << 30
	// noLimit stands in for a limit that is unknown.
	noLimit = math.MaxInt64 / 100
)

// memoryPlan divides the memory of a node. All fields are bytes.
type memoryPlan struct {
	tip int64
	// heap is for everything but the tip. The replica sizes its buffers by it.
	heap        int64
	connections int64 // a part of heap
	// runtimeLimit is the right limit for the Go runtime, if the node has the memory to itself.
	runtimeLimit int64
}

// fitMemory plans the memory that this process has, and applies Config.LimitHeap.
func (c Config) fitMemory() (memoryPlan, error) {
	container := limitOf(memlimit.FromCgroup)
	plan, err := c.planMemory(min(container, limitOf(memlimit.FromSystem)), debug.SetMemoryLimit(-1))
	if err == nil && c.LimitHeap && container != noLimit && os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(plan.runtimeLimit)
	}
	return plan, err
}

func limitOf(provider memlimit.Provider) int64 {
	if limit, err := provider(); err == nil && limit > 0 {
		return int64(min(limit, noLimit))
	}
	return noLimit
}

// planMemory chooses the sizes that the configuration leaves open, given the memory of the machine or container and
// the current limit of the Go runtime. It rejects sizes with which the node would be killed under load.
func (c Config) planMemory(memory, runtimeLimit int64) (p memoryPlan, err error) {
	tooLarge := func(key string, value, most int64) error {
		return unusable(key, strconv.FormatInt(value, 10), fmt.Sprintf(
			"want at most %d MiB, because this machine or container has %d MiB of memory, and the node needs the rest. "+
				"Leave out %s to let the node choose", most>>20, memory>>20, key))
	}

	mostTip := (memory - ownBytes) * 2 / 3 // its indexes grow with it
	if mostTip < minTipBytes {
		return p, fmt.Errorf("this machine or container has %s of memory, too little for a node: give it 256 MiB or more",
			message.Size(memory))
	}
	p.tip = cmp.Or(c.TipBytes, min(replica.DefaultTuning().TipBytes, memory/4, mostTip))
	if p.tip > mostTip {
		return p, tooLarge("tip-size", p.tip, mostTip)
	}

	heap := (memory - p.tip) * heapPercent / 100
	if most := max(minConnectionBytes, heap-minHeapBytes); c.ConnectionBytes > most {
		return p, tooLarge("connection-memory", c.ConnectionBytes, most)
	}

	p.runtimeLimit = heap
	if p.tip < tip.MinMappedBytes { // a small tip is on the Go heap
		p.runtimeLimit += p.tip
	}

	p.heap = max(min(heap, runtimeLimit-p.tip, maxHeapBytes), minHeapBytes)
	p.connections = cmp.Or(c.ConnectionBytes, max(p.heap/3, minConnectionBytes))
	return p, nil
}
