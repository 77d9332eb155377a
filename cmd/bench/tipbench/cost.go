package tipbench

import (
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// This file measures one round of "chorale bench tip" or "merge". They compare CPU time per message, because with more
// workers than processors, the elapsed time includes waiting.

// cost is the time and memory that a piece of work used.
type cost struct {
	cpu      time.Duration // summed over the worker threads
	wall     time.Duration
	messages int
	// Allocations are counted for the whole process.
	allocs, allocBytes uint64
}

// costOf measures concurrent workers, each on its own thread. The callback returns how many
// messages the worker handled.
func costOf(workers int, work func(worker int) int) cost {
	var cpu, messages atomic.Int64
	var wg sync.WaitGroup
	var before, after runtime.MemStats

	runtime.ReadMemStats(&before)
	begun := time.Now()
	for i := range workers {
		wg.Go(func() {
			// threadTime is the CPU clock of the current thread, so the worker must not move to another one.
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			begun := threadTime()
			messages.Add(int64(work(i)))
			cpu.Add(int64(threadTime() - begun))
		})
	}
	wg.Wait()

	wall := time.Since(begun)
	runtime.ReadMemStats(&after)
	return cost{
		cpu: time.Duration(cpu.Load()), wall: wall, messages: int(messages.Load()),
		allocs: after.Mallocs - before.Mallocs, allocBytes: after.TotalAlloc - before.TotalAlloc,
	}
}

func (c cost) cpuPerMessage() float64    { return float64(c.cpu) / float64(max(c.messages, 1)) }
func (c cost) wallPerMessage() float64   { return float64(c.wall) / float64(max(c.messages, 1)) }
func (c cost) allocsPerMessage() float64 { return float64(c.allocs) / float64(max(c.messages, 1)) }

func median(rounds []cost, figure func(cost) float64) float64 {
	list := make([]float64, len(rounds))
	for i, c := range rounds {
		list[i] = figure(c)
	}
	slices.Sort(list)
	return list[len(list)/2]
}
