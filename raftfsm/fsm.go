// Package raftfsm is the replicated state machine. It applies committed Raft entries: it decides which messages
// are stored and assigns their seqs. The state depends only on the entries, so all nodes reach the same state.
//
// Begin with FSM.Apply. It passes messages to publish.go, and any other command to the method that the table in
// command.go names. The error of such a method is a refusal, which goes back to the proposer.
package raftfsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"chorale/internal/access"
	"chorale/internal/jump"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/raftfsm/members"
	"chorale/segments"
	"chorale/tip"

	"github.com/hashicorp/raft"
)

var (
	// ErrHalted is returned for every entry once the state machine has stopped. It wraps the cause.
	ErrHalted = errors.New("the state machine has stopped")
	// ErrNoGenesis is the result of any command that is applied before the Genesis command.
	ErrNoGenesis = errors.New("the cluster has no genesis yet")
	// ErrGenesisExists is the result of a second genesis.
	ErrGenesisExists = errors.New("the cluster already has a genesis")
	// ErrBadGenesis is the result of an invalid genesis.
	ErrBadGenesis = errors.New("bad genesis")
)

// Options of a state machine. The goroutine that applies entries runs the callbacks.
type Options struct {
	Topics  *topic.Table
	Tip     *tip.Tip
	History *segments.History
	// Halt is called once with the reason why the state machine has stopped: a disk error, or an entry
	// that this version can't read.
	Halt func(error)
	// Mismatch is called if this node has built a file that differs from the one in the manifest.
	// The state machine continues: the file is in quarantine, and repair fetches the right one.
	Mismatch func(error)
	// Forgot, if not nil, is called when topics may have been forgotten, so that the node can drop what it has cached
	// about them.
	Forgot func()
	// Published, if not nil, is called with the tenant of each batch, except for the audit log. It must not block.
	Published func(access.ID)
	// RefusedPoint, if not nil, is called for each proposed trim point that is refused. It is for the models of
	// tests, which can't predict that: they know neither the files nor the rounded ages.
	RefusedPoint func(index uint64, filter string)
	// Features is the highest feature level that this build supports. 0 means NewestFeatures().
	Features FeatureLevel
	// OutcomeWindow, if not 0, replaces the constant with a lower value, for tests. It must be the same on all nodes.
	OutcomeWindow uint64
	// RegistersLimit does the same for the constant of that name.
	RegistersLimit int64
}

// FSM implements raft.FSM. Any goroutine may call the methods that aren't part of that interface.
type FSM struct {
	topics  *topic.Table
	tip     *tip.Tip
	history *segments.History

	// These are the callbacks of Options.
	halt         func(error)
	mismatch     func(error)
	forgot       func()
	published    func(access.ID) // can be nil
	refusedPoint func(index uint64, filter string)

	newest         FeatureLevel // the highest level that this build supports
	window         uint64       // how many outcomes are remembered per producer
	registersLimit int64        // in bytes; a small cluster has a lower one

	// The following fields have one writer: the goroutine that applies entries. It holds mu while it changes them. Other
	// goroutines must hold mu to read them.
	mu              sync.Mutex
	halted          error // wraps ErrHalted; nil while running
	state           state
	jobsChanged     chan struct{} // closed and replaced when a job starts or ends
	erasuresChanged chan struct{} // likewise when state.erasures changes
	nextDeletion    chan struct{} // likewise at each deletion
	// visible is the last entry of which readers see all effects. It is lower than state.index during a restore.
	visible        uint64
	visibleChanged chan struct{} // made by AwaitIndex, and nil while no reader waits

	// The atomic fields need no lock. Most mirror a part of the state: they are copies that its writer keeps current.

	// end mirrors state.seq after each entry. It is 0 during a restore, so that End waits for mu. Otherwise a reader could
	// see a restored trim point, and then an end before it.
	end atomic.Uint64
	// logBytes mirrors state.logBytes after each entry, so that each publish can read it without a lock.
	logBytes atomic.Int64
	// members mirrors state.members, so that subscriptions can check without a lock that the node is ready.
	members atomic.Pointer[membersVersion]
	// trimPoints mirrors state.subtrees.TrimPoints, so that cursors can read it without a lock.
	trimPoints atomic.Pointer[retention.TrimPoints]
	// epochs mirrors state.epochs in the same way.
	epochs atomic.Pointer[Epochs]
	// restoredOldest is the oldest seq of the last restored snapshot. A restore forgets topics before it replaces the
	// manifest. In between, only this field tells readers that their messages have expired.
	restoredOldest atomic.Uint64
	// genesis mirrors state.genesis, so that publishers and subscriptions can read it without a lock.
	genesis atomic.Pointer[Genesis]
	// access mirrors state.access, so that API calls can read it without a lock.
	access atomic.Pointer[accessVersion]
	// registers mirrors state.registers after each entry.
	registers atomic.Pointer[registersVersion]

	// Only the goroutine that applies entries uses the remaining fields. Snapshots don't have them.
	queuedBytes int                // of state.erasures.Queue
	counted     topicCounts        // the number of topics in subtrees with a quota
	surveys     map[string]*survey // by filter
	work        surveyWork         // counters with which tests bound the work of an entry
	scratch     scratch            // reused memory; also passes the term to a command, and Removed back
	changes     *changes           // finds the newest message that matches a filter, for conditions
}

