package raftfsm

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"reflect"

	"chorale/internal/message"
	"chorale/internal/strictjson"
	"chorale/raftfsm/snapshotfile"
)

// This file encodes and decodes the entries of the Raft log. A state machine that can't decode an entry halts, because
// skipping it could leave this node with another state than the others.

var (
	// ErrCorrupt means that an entry or a snapshot is damaged or malformed.
	ErrCorrupt = snapshotfile.ErrCorrupt
	// ErrNewer marks an entry or a snapshot that a newer version wrote.
	ErrNewer = snapshotfile.ErrNewer
)

// A Raft entry starts with an 8-byte header: one byte for the kind of command, one for its version, and six zero
// bytes. Publish entries are frequent, so their body is binary. All other commands are JSON. Their field names are
// pinned by tags and golden files; raftfsm/DESIGN.md explains how to add one.
const (
	entryHeadBytes   = 8
	entryVersion     = 1
	publishHeadBytes = entryHeadBytes + clockBytes + 4
	// MaxBatches is the maximum number of batches in one publish entry.
	MaxBatches = 1 << 16

	kindPublish = 2
)

// commands is indexed by kind. The kinds are stored in the log, so they must not change.
// kindPublish is handled separately. The second argument says whether a command may use the disk reserve; see Purpose.
var commands = [...]command{
	1:  jsonCommand((*FSM).applyGenesis, KeepsAlive),
	3:  jsonCommand((*FSM).applyEdit, FreesSpace), // a new segment lets the log be truncated
	4:  jsonCommand((*FSM).startJob, FreesSpace),
	5:  jsonCommand((*FSM).cancelJob, FreesSpace),
	6:  jsonCommand((*FSM).setRetention, FreesSpace),
	7:  jsonCommand((*FSM).expire, FreesSpace),
	8:  jsonCommand((*FSM).changeMember, KeepsAlive),
	9:  jsonCommand((*FSM).raiseFeatures, KeepsAlive), // once per level
	10: jsonCommand((*FSM).setRules, FreesSpace),
	11: jsonCommand((*FSM).trim, FreesSpace),
	12: jsonCommand((*FSM).dropFiles, FreesSpace),
	13: jsonCommand((*FSM).changeSettings, Ordinary),
	14: jsonCommand((*FSM).changeAccess, Protects), // except for new tokens; see PurposeOf
	15: jsonCommand((*FSM).forget, FreesSpace),
	16: jsonCommand((*FSM).trimTopics, FreesSpace),
	17: jsonCommand((*FSM).editObjects, FreesSpace),
	18: jsonCommand((*FSM).openProducer, Ordinary),
	19: jsonCommand((*FSM).recount, FreesSpace), // returns the freed space to the quotas
	20: jsonCommand((*FSM).release, FreesSpace),
	21: jsonCommand((*FSM).delete, FreesSpace),
	22: jsonCommand((*FSM).beginErasures, FreesSpace),
	23: jsonCommand((*FSM).endRewrite, FreesSpace),
	24: jsonCommand((*FSM).finishErasures, FreesSpace),
	25: jsonCommand((*FSM).recordBackup, Protects),
	26: jsonCommand((*FSM).applySurvey, FreesSpace),
}

// command holds the functions that decode and apply one kind of command. An error from apply is a refusal, which
// must be the same on all nodes. Only ErrNewer and a call of FSM.stop halt the state machine.
type command struct {
	of      reflect.Type
	purpose Purpose
	decode  func([]byte) (any, error)
	apply   func(f *FSM, index uint64, c any) error
}

// jsonCommand returns the command whose body is a C in JSON. Decoding is strict: a node that ignored a newer version's
// field would reach another state than the nodes that know it.
func jsonCommand[C any](apply func(*FSM, uint64, C) error, purpose Purpose) command {
	return command{
		of:      reflect.TypeFor[C](),
		purpose: purpose,
		decode: func(b []byte) (any, error) {
			var c C
			err := strictjson.Unmarshal(b, &c)
			return c, err
		},
		apply: func(f *FSM, index uint64, c any) error { return apply(f, index, c.(C)) },
	}
}

// Encode returns the Raft entry for a command. Use EncodePublish for messages.
func Encode(c any) []byte {
	for kind, known := range commands {
		if known.of != reflect.TypeOf(c) {
			continue
		}

		head := appendEntryHead(nil, byte(kind))
		b, err := strictjson.Marshal(c)
		if err != nil {
			panic(fmt.Sprintf("raftfsm: encode %T: %v", c, err))
		}
		return append(head, b...)
	}
	panic(fmt.Sprintf("raftfsm: %T isn't a command", c))
}

