package faultfs

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"slices"
)

// Loss says what a power cut does to unsynced changes.
type Loss string

// The kinds of loss.
const (
	Keep    Loss = "keep"    // all changes survive, as in a clean shutdown
	Drop    Loss = "drop"    // no change survives
	Tear    Loss = "tear"    // changes survive up to a random sector
	Reorder Loss = "reorder" // each sector and each change of a name survives with a chance of one in two
)

// sector is the number of bytes that a disk writes atomically.
const sector = 512

// tree is the state of a file system, both as processes see it and as it is on the disk.
//
// Killing a process loses no writes, because the kernel still has them. So a kill can't find a missing fsync. The tree
// therefore keeps two states, and the changes between them. A sync applies changes to the durable state, and a
// power cut applies only some of the remaining ones.
//
// For example, a process writes 1,024 bytes to a.tmp, syncs the file, and renames it to a. If it doesn't sync the
// directory, a power cut leaves a, a.tmp or neither. Without the sync of the file, each of its two sectors can be lost.
type tree struct {
	root   *inode
	inodes uint64 // how many were created
	moves  []move // not durable yet, oldest first
}

// inode is a file or a directory.
type inode struct {
	number uint64

	// For a directory: the current entries, and the entries on the disk.
	names, durable map[string]*inode

	// For a file: the current bytes, the bytes on the disk, and the changes that aren't on the disk yet, oldest first.
	data, synced []byte
	changes      []change
	syncFailed   bool // the page cache may have bytes that data lacks
}

func (t *tree) newInode(dir bool) *inode {
	t.inodes++
	n := &inode{number: t.inodes}
	if dir {
		n.names, n.durable = map[string]*inode{}, map[string]*inode{}
	}
	return n
}

func (n *inode) isDir() bool { return n.names != nil }

// change is a write at offset c.off. If c.data is empty, the change instead sets the file's size to c.off.
type change struct {
	off  int
	data []byte
}

func (c change) apply(b []byte) []byte {
	if missing := c.off + len(c.data) - len(b); missing > 0 {
		b = append(b, make([]byte, missing)...)
	}
	if len(c.data) == 0 {
		return b[:c.off]
	}
	copy(b[c.off:], c.data)
	return b
}

// sectors splits a change at the boundaries of sectors.
func (c change) sectors() (out []change) {
	for n := sector - c.off%sector; len(c.data) > n; n = sector {
		out = append(out, change{c.off, c.data[:n]})
		c = change{c.off + n, c.data[n:]}
	}
	return append(out, c)
}

// change makes c visible to processes. It isn't durable until the next sync.
func (n *inode) change(c change) {
	n.data = c.apply(n.data)
	n.changes = append(n.changes, c)
}

// failSync discards the changes that aren't on the disk, except for the file's size. It returns the former contents, or
// nil if only the size was to be written.
//
// This imitates Linux: after a failed fsync, the data stays readable in the page cache, but no later sync writes it.
// The caller therefore puts the former contents into the kernel's page cache.
func (n *inode) failSync() (former []byte) {
	if !slices.ContainsFunc(n.changes, func(c change) bool { return len(c.data) > 0 }) {
		return nil
	}

	former = n.data
	n.data = slices.Clone(n.synced)
	n.changes = nil
	n.change(change{off: len(former)})
	n.syncFailed = true
	return former
}

// location is a name in a directory. The zero value means nowhere.
type location struct {
	dir  *inode
	name string
}

// move records that an inode was created (from is zero), renamed, or removed (to is zero). It is atomic.
type move struct {
	node     *inode
	from, to location
}

func (t *tree) move(m move) {
	if m.from.dir != nil {
		delete(m.from.dir.names, m.from.name)
	}
	if m.to.dir != nil {
		m.to.dir.names[m.to.name] = m.node
	}
	t.moves = append(t.moves, m)
}

// sync makes a file's contents or a directory's entries durable.
func (t *tree) sync(n *inode) {
	for _, c := range n.changes {
		n.synced = c.apply(n.synced)
	}
	n.changes = nil

	if n.isDir() {
		t.settle(func(i int) bool { return t.moves[i].from.dir == n || t.moves[i].to.dir == n })
	}
}

// settle makes the chosen moves durable. Earlier moves that involve the same names become durable too, as in a
// journaling file system.
func (t *tree) settle(chosen func(i int) bool) {
	// Go backwards, so that each chosen move can mark the names that it depends on.
	settled := make([]bool, len(t.moves))
	names := map[location]bool{}
	for i, m := range slices.Backward(t.moves) {
		settled[i] = chosen(i) || names[m.from] || names[m.to]
		if settled[i] {
			names[m.from], names[m.to] = m.from.dir != nil, m.to.dir != nil
		}
	}

	var left []move
	for i, m := range t.moves {
		if !settled[i] {
			left = append(left, m)
			continue
		}
		if m.from.dir != nil {
			delete(m.from.dir.durable, m.from.name)
		}
		if m.to.dir != nil {
			m.to.dir.durable[m.to.name] = m.node
		}
	}
	t.moves = left
}

// survivors returns a function that says which of n changes survive.
func (l Loss) survivors(n int, rng *rand.Rand) func(i int) bool {
	switch l {
	case Tear:
		end := rng.IntN(n + 1)
		return func(i int) bool { return i < end }
	case Reorder:
		return func(int) bool { return rng.IntN(2) == 0 }
	}
	return func(int) bool { return l == Keep }
}

// Unsynced has the base names of the files that had unsynced changes when the power failed.
type Unsynced struct {
	Contents []string // files that were written or truncated, and whose names have survived
	Names    []string // files that were created, renamed or removed
}

// crash makes the surviving changes durable. Only the durable state is valid afterwards.
func (t *tree) crash(loss Loss, rng *rand.Rand) (unsynced Unsynced) {
	for _, m := range t.moves {
		unsynced.Names = append(unsynced.Names, cmp.Or(m.to.name, m.from.name))
	}
	t.settle(loss.survivors(len(t.moves), rng))

	var walk func(string, *inode)
	walk = func(name string, n *inode) {
		if len(n.changes) > 0 {
			unsynced.Contents = append(unsynced.Contents, name)
		}

		var sectors []change
		for _, c := range n.changes {
			sectors = append(sectors, c.sectors()...)
		}
		survives := loss.survivors(len(sectors), rng)
		for i, c := range sectors {
			if survives(i) {
				n.synced = c.apply(n.synced)
			}
		}

		for _, name := range slices.Sorted(maps.Keys(n.durable)) {
			walk(name, n.durable[name])
		}
	}
	walk(".", t.root)
	return unsynced
}
