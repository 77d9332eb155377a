package lag

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/internal/wait"
	"chorale/node/recovery"
	"chorale/raftfsm"
	"chorale/segments"
	"chorale/tip"

	"google.golang.org/protobuf/proto"
)

const (
	// Keep is how long a Measurer remembers a group that isn't measured.
	Keep = 5 * time.Minute
	// These limit the levels of the filters that have watchers, per group and in total. A level takes about 300 bytes.
	groupLevels, allLevels = 256, 256 << 10
)

// State is what a Measurer reads of the replicated state. See raftfsm.FSM for the methods.
type State interface {
	End() uint64
	View() raftfsm.View
	StoredBy(seq uint64) int64
	Subtrees() raftfsm.Subtrees
	TrimPoints() *retention.TrimPoints
	AllTopicStats() (stats raftfsm.Stats, end uint64)
	TopicStatsOf(v *topic.View, ids []uint32) (stats []raftfsm.TopicStats, ok bool)
}

// Options are what a Measurer needs from its node.
type Options struct {
	State  State
	Source recovery.Source // must have TrimPoints
	// Now returns the cluster's time and uptime.
	Now func() raftfsm.Clock
}

// Measurer measures the groups of one node. It remembers its results, so that the next measurement of a group only
// looks at newer messages. It is safe for concurrent use.
type Measurer struct {
	o      Options
	limits limits

	mu     sync.Mutex
	groups map[string]*memory
	levels int                    // of the filters that have watchers
	sizes  map[subtreeRange]int64 // caches a subtree's bytes in a range of files, for warnings about limits by size
	swept  time.Time              // when sizes was last emptied
}

// New returns a Measurer. Call its method Sweep regularly.
func New(o Options) *Measurer {
	return &Measurer{o: o, limits: defaultLimits, groups: map[string]*memory{}, sizes: map[subtreeRange]int64{}}
}

// memory is what a Measurer knows of a group. It holds only facts about the stream, so it stays true if the group is
// deleted and created again.
type memory struct {
	used time.Time // guarded by Measurer.mu

	// free is the lock of the fields below: it has a signal while they are unlocked. It is no mutex, because a
	// measurement may read files meanwhile, and callers that wait must be able to give up.
	free       wait.Signal
	dropped    bool // by Sweep
	filters    []string
	keyLevels  int
	watermarks *api.Watermarks
	slots      []backlog

	// watcher is nil unless the group is quiet. It tells whether a message after the seq "checked" matches.
	watcher *tip.Watcher
	checked uint64
	// deletions is how many deletions of topics the backlogs have taken into account.
	deletions uint64
}

// backlog describes the messages of a slot from its position up to the seq "through".
type backlog struct {
	place
	since    uint64 // no message between the position and this seq was wanted, not even a deleted one
	through  uint64
	messages segments.Amount
	// No message before the seq "oldest" is left. If found is true, that is the oldest message, and it has this time.
	oldest uint64
	found  bool
	time   int64
	gaveUp bool // the search for the oldest message can continue
	loss   Loss
}

// place is the part of a position that says which messages are wanted.
// Up to the seq "latest", only each topic's value is wanted. history and pinned describe a start at whatever the
// cluster still keeps.
type place struct {
	seq, latest, history uint64
	pinned               string // a seek can change only this
}

func placeOf(p verify.Position) place {
	pinned := ""
	if p.History.Pinned != nil {
		pinned = fmt.Sprint(p.History.Pinned.List())
	}
	return place{p.Seq, p.Latest, p.History.End, pinned}
}

// lock returns the memory of a group, and locks it. The error is that of ctx.
func (mt *Measurer) lock(ctx context.Context, g Group) (*memory, error) {
	for {
		mt.mu.Lock()
		m := mt.groups[g.Name]
		if m == nil {
			m = &memory{free: wait.NewSignal()}
			m.unlock()
			mt.groups[g.Name] = m
		}
		m.used = time.Now()
		mt.mu.Unlock()

		if !wait.For(ctx, m.free) {
			return nil, ctx.Err()
		}
		if m.dropped {
			m.unlock()
			continue
		}

		// The counts are only valid for the layout and the watermarks with which they were made.
		if !slices.Equal(m.filters, g.Filters) || m.keyLevels != g.KeyLevels || len(m.slots) != len(g.Slots) ||
			!proto.Equal(m.watermarks, g.Watermarks) {
			mt.unwatch(m)
			m.watermarks = g.Watermarks
			m.filters = g.Filters
			m.keyLevels = g.KeyLevels
			m.slots = make([]backlog, len(g.Slots))
		}
		return m, nil
	}
}