// EncodePublish copies up to MaxBatches batches into a new Raft entry. Each batch must have passed message.ParseBatch.
// An entry without batches only closes the time; see streamClock.
func EncodePublish(now Clock, batches [][]byte) []byte {
	if len(batches) > MaxBatches {
		panic(fmt.Sprintf("raftfsm: an entry of %d batches, at most %d are allowed", len(batches), MaxBatches))
	}

	head := now.append(appendEntryHead(make([]byte, 0, publishHeadBytes), kindPublish))
	head = binary.LittleEndian.AppendUint32(head, uint32(len(batches)))
	return bytes.Join(append([][]byte{head}, batches...), nil) // unlike make, it doesn't zero the memory first
}

// OnlyClosesTime reports whether an entry is a publish without batches.
func OnlyClosesTime(entry []byte) bool {
	return len(entry) == publishHeadBytes && entry[0] == kindPublish
}

func appendEntryHead(b []byte, kind byte) []byte {
	return append(b, kind, entryVersion, 0, 0, 0, 0, 0, 0)
}

// Entry is a decoded Raft entry. It shares memory with the encoded entry.
type Entry struct {
	// Command is the value that was passed to Encode, or nil for a publish.
	Command any
	// Clock is what the leader's clocks showed when it proposed a publish.
	Clock Clock
	// Batches are the encoded batches of a publish. Their contents have not been checked.
	Batches [][]byte

	kind byte
}

// DecodeEntry decodes an entry. Errors wrap ErrNewer or ErrCorrupt.
func DecodeEntry(b []byte) (Entry, error) {
	var e Entry
	err := e.decode(b)
	return e, err
}

// CheckEntry returns an error if an entry would stop the nodes that apply it. The leader calls it before it proposes an
// entry. The batches of a publish must have passed message.ParseBatch and topic.Validate. CheckEntry only confirms by
// their checksums that they haven't changed since then.
func CheckEntry(b []byte) error {
	e, err := DecodeEntry(b)
	if err != nil {
		return err
	}

	for i, batch := range e.Batches {
		if err := message.CheckBatchSum(batch); err != nil {
			return fmt.Errorf("%w: batch %d: %w", ErrCorrupt, i, err)
		}
	}
	return nil
}

// decode is like DecodeEntry, but reuses the memory of e.
func (e *Entry) decode(b []byte) error {
	*e = Entry{Batches: e.Batches[:0]}
	switch {
	case len(b) < entryHeadBytes || b[0] == 0 || b[1] == 0 || [6]byte(b[2:8]) != [6]byte{}:
		return fmt.Errorf("%w: head of an entry of %d bytes", ErrCorrupt, len(b))
	case int(b[0]) >= len(commands) || b[1] > entryVersion:
		return fmt.Errorf("%w: entry of kind %d, version %d", ErrNewer, b[0], b[1])
	}

	e.kind = b[0]
	if e.kind == kindPublish {
		return e.decodePublish(b[entryHeadBytes:])
	}

	var err error
	e.Command, err = commands[e.kind].decode(b[entryHeadBytes:])
	switch {
	case errors.Is(err, strictjson.ErrUnknownField):
		return fmt.Errorf("%w: entry of kind %d: %w", ErrNewer, e.kind, err)
	case err != nil:
		return fmt.Errorf("%w: entry of kind %d: %w", ErrCorrupt, e.kind, err)
	}
	return nil
}

// decodePublish decodes the body of a publish entry: the clock, the number of batches (4 bytes), and the batches.
func (e *Entry) decodePublish(b []byte) error {
	if len(b) < publishHeadBytes-entryHeadBytes {
		return fmt.Errorf("%w: publish of %d bytes is truncated", ErrCorrupt, len(b))
	}

	var err error
	e.Clock, err = readClock(b)
	if err != nil {
		return err
	}

	count := binary.LittleEndian.Uint32(b[clockBytes:])
	b = b[clockBytes+4:]
	if count > MaxBatches {
		return fmt.Errorf("%w: publish of %d batches: at most %d are allowed", ErrCorrupt, count, MaxBatches)
	}

	for i := range count {
		n, ok := message.BatchBytes(b)
		if !ok {
			return fmt.Errorf("%w: batch %d of %d overruns its entry", ErrCorrupt, i, count)
		}
		e.Batches = append(e.Batches, b[:n:n])
		b = b[n:]
	}

	if len(b) != 0 {
		return fmt.Errorf("%w: publish has %d bytes too many", ErrCorrupt, len(b))
	}
	return nil
}
