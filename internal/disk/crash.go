package disk

import (
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
)

// This file simulates power cuts for Mem, the in-memory file system of tests. Each file and directory (an inode) has a
// current state and a durable one. A crash keeps all that was synced, and a seeded random part of the rest. So code
// that lacks a sync loses data in a test, and the seed repeats the failure.
//
// An inode is broken after a sync of it has failed. Later syncs then make nothing durable, as can happen on Linux.

// location is a name in a directory. The zero value means nowhere.
type location struct {
	dir  *inode
	name string
}

// move records that a file was created (from is zero), renamed, or removed (to is zero). A move is settled once
// both directories have been synced. A settled move survives a crash.
type move struct {
	node                 *inode
	from, to             location
	fromSynced, toSynced bool
}

func (mv *move) settled() bool { return mv.fromSynced && mv.toSynced }

// keep makes the move durable. If an earlier move of the inode was lost, this one is lost, too.
func (mv *move) keep() {
	if mv.from.dir != nil {
		if mv.from.dir.durable[mv.from.name] != mv.node {
			return
		}
		delete(mv.from.dir.durable, mv.from.name)
	}
	if mv.to.dir != nil {
		mv.to.dir.durable[mv.to.name] = mv.node
	}
}

func (m *Mem) move(n *inode, from, to location) {
	if from.dir != nil {
		delete(from.dir.names, from.name)
	}
	if to.dir != nil {
		to.dir.names[to.name] = n
	}

	m.pending = append(m.pending, &move{node: n, from: from, to: to, fromSynced: from.dir == nil, toSynced: to.dir == nil})
}

// syncNames marks dir as synced in each pending move that changed dir. Then it makes the moves durable in order, and
// stops at the first unsettled move. Later moves stay pending until that move is settled, or until the next crash.
func (m *Mem) syncNames(dir *inode) {
	if dir.broken {
		return
	}
	for _, mv := range m.pending {
		mv.fromSynced = mv.fromSynced || mv.from.dir == dir
		mv.toSynced = mv.toSynced || mv.to.dir == dir
	}

	for len(m.pending) > 0 && m.pending[0].settled() {
		m.pending[0].keep()
		m.pending = m.pending[1:]
	}
}

// Crash simulates a power cut. The seed decides whether unsynced changes are kept, lost or partly kept. All open
// files and mounts then fail with ErrPowerLost. Stalled calls return. Faults stay active.
func (m *Mem) Crash() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.crash()
}

// Recover ends all faults without a reboot. Directories can be synced again, as on a file system with a journal. Files
// whose sync has failed can still be read, but their unsynced bytes never become durable.
func (m *Mem) Recover() {
	m.ClearFaults()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.root.mendDirectories()
}

func (n *inode) mendDirectories() {
	if n.isDir() {
		n.broken = false
	}
	for _, child := range n.names {
		child.mendDirectories()
	}
}

// Wipe replaces the disk by an empty one. Open files and mounts fail as after a crash.
func (m *Mem) Wipe() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.crash()
	m.root = newDirectory()
	m.made = false
}

func (m *Mem) crash() {
	// Each crash has its own generator, so that its result doesn't depend on earlier crashes.
	rng := rand.New(rand.NewPCG(m.seed, m.life))
	keepMoves(m.pending, rng)
	m.root = afterCrash(m.root, rng)
	if !m.made {
		m.root = newDirectory()
	}

	m.pending = nil
	m.life++
	m.release()
}

// The ways in which unsynced changes can survive.
const (
	keepNone = iota
	keepAll
	keepPrefix
	keepSome
	waysToKeep
)

func keepMoves(moves []*move, rng *rand.Rand) {
	way := rng.IntN(waysToKeep)
	prefix := rng.IntN(len(moves) + 1)
	for i, mv := range moves {
		lucky := way == keepAll || (way == keepPrefix && i < prefix) || (way == keepSome && rng.IntN(2) == 0)
		if mv.settled() || lucky {
			mv.keep()
		}
	}
}

// afterCrash returns a copy of n that contains only what survives the crash.
func afterCrash(n *inode, rng *rand.Rand) *inode {
	if !n.isDir() {
		data := n.data
		if n.dirty() {
			data = tear(n, rng)
		}
		data = data[:len(data):len(data)]
		return &inode{data: data, synced: data}
	}

	out := newDirectory()
	for _, name := range slices.Sorted(maps.Keys(n.durable)) {
		c := afterCrash(n.durable[name], rng)
		out.names[name], out.durable[name] = c, c
	}
	return out
}

