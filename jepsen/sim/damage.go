package sim

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"time"

	"chorale/node/consensus/raftlog"
	"chorale/node/replica"
	"chorale/node/replica/repair"

	"github.com/hashicorp/raft"
)

// This file has the faults that hit disks and stored data. The nemesis, which injects random faults, picks among them.
// A fault that sets mayExit allows the node to exit with an error, which would otherwise be a finding.
// After each round of faults, cluster.calm makes disks and network work again. c.fault only records a fault.

// failDisk makes one of the next calls to a machine's disk fail. As on a real disk, a failed sync may lose the unsynced
// writes. If the node exits, it is restarted with a working disk.
func (n *nemesis) failDisk() {
	m := n.c.machines[n.rng.IntN(nodes)]
	fault := fmt.Sprintf(`on %s "*" after %d times 1 fail %s`,
		pick(n.rng, "sync", "sync", "write", "create", "rename", "syncdir"), n.rng.IntN(10), pick(n.rng, "EIO", "ENOSPC"))
	n.c.fault("%s: %s", m.name, fault)
	m.mayExit.Store(true)
	if err := m.disk.Fault(fault); err != nil {
		panic(err)
	}
}

// fillDisks makes writes fail on one or more machines for a while. Sometimes only the Raft log is affected, and
// sometimes only a few of its writes, so that the failure hits entries of all kinds.
func (n *nemesis) fillDisks() {
	fault := pick(n.rng, `on write "*" fail ENOSPC`, `on write "*.wal" fail ENOSPC`,
		fmt.Sprintf(`on write "*.wal" after %d times 2 fail ENOSPC`, n.rng.IntN(20)))
	for _, i := range pick(n.rng, []int{n.c.leader(n.rng)}, []int{n.rng.IntN(nodes)}, []int{0, 1, 2}) {
		m := n.c.machines[i]
		n.c.fault("%s: %s", m.name, fault)
		m.mayExit.Store(true)
		if err := m.disk.Fault(fault); err != nil {
			panic(err)
		}
	}
}

// failJobs lets the compaction jobs of some machines run out of space, while all other writes succeed.
func (n *nemesis) failJobs() {
	const storeBeingWritten = "*.[0-9].tmp"
	fault := fmt.Sprintf("on write %q after %d fail ENOSPC", storeBeingWritten, n.rng.IntN(3))
	for _, i := range pick(n.rng, []int{n.c.leader(n.rng)}, []int{0, 1}, []int{0, 1, 2}) {
		m := n.c.machines[i]
		n.c.fault("%s: %s", m.name, fault)
		if err := m.disk.Fault(fault); err != nil {
			panic(err)
		}
	}
}

// hangDisk makes the syncs or the reads of a disk hang for longer than the watchdog allows.
func (n *nemesis) hangDisk() {
	m := n.c.machines[n.rng.IntN(nodes)]
	m.mayExit.Store(true)
	pause := 12*time.Second + time.Duration(n.rng.Int64N(int64(4*time.Second)))
	n.stall(m, pick(n.rng, "sync", "read"), pause)
	time.Sleep(pause) // wait here, or cluster.calm would end the hang early
}

// damageFile truncates, deletes or corrupts a data file on one machine. It picks a file that is intact on all machines.
func (n *nemesis) damageFile() {
	m := n.c.machines[n.rng.IntN(nodes)]
	count := map[string]int{}
	for _, other := range n.c.machines {
		files, err := other.files()
		if err != nil {
			return // a machine without a data directory yet
		}
		for name := range files {
			count[name]++
		}
	}

	files, err := m.files()
	if err != nil || len(files) == 0 {
		return
	}

	names := slices.Sorted(maps.Keys(files))
	for range names {
		file := names[n.rng.IntN(len(names))]
		if count[file] < nodes || len(files[file]) == 0 || !n.c.markDamaged(file) {
			continue
		}

		name, size := path.Join(replica.Dir, file), int64(len(files[file]))
		m.mayExit.Store(true)
		m.damaged.Store(true)
		var what string
		switch n.rng.IntN(3) {
		case 0:
			what, err = "cut", m.disk.Truncate(name, n.rng.Int64N(size))
		case 1:
			what, err = "lose", m.disk.Lose(name)
		default:
			what, err = "flip a bit of", m.disk.FlipBit(name, n.rng.Int64N(8*size))
		}
		n.c.fault("%s: %s %s: %v", m.name, what, file, err)
		n.c.saw("a file was damaged")
		return
	}
}

// markDamaged records that a file is damaged. It returns false if the file was already marked.
// Each file is damaged on one machine at most, so that repair can find an intact copy.
func (c *cluster) markDamaged(name string) bool {
	_, marked := c.damaged.LoadOrStore(name, true)
	return !marked
}

// revealDamage makes each node that may have a damaged file read its local files, as "chorale verify --deep" does. A
// node notices damage only when it reads the damaged part.
func (c *cluster) revealDamage() {
	for _, m := range c.machines {
		p := m.process()
		var last repair.Check
		for more := p != nil && m.damaged.Load(); more; {
			var page []repair.Check
			var err error
			if page, more, err = p.replica.Repairer().Checks(p.life, last.First, last.Hash[:], repair.LocalFiles); err != nil {
				c.found("verify", "%s can't verify its files: %v", m.name, err)
			} else if more {
				last = page[len(page)-1]
			}
		}
	}
}

// garbleEntries damages some of the log entries that a node receives, until the next calm period.
func (n *nemesis) garbleEntries() {
	m := n.c.machines[n.rng.IntN(nodes)]
	n.c.fault("garble entries on their way to %s", m.name)
	m.garbled.Store(true)
}

// garblingLog flips bits in entries that already have their checksum, before the node stores them. A faulty network
// card or faulty memory can do that.
type garblingLog struct {
	*raftlog.Store
	m *machine
}

// StoreLogs implements raft.LogStore.
func (l garblingLog) StoreLogs(entries []*raft.Log) error {
	if !l.m.garbled.Load() || len(entries) == 0 || rand.IntN(4) > 0 {
		return l.Store.StoreLogs(entries)
	}

	i := rand.IntN(len(entries))
	if e := *entries[i]; len(e.Extensions) > 0 && len(e.Data) > 0 {
		e.Data, entries = slices.Clone(e.Data), slices.Clone(entries)
		e.Data[rand.IntN(len(e.Data))] ^= 1 << rand.IntN(8)
		entries[i] = &e
		l.m.c.saw("an entry was damaged on its way")
	}
	return l.Store.StoreLogs(entries)
}
