package raftfsm

import (
	"bytes"
	"context"
	"iter"
	"math"
	"strings"

	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/raftfsm/snapshotfile"

	iradix "github.com/hashicorp/go-immutable-radix/v2"
)

// This file has the registers. They are in an immutable radix tree, so readers and snapshots need no lock and no copy.
// The writes of an entry go into one transaction, and readers see them all at once when the entry ends.

const (
	// RegistersLimit is how many bytes the registers of a cluster may take together, apart from checkpoints. Every node
	// keeps them in memory. A cluster of small nodes gets only a part of it; see capacity.go.
	RegistersLimit = 256 << 20
	// registerOverhead is about what a register takes in memory besides its key and its value, in bytes.
	registerOverhead = 400
)

// Register is a small value with a key and a version in the replicated state. An atomic batch can compare and set
// registers together with storing its messages (message.Write). Consumer groups keep their positions in them. Unlike a
// message, a register has no history, and retention never deletes it.
type Register struct {
	Value []byte // must not be changed
	// Version is what Registers.Version was after the last write. It is 0 if the register doesn't exist.
	Version uint64
}

// registerBytes returns what a register counts towards the limit. An empty value means that it doesn't exist.
func registerBytes(key string, value []byte) int64 {
	if len(value) == 0 {
		return 0
	}
	return int64(len(key) + len(value) + registerOverhead)
}

// Registers holds all registers as they were at one moment. It is immutable and safe for concurrent use.
type Registers struct {
	tree    *iradix.Tree[Register]
	version uint64
	floor   uint64
	bytes   int64 // the sum of registerBytes, without the checkpoints
	limit   int64

	checkpointBytes int64 // they have their own limit; see checkpoints.go
}

// count adds to the bytes of the kind of register that has this key.
func (r *Registers) count(key string, bytes int64) {
	if strings.HasPrefix(key, checkpointPrefix) {
		r.checkpointBytes += bytes
	} else {
		r.bytes += bytes
	}
}

// Used returns how much of their limit the registers take. 1 means all of it.
func (r Registers) Used() float64 { return float64(r.bytes) / float64(r.limit) }

// Version grows by one with each atomic batch that writes registers.
func (r Registers) Version() uint64 { return r.version }

// Floor returns the version at which this cluster has begun. It is 0 unless the cluster has inherited its state from
// a backup or a quorum recovery. A register with a lower version is inherited, and clients may have seen later values
// that are lost.
func (r Registers) Floor() uint64 { return r.floor }

// Get returns a register, and a channel that is closed when it changes. The channel can be closed for other reasons,
// too.
func (r Registers) Get(key string) (Register, <-chan struct{}) {
	changed, register, _ := r.tree.Root().GetWatch([]byte(key))
	return register, changed
}

// Below ranges over the registers whose keys begin with the prefix, in the order of their keys.
func (r Registers) Below(prefix string) iter.Seq2[string, Register] {
	return func(yield func(string, Register) bool) {
		r.tree.Root().WalkPrefix([]byte(prefix), func(key []byte, register Register) bool {
			return !yield(string(key), register)
		})
	}
}

// RegistersAsOf stands for the registers whose keys begin with Prefix, as they were at a Registers.Version. The zero
// value stands for none. It doesn't show whether one of them was deleted since.
type RegistersAsOf struct {
	Prefix  string `json:"prefix,omitzero"`
	Version uint64 `json:"version,omitzero"`
}

// writtenSince reports whether one of some registers was created or changed after their version.
func (r Registers) writtenSince(some RegistersAsOf) bool {
	if some.Prefix == "" {
		return false
	}

	for _, register := range r.Below(some.Prefix) {
		if register.Version > some.Version {
			return true
		}
	}
	return false
}

// Registers returns the current registers. It takes no lock.
func (f *FSM) Registers() Registers { return f.registers.Load().Registers }