// state is everything in a snapshot except for topic names, the manifest and messages.
type state struct {
	genesis Genesis
	index   uint64      // of the last applied entry
	seq     uint64      // of the last message, or the end of a jump after it
	clock   streamClock // the stream's time and the uptime, derived from the entries

	logBytes int64 // the total size of all applied entries

	epochs   Epochs
	ages     retention.Ages // at which uptime the seqs were stored
	jobs     Jobs
	members  members.List
	features FeatureLevel

	retention Retention      // the policy for the whole stream
	subtrees  Subtrees       // the other policies, and the trim points
	versions  filterVersions // at which Raft index each policy last changed

	access *access.Policy // the tokens and quotas
	usages usages         // the stored bytes that count toward quotas

	perTopic  perTopic // each topic's last seq and counts, by topic ID
	producers *producers
	registers registers
	erasures  Erasures
}

func newState() state {
	return state{
		features: 1, access: new(access.Policy), producers: newProducers(), registers: newRegisters(),
	}
}

// New returns an empty state machine.
func New(o Options) *FSM {
	f := &FSM{
		topics:  o.Topics,
		tip:     o.Tip,
		history: o.History,

		halt:         o.Halt,
		mismatch:     o.Mismatch,
		forgot:       o.Forgot,
		published:    o.Published,
		refusedPoint: o.RefusedPoint,

		newest:         cmp.Or(o.Features, NewestFeatures()),
		window:         cmp.Or(o.OutcomeWindow, OutcomeWindow),
		registersLimit: cmp.Or(o.RegistersLimit, RegistersLimit),

		state:           newState(),
		jobsChanged:     make(chan struct{}),
		erasuresChanged: make(chan struct{}),
		nextDeletion:    make(chan struct{}),

		counted: topicCounts{},
		surveys: map[string]*survey{},
		changes: newChanges(),
	}
	f.state.registers.limit = f.registersLimit

	if f.refusedPoint == nil {
		f.refusedPoint = func(uint64, string) {}
	}
	if f.forgot == nil {
		f.forgot = func() {}
	}

	// Readers expect a value in each of these mirrors.
	f.setAccess(f.state.access)
	f.setMembers(nil)
	f.registers.Store(&registersVersion{f.state.registers.Registers, make(chan struct{})})
	f.genesis.Store(new(Genesis))
	return f
}

// Result is what Apply returns for an entry.
type Result struct {
	// Outcomes is set for a publish entry. It has one list for each batch.
	Outcomes [][]Outcome
	// Removed is set for a Delete.
	Removed Removed
	// Err says why a command was refused. It wraps ErrHalted if the state machine has stopped.
	Err error
}

// Apply implements raft.FSM. It returns a Result.
func (f *FSM) Apply(l *raft.Log) any {
	if f.halted != nil {
		return Result{Err: f.halted}
	}
	if l.Index <= f.state.index {
		panic(fmt.Sprintf("raftfsm: entry %d applied after entry %d", l.Index, f.state.index))
	}

	e := &f.scratch.entry
	if err := e.decode(l.Data); err != nil {
		return f.fail(l, err)
	}

	// r.Err is a refusal, which is the same on all nodes. In contrast, failed means that this node can't go on.
	var r Result
	var failed error
	_, isGenesis := e.Command.(Genesis)
	switch {
	case !isGenesis && f.state.genesis == (Genesis{}):
		r.Err = ErrNoGenesis
	case e.kind == kindPublish:
		r, failed = f.applyPublish(l.Term, e)
	default:
		f.scratch.term = l.Term
		r.Err = commands[e.kind].apply(f, l.Index, e.Command)
		if errors.Is(r.Err, ErrNewer) {
			failed = r.Err
		} else if f.halted != nil { // the command has met a disk error, and has called stop
			return r
		}
		r.Removed = f.scratch.removed
		f.scratch.removed = Removed{}
	}

	if failed != nil {
		return f.fail(l, failed)
	}
	f.applied(l.Index, f.state.logBytes+int64(len(l.Data)))
	return r
}

