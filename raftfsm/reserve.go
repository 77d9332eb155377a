package raftfsm

import (
	"reflect"

	"chorale/internal/access"
)

// This file decides which entries of the Raft log may use the disk reserve.
//
// The problem: freeing space needs space, because retention works through entries of the log, and so does the election
// of a leader. That is why each node keeps a reserve. But every entry takes at least one block of the disk, even an
// empty one. So any entry that a client can cause again and again can use up the reserve.
//
// The rule: each kind of entry has a Purpose. While the disks are nearly full, the leader refuses the ordinary ones.
// The table of commands has the purpose of each command, and this file has those of the other entries. All proposals
// pass one check, consensus.Node.enqueue.
//
// For example, a read until now makes the leader write an entry that closes the time, which takes 4 KiB. Without the
// rule, some thousand such reads use up the reserve. The node can then no longer elect itself, so nobody can lower the
// retention limits.
//
// Raft writes two kinds of entries without a proposal: an empty one after each election, and one for each change of
// the servers. Both keep the cluster alive, and only an operator or a node can cause them.

// Purpose says why an entry is written, and so whether it may use the disk reserve. The zero value may not.
// It is not stored in the log.
type Purpose uint8

const (
	// Ordinary entries are refused while the disks are nearly full. Clients can cause them without limit, or they can wait
	// until there is space again.
	Ordinary Purpose = iota + 1
	// FreesSpace is the purpose of retention, deletions, erasures, compaction and uploads, and of all their steps. The
	// leader writes these entries only while there is something to free. Apart from that, only an operator can cause
	// them, because the calls of other administrators fail at their audit record.
	FreesSpace
	// KeepsAlive is the purpose of the entries that a cluster needs to have a leader, and to replace its nodes, for
	// example by nodes with larger disks.
	KeepsAlive
	// Protects is the purpose of what an operator can't postpone: locking out a client that fills the disks or has a
	// leaked token, and making a backup before deleting messages.
	Protects
)

// MayUseReserve reports whether the leader accepts an entry while the disks are nearly full.
func (p Purpose) MayUseReserve() bool { return p == FreesSpace || p == KeepsAlive || p == Protects }

// The purposes of publish entries.
const (
	// ForMessages covers the batches of clients. That includes writes to registers, and so the commits and leases of
	// consumer groups.
	ForMessages = Ordinary
	// ForClosingTime covers the entry of a read at a recent time, which even an end user can make.
	ForClosingTime = Ordinary
	// ForEmergencyAudit covers the audit records of the calls that an operator can make on full disks. No call takes
	// effect without its record. All other records are ForMessages.
	ForEmergencyAudit = Protects
)

// The purposes of barriers, which are empty entries. A barrier that precedes a command has the command's purpose.
const (
	// ForElection covers the barrier with which a new leader applies the entries of earlier terms.
	ForElection = KeepsAlive
	// ForMembership covers the barriers that precede a change of the members.
	ForMembership = KeepsAlive
	// ForPurge covers the barrier that a node needs to remove erased bytes from its log.
	ForPurge = FreesSpace
	// ForEviction covers the barrier that precedes the removal of a consumer that makes no commits. No consumer can commit
	// on full disks, so the refusal also keeps them in their groups.
	ForEviction = Ordinary
)

// PurposeOf returns the purpose of a command that Encode has returned. For any other entry, it returns Ordinary.
func PurposeOf(entry []byte) Purpose {
	isCommand := len(entry) >= entryHeadBytes && int(entry[0]) < len(commands) && commands[entry[0]].of != nil
	if !isCommand {
		return Ordinary
	}

	// A new token protects nothing, and applications create tokens as part of their normal work.
	known := commands[entry[0]]
	if known.of == reflect.TypeFor[access.Change]() {
		if change, err := known.decode(entry[entryHeadBytes:]); err != nil || change.(access.Change).Create != nil {
			return Ordinary
		}
	}
	return known.purpose
}

// EntryPadding is the maximum padding per log entry. The log pads each write to whole disk blocks.
const EntryPadding = 4096

// LogSize is the size of a Raft log from its first entry on, including the entries that snapshots have replaced. The
// difference between two sizes says how much a node has yet to store; see membership/voters/room.go.
type LogSize struct {
	Entries uint64
	Bytes   int64
}

// DiskBytes estimates how much disk space the entries take if none is freed. Messages are written twice: to the log,
// and to a data file.
func (s LogSize) DiskBytes() int64 { return 2*s.Bytes + int64(s.Entries)*EntryPadding }

// LogBytes returns the total size of all entries that the state has applied. It is the same on all nodes that have
// applied the same entry. It takes no lock.
func (f *FSM) LogBytes() int64 { return f.logBytes.Load() }