// AwaitRegisters waits until the registers have at least this version. The error is that of ctx.
func (f *FSM) AwaitRegisters(ctx context.Context, version uint64) error {
	for {
		now := f.registers.Load()
		if now.version >= version {
			return nil
		}

		select {
		case <-now.replaced:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// registersVersion is what readers see. Its channel is closed when it is replaced.
type registersVersion struct {
	Registers
	replaced chan struct{}
}

// registers is the part of the state that holds the registers.
type registers struct {
	Registers                       // tree is as of the last entry; version and bytes include txn
	txn       *iradix.Txn[Register] // the writes of the current entry, or nil
}

func newRegisters() registers {
	return registers{Registers: Registers{tree: iradix.New[Register]()}}
}

// begin starts a transaction, unless one is open.
func (r *registers) begin() {
	if r.txn == nil {
		r.txn = r.tree.Txn()
		r.txn.TrackMutate(true) // so that Notify closes the channels that Registers.Get has returned
	}
}

// get returns a register as the open transaction has left it.
func (r *registers) get(key string) Register {
	register, _ := r.txn.Get([]byte(key))
	return register
}

// set replaces a register, or deletes it if the value is empty.
func (r *registers) set(key string, next Register) {
	r.count(key, r.growth(key, next.Value))
	if len(next.Value) == 0 {
		r.txn.Delete([]byte(key))
	} else {
		r.txn.Insert([]byte(key), next)
	}
}

// growth returns how many more bytes the registers take after a write. It is negative if the write frees some.
func (r *registers) growth(key string, value []byte) int64 {
	return registerBytes(key, value) - registerBytes(key, r.get(key).Value)
}

// fits reports whether the writes of an atomic batch stay within the limit. An atomic batch whose first register
// exists may exceed the limit by an eighth, so that existing groups keep working while new ones are refused.
func (r *registers) fits(writes []message.Write) bool {
	var growth int64
	for _, w := range writes {
		if !w.CheckOnly {
			growth += r.growth(w.Key, w.Value)
		}
	}

	limit := r.limit
	if exists := r.get(writes[0].Key).Version != 0; exists {
		limit += limit / 8
	}
	return growth <= 0 || r.bytes+growth <= limit
}

// applyWrites applies a batch that ends with writes to registers. For a write whose condition fails, Outcome.Seq is the
// version of all registers, so that the caller can wait until its node has applied the newer value.
//
// The batch is one atomic batch. A write can demand a version of its register, or that no deletion since a seq matches
// the topics of the messages. A write with CheckOnly is only a condition.
// The batch has no producer, so only its conditions can keep a retry from being stored twice.
//
// The condition on deletions keeps a group's commit from bringing deleted data back. Outcome.Index says which record
// has failed; the writes count as records after the messages. Nothing is stored until all checks have passed.
func (f *FSM) applyWrites(b *message.Batch, topics []topicRef, writes []message.Write) Outcome {
	r := &f.state.registers
	messages := b.Count - len(writes)
	r.begin()

	for i, w := range writes {
		deleted := w.UndeletedSince() != nil && f.deletedSince(*w.UndeletedSince(), b.Topics)
		otherVersion := w.Expected != nil && *w.Expected != r.get(w.Key).Version
		if deleted || otherVersion {
			return Outcome{Kind: ConditionFailed, Seq: r.version, Index: uint32(messages + i)}
		}
	}

	if !r.fits(writes) {
		return Outcome{Kind: RegistersFull}
	}
	v, checkpoints := f.check(b.Records, messages, b, topics) // the conditions of the messages, and the topic limit
	if v.Kind != Stored {
		return v
	}
	if !f.chargeQuotas(b.Records, messages, b) {
		return Outcome{Kind: StorageFull}
	}

	f.store(b.Records, messages, b.Topics, topics)
	f.write(writes)
	f.write(checkpoints)
	return v
}

// write stores the writes of an atomic batch whose conditions hold.
func (f *FSM) write(writes []message.Write) {
	if len(writes) == 0 {
		return
	}

	r := &f.state.registers
	r.begin()
	r.version++

	for _, w := range writes {
		if !w.CheckOnly {
			r.set(w.Key, Register{Value: bytes.Clone(w.Value), Version: r.version})
		}
	}
}

// publishRegisters ends the open transaction, if any, and wakes the readers of what it has changed.
func (f *FSM) publishRegisters() {
	r := &f.state.registers
	if r.txn == nil {
		return
	}

	f.mu.Lock()
	txn := r.txn
	r.tree = txn.CommitOnly()
	r.txn = nil
	f.mu.Unlock()

	// Swap first, so that a reader that wakes up finds the new values.
	close(f.registers.Swap(&registersVersion{r.Registers, make(chan struct{})}).replaced)
	txn.Notify()
}

// restore switches to the registers of a snapshot. It doesn't copy them, because a node would then need twice their
// memory to start. The caller must hold f.mu. It must then call publishRegisters, and after that the returned function,
// which wakes the readers of the old registers.
func (r *registers) restore(to Registers) (wake func()) {
	r.begin()
	old := r.txn
	old.DeletePrefix(nil) // never committed; it only marks all old registers as changed

	to.limit = r.limit
	*r = registers{Registers: to}
	r.begin() // publishRegisters does nothing without a transaction
	return old.Notify
}

func (s *snapshot) writeRegisters(w *snapshotfile.Writer) {
	r := s.state.registers.Registers
	w.Begin(snapshotfile.Registers)
	w.Uvarint(r.version)
	w.Uvarint(uint64(r.tree.Len()))

	for key, register := range r.Below("") {
		w.Uvarint(uint64(len(key)))
		w.String(key)
		w.Uvarint(register.Version)
		w.Uvarint(uint64(len(register.Value)))
		w.Bytes(register.Value)
	}
}

func (s *restored) readRegisters(r *snapshotfile.Reader) {
	r.Begin(snapshotfile.Registers)
	version := r.Uvarint()
	txn := iradix.New[Register]().Txn()
	var last []byte
	for count := r.UpTo(math.MaxInt32); count > 0 && r.Err == nil; count-- {
		key := make([]byte, r.UpTo(uint64(len(checkpointPrefix)+topic.MaxBytes)))
		r.Full(key)
		register := Register{Version: r.UpTo(version)}
		register.Value = make([]byte, r.UpTo(checkpointSeqBytes+message.MaxPayloadBytes))
		r.Full(register.Value)

		if r.Err == nil && (bytes.Compare(key, last) <= 0 || register.Version == 0 || len(register.Value) == 0) {
			r.Fail("register %q is empty or out of order", key)
		}
		txn.Insert(key, register)
		s.state.registers.count(borrow(key), registerBytes(borrow(key), register.Value))
		last = key
	}

	s.state.registers.tree = txn.CommitOnly()
	s.state.registers.version = version
}