// applied ends an entry or a restore, and wakes the callers of AwaitIndex.
func (f *FSM) applied(index uint64, logBytes int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.state.index = index
	f.visible = index
	f.state.logBytes = logBytes
	f.logBytes.Store(logBytes)

	if f.visibleChanged != nil {
		close(f.visibleChanged)
		f.visibleChanged = nil
	}
}

// AwaitIndex waits until the command with this Raft index is applied. The error is that of ctx.
func (f *FSM) AwaitIndex(ctx context.Context, index uint64) error {
	for {
		f.mu.Lock()
		if f.visible >= index {
			f.mu.Unlock()
			return nil
		}
		if f.visibleChanged == nil {
			f.visibleChanged = make(chan struct{})
		}
		changed := f.visibleChanged
		f.mu.Unlock()

		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// malformedAdvice ends the error for an entry or a snapshot that has correct checksums, but can't be decoded.
const malformedAdvice = "if other nodes run another version, install that version here; " +
	"otherwise this is a bug: keep the data directory, report it, and restore a backup if all nodes have stopped"

// fail stops the state machine at an entry that can't be applied. It never skips the entry: another version may be able
// to apply it, and the nodes would diverge. The error says what the operator must do.
func (f *FSM) fail(l *raft.Log, err error) Result {
	err = fmt.Errorf("entry %d: %w", l.Index, err)
	switch {
	case !errors.Is(err, ErrCorrupt): // a disk error, or ErrNewer, which has its own advice
	case CheckSeal(l) != nil:
		err = fmt.Errorf("%w; only this node's copy is damaged: restart the node, and replace it if it stops again", err)
	default:
		err = fmt.Errorf("%w; %s", err, malformedAdvice)
	}
	return f.stop(err)
}

func (f *FSM) applyGenesis(_ uint64, g Genesis) error {
	if f.state.genesis != (Genesis{}) {
		return ErrGenesisExists
	}
	if err := g.validate(); err != nil {
		return err
	}
	f.setGenesis(g)
	return nil
}

// stop halts the state machine. The state never changes afterwards.
func (f *FSM) stop(cause error) Result {
	f.mu.Lock()
	f.halted = fmt.Errorf("%w: %w", ErrHalted, cause)
	f.mu.Unlock()
	if f.halt != nil {
		f.halt(cause)
	}
	return Result{Err: f.halted}
}

// View is a consistent copy of the small parts of the state. Times are in ns since 1970 UTC, and Uptime is in ns.
type View struct {
	Genesis       Genesis // zero before genesis
	Index         uint64  // last applied Raft index
	LastSeq       uint64
	LastTime      int64 // timestamp of the newest message; it can decrease when a wrong clock is corrected
	ConfirmedTime int64 // the newest time on which a majority of the voters' clocks agreed
	Uptime        int64
	Topics        uint32
	Producers     int
	Retention     Retention
	TrimPoint     uint64 // of the whole stream's age limit, or 0; the files can begin earlier or later
	Features      FeatureLevel

	TopicBytes int64       // about how much space the topics take in a snapshot
	TopicUsage topic.Usage // how much of Settings.TopicLimit the topics use
}

// View returns the current state.
func (f *FSM) View() View {
	f.mu.Lock()
	defer f.mu.Unlock()

	s := &f.state
	return View{
		Genesis:       s.genesis,
		Index:         s.index,
		LastSeq:       s.seq,
		LastTime:      s.clock.time,
		ConfirmedTime: s.clock.confirmed,
		Uptime:        s.clock.uptime,
		Topics:        s.perTopic.count,
		Producers:     len(s.producers.index),
		Retention:     s.retention,
		TrimPoint:     s.subtrees.TrimPoints.Of(retention.WholeStream),
		Features:      s.features,

		TopicBytes: f.topics.View().NameBytes() + int64(s.perTopic.count)*savedTopicBytes,
		TopicUsage: f.topics.View().Usage(),
	}
}

// End returns View().LastSeq. Subscriptions call it for each frame, so it takes no lock, except before the first
// message and during a restore.
func (f *FSM) End() uint64 {
	if seq := f.end.Load(); seq > 0 {
		return seq
	}
	return f.View().LastSeq
}

// Jumps returns the ranges of seqs that the stream skipped at restores and quorum recoveries. It takes no lock.
func (f *FSM) Jumps() jump.List { return f.history.Jumps() }

// Cluster returns the cluster's ID, which is zero until Genesis is applied. It takes no lock.
func (f *FSM) Cluster() ClusterID { return f.genesis.Load().Cluster }

// Topics returns the current view of the topic table. It takes no lock.
func (f *FSM) Topics() *topic.View { return f.topics.View() }
