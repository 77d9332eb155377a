package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/prometheus/procfs"
)

// processTree measures a server together with its child processes. PostgreSQL starts one for each connection.
type processTree struct {
	root int

	// The state when the measurement began.
	processes int
	cpu       time.Duration
}

// watchProcessTree begins a measurement.
func watchProcessTree(root int) (*processTree, error) {
	t := &processTree{root: root}
	stats, err := t.stats()
	t.processes = len(stats)
	t.cpu = totalCPU(stats)
	return t, err
}

// stats returns the state of the root and of its children.
func (t *processTree) stats() (stats []procfs.ProcStat, err error) {
	all, err := procfs.AllProcs()
	for _, p := range all {
		stat, err := p.Stat() // it fails if the process has just ended
		if err == nil && (stat.PID == t.root || stat.PPID == t.root) {
			stats = append(stats, stat)
		}
	}
	return stats, err
}

// totalCPU includes the children that have ended, because the kernel adds their time to their parent's account.
func totalCPU(stats []procfs.ProcStat) (total time.Duration) {
	const tick = 10 * time.Millisecond // the unit of /proc
	for _, s := range stats {
		total += time.Duration(int(s.UTime+s.STime)+s.CUTime+s.CSTime) * tick
	}
	return total
}

// usedCPU returns the CPU time since the measurement began. It first waits until the new children have ended, since a
// child that ends while /proc is being read could be missed.
func (t *processTree) usedCPU(ctx context.Context) (time.Duration, error) {
	err := await(ctx, func(context.Context) error {
		stats, err := t.stats()
		if len(stats) > t.processes {
			return errors.New("the server's processes for the clients haven't ended")
		}
		return err
	})
	if err != nil {
		return 0, err
	}

	stats, err := t.stats()
	return totalCPU(stats) - t.cpu, err
}

// anonymousMemory returns the resident bytes that are neither files nor shared memory, such as PostgreSQL's shared
// buffers. A page that several processes have inherited from their parent counts once.
func (t *processTree) anonymousMemory() (bytes float64, err error) {
	stats, err := t.stats()
	if err != nil {
		return 0, err
	}

	for _, s := range stats {
		text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", s.PID)) // a process that has ended has no memory
		_, value, _ := strings.Cut(string(text), "Pss_Anon:")

		var kibibytes float64
		if _, err := fmt.Sscan(value, &kibibytes); err != nil && s.PID == t.root {
			return 0, fmt.Errorf("read Pss_Anon from /proc/%d/smaps_rollup: %w", s.PID, err)
		}
		bytes += kibibytes * 1024
	}
	return bytes, nil
}
