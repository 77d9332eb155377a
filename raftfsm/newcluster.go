package raftfsm

import (
	"fmt"
	"math"
	"slices"
	"time"

	"chorale/internal/disk"
	"chorale/raftfsm/members"
	"chorale/segments"
	"chorale/tip"

	"github.com/hashicorp/raft"
)

// This file makes a new cluster from the state of an old one, for a restore or a quorum recovery. The old
// cluster may have gone further, and other systems may have stored its numbers. So the new cluster's numbers begin
// above them; see membership/DESIGN.md.
//
// For example, a backup ends at seq 800, but a database has already stored that it has handled seq 900. If the new
// cluster continued at 801, that database would ignore the next 100 messages. So the seqs jump.

const (
	// The first seq of a new cluster grows by one per seqEvery, from the beginning of firstYear. No cluster may store
	// messages faster, on average since it was created.
	firstYear = 2025
	seqEvery  = 250 * time.Nanosecond
	// maxFirstSeq leaves 10^15 numbers below 2^53, above which JavaScript is inexact. The clock reaches it in 2088.
	maxFirstSeq uint64 = 8e15
)

// NewCluster is what sets a new cluster apart from the one whose state it inherits.
type NewCluster struct {
	ID ClusterID
	// FirstSeq is the seq of its first message. The numbers of its leases and producer instances are at least as high.
	FirstSeq uint64
}

// Successor returns a new cluster for this state, without its ID. If firstSeq is 0, it follows from the time. So each
// new cluster begins above all earlier ones, even those that the state knows nothing about.
func (v View) Successor(now time.Time, firstSeq uint64) (c NewCluster, err error) {
	if firstSeq == 0 {
		if firstSeq, err = v.firstSeqAt(now); err != nil {
			return c, err
		}
	}

	if firstSeq <= v.LastSeq || firstSeq > maxFirstSeq {
		return c, fmt.Errorf("--first-seq %d: want %d to %d, and more than any seq or lease that was ever in use",
			firstSeq, v.LastSeq+1, maxFirstSeq)
	}
	return NewCluster{FirstSeq: firstSeq}, nil
}

// firstSeqAt returns the first seq of a cluster that is made now, or an error if that time can't be right.
func (v View) firstSeqAt(now time.Time) (uint64, error) {
	seq := uint64(max(now.Sub(time.Date(firstYear, 1, 1, 0, 0, 0, 0, time.UTC))/seqEvery, 0))

	// ConfirmedTime is the newest time that a majority of the old voters has confirmed. A clock that is behind it could
	// choose seqs that were in use. maxLag allows for the usual differences between clocks.
	var why string
	switch known := time.Unix(0, v.ConfirmedTime); {
	case known.Sub(now) > time.Duration(maxLag):
		why = "but the old cluster was still running at " + known.UTC().Format(time.RFC3339)
	case seq <= v.LastSeq:
		why = fmt.Sprintf("which is too early for a stream that has reached seq %d", v.LastSeq)
	case seq > maxFirstSeq:
		why = "which is too far in the future"
	default:
		return seq, nil
	}
	return 0, fmt.Errorf("can't choose the first seq of the new cluster: this machine's clock says %s, %s: "+
		"set the clock and run the command again, or add --first-seq with more than any seq or lease that was ever in use",
		now.UTC().Format(time.RFC3339), why)
}

// ForNewCluster returns the first snapshot of a new cluster with the same data, which has no members yet. The directory
// has the data files, and gets a few more. It is for a restore, in which s is the decoded snapshot of the backup.
//
// Call it only once, because it hands the state of s to a temporary state machine, without a copy.
func (s *Saved) ForNewCluster(c NewCluster, files disk.FS, dir string) (raft.FSMSnapshot, error) {
	// Without a limit on sealed memtables, install builds no segments. That is left to become.
	history, err := segments.Open(segments.Options{FS: files, Dir: dir, Topics: s.names, MaxSealed: math.MaxInt})
	if err != nil {
		return nil, err
	}

	f := New(Options{Topics: s.names, Tip: tip.New(tip.MinBytes), History: history})
	withoutTopics := &restored{state: s.decoded.state, manifest: s.Manifest, memtables: s.decoded.memtables}
	if err := f.install(withoutTopics); err != nil { // s.names has them already
		return nil, err
	}
	return f.become(c, nil)
}

// ForNewCluster returns the first snapshot of a new cluster with the same data, whose only member is this node. The
// argument "configured" lists the IDs of the nodes in Raft's configuration. Don't apply entries afterwards. If the node
// can't be a member, ForNewCluster returns an error and changes nothing. It is for a quorum recovery.
func (f *FSM) ForNewCluster(
	c NewCluster, id string, directory members.Incarnation, configured []string,
) (raft.FSMSnapshot, error) {
	switch {
	case f.halted != nil:
		return nil, f.halted
	case f.state.genesis == (Genesis{}):
		return nil, ErrNoGenesis
	}

	list, err := f.state.members.Alone(f.state.index, id, directory, configured)
	if err != nil {
		return nil, err
	}
	return f.become(c, list)
}

// become changes the state to that of a new cluster, and returns its snapshot.
func (f *FSM) become(c NewCluster, list members.List) (raft.FSMSnapshot, error) {
	s := &f.state

	// JumpTo writes the memtables to files, and adds a placeholder file for the skipped seqs.
	if err := f.history.JumpTo(c.FirstSeq-1, s.clock.time); err != nil {
		return nil, fmt.Errorf("write the data files: %w", err)
	}
	s.seq = f.history.End()
	s.ages.Add(s.seq, s.clock.uptime) // so that a limit on age can expire the placeholder too

	// The versions of registers jump too. A version below the floor shows that a register is from the old cluster.
	// Leases and instances follow: a new lease is the next version, and a client chooses its instance above the floor.
	s.registers.floor = max(s.seq, s.registers.version+1)
	s.registers.version = s.registers.floor

	s.genesis.Cluster = c.ID
	s.members = list
	s.epochs = nil // they have the old cluster's terms, and the cluster's ID now tells old positions from new ones

	s.erasures.Backups = slices.Clone(s.erasures.Backups)
	for i := range s.erasures.Backups {
		s.erasures.Backups[i].Pin = "" // it protects the old cluster's objects, which the new one never deletes
	}
	return f.Snapshot()
}
