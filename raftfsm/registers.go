package raftfsm

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"math"

	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/raftfsm/frames"

	iradix "github.com/hashicorp/go-immutable-radix/v2"
)

const (
	// RegistersBytes is the memory for all registers. A unit that begins with a new register is refused if the registers
	// would take more. Other units can use twice as much, so that the users of existing registers can continue.
	RegistersBytes = 128 << 20
	// registerOverhead is about what a register takes in addition to its key and value.
	registerOverhead = 400
)

// Register is a small value in the replicated state; see message.Write. Unlike a message, it has no history, and
// retention never deletes it.
type Register struct {
	Value []byte // must not be changed
	// Version is what Registers.Version was after the last write. It is 0 if the register doesn't exist.
	Version uint64
	team    access.ID // whose share it uses; see registers.payer
}

// Team returns the team whose share the register uses.
func (r Register) Team() access.ID { return r.team }

func (r Register) bytes(key string) int64 {
	if len(r.Value) == 0 {
		return 0
	}
	return int64(len(key) + len(r.Value) + registerOverhead)
}

// Registers holds all registers as they were at one moment. It is immutable and safe for concurrent use.
type Registers struct {
	tree    *iradix.Tree[Register]
	version uint64
	floor   uint64
}

// Version grows by one with each unit that writes registers.
func (r Registers) Version() uint64 { return r.version }

// Floor returns the version at which this cluster has begun. It is 0 unless the cluster has inherited its state; see
// NewCluster. A register with a lower version is inherited, and clients may have seen later values that are lost.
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
	Registers                       // as of the last entry
	edit      *iradix.Txn[Register] // the writes of the current entry, or nil
	bytes     int64
	teamBytes map[access.ID]int64
}

func newRegisters() registers {
	return registers{Registers: Registers{tree: iradix.New[Register]()}, teamBytes: map[access.ID]int64{}}
}

// begin starts an edit, unless one is open.
func (r *registers) begin() {
	if r.edit == nil {
		r.edit = r.tree.Txn()
		r.edit.TrackMutate(true)
	}
}

func (r *registers) get(key string) Register {
	register, _ := r.edit.Get([]byte(key))
	return register
}

// set replaces a register, or deletes it if the value is empty.
func (r *registers) set(key string, next Register) {
	old := r.get(key)
	if old.Version != 0 {
		next.team = old.team
	}
	if len(next.Value) == 0 {
		r.edit.Delete([]byte(key))
	} else {
		r.edit.Insert([]byte(key), next)
	}
	added := next.bytes(key) - old.bytes(key)
	r.bytes += added
	r.teamBytes[next.team] += added
	if r.teamBytes[next.team] == 0 {
		delete(r.teamBytes, next.team)
	}
}

// payer returns the team whose share a unit uses. If the unit's first register exists, that is the register's team.
// Otherwise one team could enlarge the registers of another one without a limit.
func (r *registers) payer(writes []message.Write, writer access.ID) (team access.ID, exists bool) {
	if first := r.get(writes[0].Key); first.Version != 0 {
		return first.team, true
	}
	return writer, false
}

// fits reports whether a team's writes stay within the limits. As with retention rules, a team may use a tenth of what
// all others leave free.
func (r *registers) fits(writes []message.Write, writer access.ID, policy *access.Policy) bool {
	team, exists := r.payer(writes, writer)
	allowance := int64(1)
	if exists {
		allowance = 2
	}
	var added int64
	for _, w := range writes {
		if !w.CheckOnly {
			added += Register{Value: w.Value}.bytes(w.Key) - r.get(w.Key).bytes(w.Key)
		}
	}
	if added <= 0 {
		return true
	}
	free := allowance*RegistersBytes - (r.bytes - r.teamBytes[team])
	operator := func(id access.ID) bool {
		token := policy.ByID(id)
		return token != nil && token.Operator()
	}
	if !operator(team) && !operator(writer) {
		free = free / teamShare * allowance
	}
	return r.teamBytes[team]+added <= free
}