// tear simulates torn writes. It returns the contents of a dirty file after a crash.
func tear(n *inode, rng *rand.Rand) []byte {
	durable := len(n.synced)
	if n.rewritten {
		durable = 0
	}

	switch rng.IntN(waysToKeep) {
	case keepNone:
		return n.synced
	case keepAll:
		return n.data
	case keepPrefix:
		return n.data[:durable+rng.IntN(len(n.data)-durable+1)]
	}

	// keepSome: the device has written some sectors, in any order.
	out := make([]byte, durable+rng.IntN(len(n.data)-durable+1))
	copy(out, n.synced)
	sector := []int{512, 4096}[rng.IntN(2)]
	for i := durable; i < len(out); {
		end := min(len(out), (i/sector+1)*sector)
		if rng.IntN(2) == 0 {
			copy(out[i:end], n.data[i:end])
		}
		i = end
	}
	return out
}

// Unsynced returns the names of the files and directories that a crash can still change. Directory
// names end with a slash.
func (m *Mem) Unsynced() []string {
	m.mu.Lock()
	defer m.mu.Unlock()

	unsynced := make(map[*inode]bool)
	for _, mv := range m.pending {
		if !mv.fromSynced {
			unsynced[mv.from.dir] = true
		}
		if !mv.toSynced {
			unsynced[mv.to.dir] = true
		}
	}

	var out []string
	var walk func(name string, n *inode)
	walk = func(name string, n *inode) {
		if !n.isDir() && n.dirty() {
			out = append(out, name)
		}
		if unsynced[n] {
			out = append(out, name+"/")
		}
		for c, child := range n.names {
			walk(path.Join(name, c), child)
		}
	}

	walk(".", m.root)
	slices.Sort(out)
	return out
}

// The following methods simulate a failing device or a careless operator. Their changes are durable at once and
// visible through open files. Faults don't apply to these methods.

// ReadFile returns a copy of a file's bytes.
func (m *Mem) ReadFile(name string) (b []byte, err error) {
	err = m.edit("readfile", name, func(n *inode) error {
		b = slices.Clone(n.data)
		return nil
	})
	return b, err
}

// PutFile replaces the contents of a file. It creates the file if necessary.
func (m *Mem) PutFile(name string, data []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	at, err := m.parent("putfile", name)
	if err != nil {
		return err
	}

	n := at.dir.names[at.name]
	if n == nil {
		n = &inode{}
		at.dir.names[at.name], at.dir.durable[at.name] = n, n
	}
	n.set(slices.Clone(data))
	return nil
}

// FlipBit inverts a bit of a file.
func (m *Mem) FlipBit(name string, bit int64) error {
	return m.edit("flipbit", name, func(n *inode) error {
		if bit < 0 || bit/8 >= int64(len(n.data)) {
			return fmt.Errorf("bit %d of %d bytes: %w", bit, len(n.data), fs.ErrInvalid)
		}
		b := slices.Clone(n.data)
		b[bit/8] ^= 1 << (bit % 8)
		n.set(b)
		return nil
	})
}

// Truncate shortens a file to size bytes.
func (m *Mem) Truncate(name string, size int64) error {
	return m.edit("truncate", name, func(n *inode) error {
		if size < 0 || size > int64(len(n.data)) {
			return fmt.Errorf("%d of %d bytes: %w", size, len(n.data), fs.ErrInvalid)
		}
		n.set(slices.Clone(n.data[:size]))
		return nil
	})
}

// Lose removes a file.
func (m *Mem) Lose(name string) error {
	return m.edit("lose", name, func(n *inode) error {
		at, err := m.parent("lose", name)
		if err != nil {
			return err
		}
		delete(at.dir.names, at.name)
		delete(at.dir.durable, at.name)
		m.pending = slices.DeleteFunc(m.pending, func(mv *move) bool { return mv.node == n })
		return nil
	})
}

func (m *Mem) edit(op, name string, change func(n *inode) error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	n, err := m.findFile(op, name)
	if err != nil {
		return err
	}
	if err := change(n); err != nil {
		return &fs.PathError{Op: op, Path: name, Err: err}
	}
	return nil
}

// set replaces the contents of a file, durably.
func (n *inode) set(data []byte) {
	n.data = data
	n.synced = data[:len(data):len(data)]
	n.rewritten = false
	n.broken = false
}