func (m *memory) unlock() { m.free.Notify() }

// Sweep forgets the groups that weren't measured for the time Keep.
func (mt *Measurer) Sweep() {
	var unused []*memory
	mt.mu.Lock()
	maps.DeleteFunc(mt.groups, func(_ string, m *memory) bool {
		old := time.Since(m.used) > Keep
		if old {
			unused = append(unused, m)
		}
		return old
	})
	if time.Since(mt.swept) > keepSizes {
		mt.sizes, mt.swept = map[subtreeRange]int64{}, time.Now()
	}
	mt.mu.Unlock()

	for _, m := range unused {
		<-m.free
		m.dropped = true
		mt.unwatch(m)
		m.unlock()
	}
}

// watch gives a group a watcher, if there is room. Only quiet groups keep it, because each match costs the publishers
// time.
func (mt *Measurer) watch(m *memory, f *topic.Filters) {
	levels := topic.CountLevels(m.filters...)
	if m.watcher != nil || levels > groupLevels {
		return
	}

	mt.mu.Lock()
	fits := mt.levels+levels <= allLevels
	if fits {
		mt.levels += levels
	}
	mt.mu.Unlock()
	if fits {
		m.watcher = mt.o.Source.Tip.Watch(mt.o.Source.Topics, f)
	}
}

func (mt *Measurer) unwatch(m *memory) {
	if m.watcher == nil {
		return
	}
	m.watcher.Close()
	m.watcher = nil
	mt.mu.Lock()
	defer mt.mu.Unlock()
	mt.levels -= topic.CountLevels(m.filters...)
}

// ended is a context that has ended. With it, a watcher answers without waiting.
var ended = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()

// follow adapts the memory to the group's positions, its watcher and the trim points. It reports whether the group is
// known to have no lag and no loss up to the seq "end".
func (m *memory) follow(g Group, trimPoints func() *retention.TrimPoints, end uint64) (idle bool) {
	skip := m.checked
	if m.watcher != nil {
		skip, _ = m.watcher.Wait(ended, m.checked)
	}

	idle = true
	deletions := trimPoints().Deletions().Count()
	for i := range m.slots {
		b := &m.slots[i]
		b.moveTo(placeOf(g.Slots[i].Position))
		if b.through >= m.checked {
			b.through = max(b.through, skip)
		}

		switch {
		case b.empty():
			b.since = b.through
		case b.gaveUp, b.loss == PossibleLoss, deletions != m.deletions,
			b.messages.High > 0 && trimPoints().DeletesAfter(b.oldest-1, g.Filters):
			b.countAgain()
		}
		idle = idle && b.empty() && b.through >= end
	}

	m.checked, m.deletions = skip, deletions
	return idle
}

func (b *backlog) empty() bool { return b.messages.High == 0 && b.loss == NoLoss }

// moveTo sets the position. It forgets everything, unless the position has only passed messages of other topics.
func (b *backlog) moveTo(p place) {
	switch {
	case p == b.place:
	case b.empty() && p.seq >= max(b.seq, b.latest, b.history):
		b.place, b.through = p, max(b.through, p.seq)
	default:
		*b = backlog{place: p, since: p.seq, through: p.seq}
	}
}

// countAgain forgets what retention can change, and what another attempt can improve.
func (b *backlog) countAgain() {
	*b = backlog{place: b.place, since: b.since, through: b.since, oldest: b.oldest, loss: b.loss}
	if b.loss == PossibleLoss {
		b.loss = NoLoss
	}
}

// add adds the messages of a part that begins at b.through, and was counted up to the seq "end".
func (b *backlog) add(p part, end uint64) {
	if b.messages.High == 0 && p.messages.High > 0 {
		b.oldest, b.found, b.time, b.gaveUp = p.oldest, p.found, p.time, p.gaveUp
	}
	b.messages = b.messages.Plus(p.messages)
	b.through = max(b.through, end)
	b.loss = max(b.loss, p.loss)
}