// applyWrites applies a batch that ends with writes to registers. For a write whose condition fails, Outcome.Seq is the
// version of all registers, so that the caller can wait until its node has applied the newer value.
func (f *FSM) applyWrites(b *message.Batch, topics []topicRef, writes []message.Write) Outcome {
	r, messages := &f.state.registers, b.Count-len(writes)
	r.begin()
	for i, w := range writes {
		overtaken := w.UndeletedSince() != nil && f.deletedSince(*w.UndeletedSince(), b.Topics)
		if overtaken || w.Expected != nil && *w.Expected != r.get(w.Key).Version {
			return Outcome{Kind: ConditionFailed, Seq: r.version, Index: uint32(messages + i)}
		}
	}
	if !r.fits(writes, access.ID(b.Team), f.state.policy) {
		return Outcome{Kind: StorageFull, Index: uint32(messages)}
	}
	v := f.check(b.Records, messages, b, topics)
	if v.Kind != Stored {
		return v
	}
	if !f.reserve(b.Records, messages, b) {
		return Outcome{Kind: StorageFull}
	}
	f.store(b.Records, messages, b.Topics, topics)
	r.write(writes, access.ID(b.Team))
	return v
}

// write stores the writes of a unit whose conditions hold.
func (r *registers) write(writes []message.Write, writer access.ID) {
	r.version++
	team, _ := r.payer(writes, writer)
	for _, w := range writes {
		if !w.CheckOnly {
			r.set(w.Key, Register{Value: bytes.Clone(w.Value), Version: r.version, team: team})
		}
	}
}

// ErrRegisterChanged is the refusal of a command with a write whose condition has failed.
var ErrRegisterChanged = errors.New("a register has changed")

// withWrites applies a command and conditional writes to existing registers, or neither.
func (f *FSM) withWrites(writes []message.Write, apply func() error) error {
	r := &f.state.registers
	for _, w := range writes {
		if now, _ := r.Get(w.Key); now.Version == 0 || w.Expected == nil || *w.Expected != now.Version {
			return ErrRegisterChanged
		}
	}
	if err := apply(); err != nil || len(writes) == 0 {
		return err
	}
	f.mu.Lock()
	r.begin()
	r.write(writes, 0)
	f.mu.Unlock()
	f.publishRegisters()
	return nil
}

// publishRegisters ends the open edit, if any, and wakes the readers of what it has changed.
func (f *FSM) publishRegisters() {
	r := &f.state.registers
	if r.edit == nil {
		return
	}
	f.mu.Lock()
	edit := r.edit
	r.tree = edit.CommitOnly()
	r.edit = nil
	f.mu.Unlock()
	close(f.registers.Swap(&registersVersion{r.Registers, make(chan struct{})}).replaced)
	edit.Notify()
}

// restore edits the registers until they equal those of a snapshot. Replacing the tree would wake no reader.
// The caller must hold f.mu, and call publishRegisters afterwards.
func (r *registers) restore(to Registers) {
	r.begin()
	for key := range r.Below("") {
		r.set(key, Register{})
	}
	for key, register := range to.Below("") {
		r.set(key, register)
	}
	r.version, r.floor = to.version, to.floor
}

func (s *snapshot) writeRegisters(w *frames.Writer) {
	r := s.state.registers.Registers
	w.Begin(frames.Registers)
	w.Uvarint(r.version)
	w.Uvarint(uint64(r.tree.Len()))
	for key, register := range r.Below("") {
		w.Uvarint(uint64(len(key)))
		w.String(key)
		w.Uvarint(register.Version)
		w.Uvarint(uint64(register.team))
		w.Uvarint(uint64(len(register.Value)))
		w.Bytes(register.Value)
	}
}

func (s *restored) readRegisters(r *frames.Reader) {
	r.Begin(frames.Registers)
	version, edit := r.Uvarint(), iradix.New[Register]().Txn()
	var last []byte
	for count := r.UpTo(math.MaxInt32); count > 0 && r.Err == nil; count-- {
		key := make([]byte, r.UpTo(topic.MaxBytes))
		r.Full(key)
		register := Register{Version: r.UpTo(version), team: access.ID(r.Uvarint())}
		register.Value = make([]byte, r.UpTo(message.MaxRegisterBytes))
		r.Full(register.Value)
		if r.Err == nil && (bytes.Compare(key, last) <= 0 || register.Version == 0 || len(register.Value) == 0) {
			r.Fail("register %q is empty or out of order", key)
		}
		edit.Insert(key, register)
		last = key
	}
	s.state.registers.tree, s.state.registers.version = edit.CommitOnly(), version
}
