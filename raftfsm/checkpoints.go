package raftfsm

import (
	"encoding/binary"
	"iter"
	"strings"

	"chorale/internal/message"
	"chorale/internal/topic"
)

// This file keeps checkpoints from retention.
//
// The problem: a mirror or an import stores its progress as a message, atomically with what it has copied. A limit on
// age or size can delete that message, and the program then can't know where to continue. The limit can't spare it,
// because the one for ** deletes whole files.
//
// The rule: from Level2 on, the last checkpoint of a topic (message.Record.IsCheckpoint) also goes into a register. It
// stays there until the next one replaces it, or a Delete matches the topic. The condition of the next checkpoint is
// compared with it, even if the message has expired.
//
// For example, a checkpoint gets seq 90, and expires. Readers see no such topic, and an ordinary message must expect
// the last seq 0. But FSM.Checkpoint still returns it, and the next checkpoint must expect 90.
//
// Any publisher can store checkpoints. So they have their own limit, and can't take the memory that groups need.

// checkpointPrefix precedes the topic in the key of such a register. The value is the seq, followed by the payload.
const checkpointPrefix, checkpointSeqBytes = "checkpoints/", 8

// checkpointsLimit is how many bytes all checkpoints may take, in addition to the other registers.
func (r Registers) checkpointsLimit() int64 { return r.limit / 8 }

// CheckpointsUsed returns how much of their room the checkpoints take. At 1, there is none for a new one.
func (r Registers) CheckpointsUsed() float64 {
	return float64(r.checkpointBytes) / float64(r.roomForNewCheckpoints())
}

func (r Registers) roomForNewCheckpoints() int64 { return r.checkpointsLimit() * 3 / 4 }

// HasRoomForCheckpoints reports whether the leader may propose checkpoints. It gets their payloads' sizes by topic.
//
// The leader refuses before Apply does, because only its error can say why. A new topic may use three quarters of the
// limit, and one that has a checkpoint seven eighths, so that running programs continue. The rest is for the proposals
// that aren't applied yet.
func (r Registers) HasRoomForCheckpoints(payloadBytes map[string]int) bool {
	var growth int64
	room := r.checkpointsLimit() * 7 / 8
	for name, bytes := range payloadBytes {
		key := checkpointPrefix + name
		old, exists := r.tree.Get([]byte(key))
		growth += max(int64(len(key)+checkpointSeqBytes+bytes+registerOverhead)-registerBytes(key, old.Value), 0)
		if !exists {
			room = r.roomForNewCheckpoints()
		}
	}
	return growth == 0 || r.checkpointBytes+growth <= room
}

// checkpointsFit reports whether the checkpoints of an atomic batch stay within their limit.
func (r *registers) checkpointsFit(writes []message.Write) bool {
	r.begin()
	var growth int64
	for _, w := range writes {
		growth += max(r.growth(w.Key, w.Value), 0) // a topic that appears twice must not free its bytes twice
	}
	return growth == 0 || r.checkpointBytes+growth <= r.checkpointsLimit()
}

// Checkpoint is the last checkpoint of a topic. The zero value means that there is none.
type Checkpoint struct {
	Seq     uint64
	Payload []byte // must not be changed
}

func checkpointIn(r Register) Checkpoint {
	if len(r.Value) < checkpointSeqBytes {
		return Checkpoint{}
	}
	return Checkpoint{Seq: binary.LittleEndian.Uint64(r.Value), Payload: r.Value[checkpointSeqBytes:]}
}

// Checkpoint returns the last checkpoint of a topic. It is at least as new as any message that a reader has seen.
func (f *FSM) Checkpoint(name string) Checkpoint {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.checkpointOf(name)
}

// checkpointOf includes the writes of the current entry, which publishRegisters shows only after the entry's messages.
func (f *FSM) checkpointOf(name string) Checkpoint {
	r := &f.state.registers
	if r.txn != nil {
		return checkpointIn(r.get(checkpointPrefix + name))
	}
	register, _ := r.tree.Get([]byte(checkpointPrefix + name))
	return checkpointIn(register)
}

// Checkpoints ranges over the topics that match a filter of a Delete and have a checkpoint.
func (r Registers) Checkpoints(target *topic.Filters) iter.Seq2[string, Checkpoint] {
	return func(yield func(string, Checkpoint) bool) {
		for key, register := range r.Below(checkpointPrefix + topic.Root(target.Canonical()[0])) {
			name := strings.TrimPrefix(key, checkpointPrefix)
			if target.Match(name) && !yield(name, checkpointIn(register)) {
				return
			}
		}
	}
}

// isCheckpoint reports whether the cluster keeps a record of a batch as a checkpoint.
func (f *FSM) isCheckpoint(r message.Record, names [][]byte) bool {
	return f.state.features >= Level2 && r.IsCheckpoint(names[r.Topic()])
}

// checkpointWrite returns the write that keeps a checkpoint, which gets this seq.
func checkpointWrite(name []byte, seq uint64, payload []byte) message.Write {
	value := append(binary.LittleEndian.AppendUint64(nil, seq), payload...)
	return message.Write{Key: checkpointPrefix + string(name), Value: value}
}

// dropCheckpoints deletes the checkpoints that the removals of a Delete have found. The caller must hold f.mu, and call
// publishRegisters afterwards.
func (f *FSM) dropCheckpoints(parts []removal) {
	var writes []message.Write
	for _, part := range parts {
		for _, name := range part.checkpoints {
			writes = append(writes, message.Write{Key: checkpointPrefix + name})
		}
	}
	f.write(writes)
}
