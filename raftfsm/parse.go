package raftfsm

import (
	"fmt"
	"slices"
	"sync"

	"chorale/internal/message"
	"chorale/internal/topic"

	"github.com/hashicorp/raft"
)

// This file has the part of applying a publish entry that changes nothing: it checks the batches, looks up their
// topics, and computes their fingerprints.
//
// The problem: one goroutine applies all entries, so it limits a node with many cores.
//
// The rule: another goroutine parses a large entry while Raft is still storing and replicating it (FSM.ParseAhead).
// Apply takes that result if it is for the very same bytes, and otherwise parses the entry itself. The state doesn't
// depend on which of the two has happened, because only the IDs of topics can be out of date:
//
//   - A topic that was unknown may exist by now. FSM.topicOf and FSM.intern look up each unknown topic again.
//   - A known topic may have been forgotten, and its ID given to another. The table then has a new topic.View, and
//     Apply repeats all lookups.

const (
	// defaultAheadBytes is the size from which an entry is worth a goroutine.
	defaultAheadBytes = 16 << 10
	// mostAheadBytes limits the entries that are parsed but not applied. Group commit keeps 4 MiB pending.
	mostAheadBytes = 16 << 20
)

// parsedBatch is a valid batch, with what follows from its bytes and from the topic table.
type parsedBatch struct {
	message.Batch
	writes       []message.Write // to registers
	topics       []topicRef      // by index in Batch.Topics
	fingerprints []uint32        // of the atomic batches; empty without a producer
}

// topicRef is an entry of a batch's topic table.
type topicRef struct {
	id, partition uint32 // id is topic.Unknown if the topic didn't exist
}

// parsedEntry has the batches of a publish entry. It can be used for one entry after the other.
type parsedEntry struct {
	batches []parsedBatch
	view    *topic.View // in which the topics were looked up

	// The lists of all batches share these buffers.
	topics       []topicRef
	fingerprints []uint32
	ids          []uint32
}

// parse decodes all batches, to find damage before anything changes. The error wraps ErrCorrupt.
func (p *parsedEntry) parse(batches [][]byte, view *topic.View) error {
	p.reset()
	for i, raw := range batches {
		b, err := message.ReadBatch(raw)
		if err != nil {
			return fmt.Errorf("%w: batch %d: %w", ErrCorrupt, i, err)
		}
		writes, err := b.Writes()
		if err != nil {
			return fmt.Errorf("%w: batch %d: %w", ErrCorrupt, i, err)
		}

		from := len(p.fingerprints)
		for rest := b.Records; len(rest) > 0 && b.Producer != (message.ProducerID{}); {
			n := first(rest).LeftInAtomicBatch()
			p.fingerprints = append(p.fingerprints, fingerprint(rest, n, &b))
			rest = skip(rest, n)
		}
		p.batches = append(p.batches, parsedBatch{Batch: b, writes: writes, fingerprints: p.fingerprints[from:]})
	}
	return p.lookUp(view)
}

// reset drops the references to an entry and a view, so that these can be freed.
func (p *parsedEntry) reset() {
	clear(p.batches)
	p.batches = p.batches[:0]
	p.fingerprints = p.fingerprints[:0]
	p.view = nil
}

// lookUp finds the topics of all batches, and checks the names of the unknown ones. The error wraps ErrCorrupt.
func (p *parsedEntry) lookUp(view *topic.View) error {
	p.view = view
	p.topics = p.topics[:0]
	for i := range p.batches {
		b := &p.batches[i]
		p.ids = slices.Grow(p.ids[:0], len(b.Topics))[:len(b.Topics)]
		view.LookupAll(b.Topics, p.ids)

		from := len(p.topics)
		for k, id := range p.ids {
			ref := topicRef{id: id}
			if id != topic.Unknown {
				ref.partition = view.Partition(id)
			} else if err := topic.Validate(string(b.Topics[k])); err != nil {
				return fmt.Errorf("%w: batch %d: %w", ErrCorrupt, i, err)
			}
			p.topics = append(p.topics, ref)
		}
		b.topics = p.topics[from:]
	}
	return nil
}

var parsedEntries = sync.Pool{New: func() any { return new(parsedEntry) }}

func (p *parsedEntry) release() {
	p.reset()
	parsedEntries.Put(p)
}

// parseEntry returns the batches of the publish entry that is being applied, with the current IDs of their topics.
// The caller must release the result.
func (f *FSM) parseEntry(l *raft.Log, batches [][]byte) (*parsedEntry, error) {
	view := f.topics.View()
	if p := f.ahead.take(l); p != nil {
		if p.view != view {
			return p, p.lookUp(view)
		}
		return p, nil
	}

	p := parsedEntries.Get().(*parsedEntry)
	return p, p.parse(batches, view)
}

// ParseAhead announces an entry that is about to be stored in the log. It returns a function that parses the entry,
// which the caller should run in a new goroutine, or nil if that isn't worthwhile. This only makes Apply faster, and
// the entry needn't ever be committed. Any goroutine may call it.
//
// The entry may be damaged, because a follower checks its seal only later.
func (f *FSM) ParseAhead(l *raft.Log) func() {
	if l.Type != raft.LogCommand || len(l.Data) < f.aheadBytes || l.Data[0] != kindPublish {
		return nil
	}

	data := l.Data
	parse := sync.OnceValue(func() *parsedEntry {
		p := parsedEntries.Get().(*parsedEntry)
		e, err := DecodeEntry(data)
		if err != nil || p.parse(e.Batches, f.topics.View()) != nil {
			return nil // Apply finds the same error
		}
		return p
	})
	if !f.ahead.add(earlyEntry{l.Index, data, parse}) {
		return nil
	}
	return func() { parse() }
}

// lookahead has the entries that are parsed ahead. It is safe for concurrent use.
type lookahead struct {
	mu      sync.Mutex
	entries []earlyEntry // by index
}

type earlyEntry struct {
	index  uint64
	data   []byte
	parsed func() *parsedEntry // computes the result or waits for it; nil after an error
}

// add adds an entry if there is room for it. As in the log, it replaces the entries at and after its index.
func (a *lookahead) add(next earlyEntry) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.entries = slices.DeleteFunc(a.entries, func(e earlyEntry) bool { return e.index >= next.index })

	bytes := len(next.data)
	for _, e := range a.entries {
		bytes += len(e.data)
	}
	if bytes > mostAheadBytes {
		return false
	}
	a.entries = append(a.entries, next)
	return true
}

// dropUpTo removes the entries up to an index, and returns the one with that index, or else the zero value.
func (a *lookahead) dropUpTo(index uint64) (last earlyEntry) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.entries = slices.DeleteFunc(a.entries, func(e earlyEntry) bool {
		if e.index == index {
			last = e
		}
		return e.index <= index
	})
	return last
}

// take returns the result for an entry, or nil if there is none. Another leader can have put other bytes at the same
// index, so it compares their addresses.
func (a *lookahead) take(l *raft.Log) *parsedEntry {
	e := a.dropUpTo(l.Index)
	if len(e.data) != len(l.Data) || &e.data[0] != &l.Data[0] {
		return nil
	}
	return e.parsed()
}
