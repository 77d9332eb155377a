package raftfsm

import (
	"encoding/binary"
	"fmt"

	"chorale/internal/message"

	"github.com/hashicorp/raft"
)

// Raft doesn't notice if an entry is damaged on its way to a follower. So package raftlog calls CheckSeal before a
// follower stores an entry. Nodes also compare seals, to tell apart two entries with the same index and term.
// Raft takes those to be equal, but they can differ if a majority has lost entries, as by running outdated copies.

// When the leader creates an entry, it puts a checksum (the seal) into raft.Log.Extensions. Raft stores and
// replicates that field with the entry. The seal has this layout (offset, size, name):
//
//	0  4  magic  "CHL1"
//	4  4  sum    CRC-32C of index, term (8 bytes each, little-endian), type (1),
//	             length of data (8), data
const (
	sealMagic = 0x314c4843 // "CHL1"
	sealBytes = 8
)

func sum(l *raft.Log) uint32 {
	var head [25]byte
	binary.LittleEndian.PutUint64(head[:], l.Index)
	binary.LittleEndian.PutUint64(head[8:], l.Term)
	head[16] = byte(l.Type)
	binary.LittleEndian.PutUint64(head[17:], uint64(len(l.Data)))
	return message.SumMore(message.Sum(head[:]), l.Data)
}

// Seal adds the checksum to an entry that this node has created as leader.
// Package raftlog calls it when it stores the entry, because the index and term aren't known when it is proposed.
func Seal(l *raft.Log) {
	b := binary.LittleEndian.AppendUint32(make([]byte, 0, sealBytes), sealMagic)
	l.Extensions = binary.LittleEndian.AppendUint32(b, sum(l))
}

// CheckSeal returns an ErrCorrupt if the entry's checksum is missing or wrong.
func CheckSeal(l *raft.Log) error {
	if len(l.Extensions) != sealBytes || binary.LittleEndian.Uint32(l.Extensions) != sealMagic {
		return fmt.Errorf("%w: entry %d has no checksum", ErrCorrupt, l.Index)
	}
	if got, want := sum(l), binary.LittleEndian.Uint32(l.Extensions[4:]); got != want {
		return fmt.Errorf("%w: entry %d has checksum %08x, want %08x", ErrCorrupt, l.Index, got, want)
	}
	return nil
}
