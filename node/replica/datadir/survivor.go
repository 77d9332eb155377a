package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"chorale/internal/topic"
	"chorale/membership"
	"chorale/node/consensus/raftlog"
	"chorale/node/consensus/raftlog/wal"
	"chorale/node/replica"
	"chorale/raftfsm"
	"chorale/raftfsm/members"
	"chorale/segments"
	"chorale/tip"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// This file implements chorale recover-quorum. OpenSurvivor replays the log of a stopped node in memory, and reports
// what the node has, so that the operator can choose the best one. Run then writes that state as the first snapshot of
// a new cluster. If Raft's files are damaged, it salvages their intact beginning, and Run keeps the originals.

// File names a data file in a Report.
type File struct {
	Name  string `json:"name"`
	Bytes int64  `json:"bytes"`
}

// Server is a node in Raft's configuration.
type Server struct {
	ID    string `json:"id"`
	Voter bool   `json:"voter"`
}

// Report describes the data of a stopped node.
type Report struct {
	Directory string `json:"directory"`
	Node      string `json:"node_id"`
	Cluster   string `json:"cluster_id"` // 32 hexadecimal digits
	// Unfinished is true if an earlier recovery was interrupted.
	Unfinished bool `json:"unfinished"`
	// Damage says what is wrong with Raft's files, or is "". The other fields then describe their intact part. At least
	// LostEntries entries of the log come after that part.
	Damage      string `json:"damage"`
	LostEntries uint64 `json:"lost_entries"`
	// Term is the newest term that the node knows.
	Term uint64 `json:"term"`
	// LastIndex and LastTerm belong to the last entry of the log, or of the snapshot if the log is empty.
	LastIndex uint64 `json:"last_index"`
	LastTerm  uint64 `json:"last_term"`
	// SnapshotIndex and SnapshotTerm identify the last entry of the newest snapshot. They are 0 if there is no snapshot.
	SnapshotIndex uint64 `json:"snapshot_index"`
	SnapshotTerm  uint64 `json:"snapshot_term"`
	OldestSeq     uint64 `json:"oldest_seq"`
	// CommittedSeq is the last seq that is known to be committed. Later messages may never have been acknowledged.
	CommittedSeq uint64 `json:"committed_seq"`
	LastSeq      uint64 `json:"last_seq"`
	// LastTime is the time of the newest message, or zero if there are no messages.
	LastTime time.Time `json:"last_time,omitzero"`
	// Missing lists the data files that are missing or damaged and have no copy in the object store. Cold
	// counts the missing or damaged files for which the manifest lists such a copy. A Survivor doesn't check
	// that the copies still exist.
	Missing []File `json:"missing_files"`
	Cold    int    `json:"cold_files"`
	// Servers is Raft's newest configuration.
	Servers []Server `json:"servers"`
	// Problem says why this node can't be recovered. It is "" if recovery is possible.
	Problem string `json:"problem"`
}

// Compare sorts the best candidate for recovery first: highest last term, then highest last index, then fewest missing
// files, then fewest cold files. The best node has every acknowledged message that any of the compared nodes has.
func Compare(a, b Report) int {
	return cmp.Or(cmp.Compare(b.LastTerm, a.LastTerm), cmp.Compare(b.LastIndex, a.LastIndex),
		len(a.Missing)-len(b.Missing), a.Cold-b.Cold)
}

// Survivor is a stopped node of a cluster that has permanently lost its majority. Run makes it the only voter of a new
// cluster. A Survivor is not safe for concurrent use.
type Survivor struct {
	Report
	// FirstSeq is the seq of the first new message. If it is 0, Run sets it; see raftfsm.View.Successor.
	FirstSeq uint64

	dir       *Dir
	salvaged  *wal.Log // in place of the store, if there is Damage
	store     *raftlog.Store
	log       raft.LogStore // one of those two, except in tests
	snapshots raft.SnapshotStore

	// The result of replaying the log.
	fsm        *raftfsm.FSM
	history    *segments.History
	servers    []raft.Server
	halted     error  // why the state machine has stopped, or nil
	snapshotID string // of the snapshot that was loaded
}

// OpenSurvivor locks the data directory of a stopped node and applies the whole log in memory. On disk, it only does
// the cleanup that a normal start does.
func OpenSurvivor(path string) (_ *Survivor, err error) {
	for _, name := range []string{identityFile, raftDir} {
		if _, err := os.Stat(filepath.Join(path, name)); errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf(
				"%s has no %s: check that this is the data directory of a node, and that the node was started at least once",
				path, name)
		} else if err != nil {
			return nil, fmt.Errorf("data directory: %w", err)
		}
	}

	r := &Survivor{}
	r.dir, err = open(path, "", lockOffline)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, r.Close())
		}
	}()

	err = r.openLog()
	if canSalvage(err) {
		err = r.salvage(err)
	}
	if err != nil {
		return nil, fmt.Errorf("data directory %s: %w", path, err)
	}

	r.Directory = path
	r.Term = max(r.Term, r.LastTerm)
	return r, nil
}

func (r *Survivor) openLog() (err error) {
	// Keep only the snapshot that Run writes. The old cluster's snapshots must not remain.
	r.store, r.snapshots, err = r.dir.OpenLog(1, hclog.NewNullLogger())
	if err != nil {
		return err
	}
	r.log = r.store
	r.Term, _ = r.store.GetUint64([]byte("CurrentTerm")) // an error means that no term is stored
	return errors.Join(r.load(), r.store.Bind(uint64(r.dir.Identity().Incarnation)))
}

// Close closes the log and unlocks the directory.
func (r *Survivor) Close() error {
	var err error
	if r.store != nil {
		err = r.store.Close()
	} else if r.salvaged != nil {
		err = r.salvaged.Close()
	}
	return errors.Join(err, r.dir.Close())
}

// load reads the newest snapshot and the whole log, and fills the report.
func (r *Survivor) load() error {
	if err := r.newState(); err != nil {
		return err
	}
	if err := r.loadSnapshot(); err != nil {
		return err
	}
	if err := r.applyLog(); err != nil {
		return err
	}
	r.fillReport()
	return nil
}

func (r *Survivor) newState() error {
	topics := topic.NewTable()
	var err error
	// Nothing is flushed to files before Run.
	r.history, err = segments.Open(segments.Options{
		FS: r.dir.Files, Dir: replica.Dir, Topics: topics, MaxSealed: math.MaxInt,
	})
	if err != nil {
		return fmt.Errorf("open the data files: %w", err)
	}
	r.fsm = raftfsm.New(raftfsm.Options{
		Topics: topics, Tip: tip.New(tip.MinBytes), History: r.history, Halt: func(err error) { r.halted = err },
	})
	return nil
}

// loadSnapshot restores the newest readable snapshot, as Raft does.
func (r *Survivor) loadSnapshot() error {
	all, err := r.snapshots.List()
	if err != nil {
		return fmt.Errorf("list the snapshots: %w", err)
	}

	var failed []error
	for _, m := range all {
		_, file, err := r.snapshots.Open(m.ID)
		if err == nil {
			err = errors.Join(r.fsm.Restore(file), file.Close())
		}
		if err == nil {
			r.SnapshotIndex, r.SnapshotTerm = m.Index, m.Term
			r.snapshotID = m.ID
			r.LastIndex = m.Index
			r.LastTerm = m.Term
			r.servers = m.Configuration.Servers
			r.CommittedSeq = r.fsm.View().LastSeq
			return nil
		}
		failed = append(failed, fmt.Errorf("snapshot %s: %w", m.ID, err))
	}
	return errors.Join(failed...)
}

// applyLog applies all entries after the snapshot. Even those after the stored commit index may have been committed.
func (r *Survivor) applyLog() error {
	last, err := r.log.LastIndex()
	if err != nil {
		return fmt.Errorf("read the Raft log: %w", err)
	}

	for i := r.SnapshotIndex + 1; i <= last; i++ {
		var l raft.Log
		if err := r.log.GetLog(i, &l); err != nil {
			return fmt.Errorf("read entry %d of the Raft log: %w", i, err)
		}
		switch l.Type {
		case raft.LogCommand:
			r.fsm.Apply(&l)
			if r.halted != nil {
				return fmt.Errorf("apply the Raft log: %w", r.halted)
			}
		case raft.LogConfiguration:
			r.servers = raft.DecodeConfiguration(l.Data).Servers
		}
		r.LastIndex, r.LastTerm = l.Index, l.Term
	}
	return nil
}

func (r *Survivor) fillReport() {
	v := r.fsm.View()
	id := r.dir.Identity()
	r.Node = id.Node
	r.Unfinished = id.RecoveringQuorum
	r.OldestSeq, r.LastSeq = r.history.Oldest(), v.LastSeq
	if v.LastTime != 0 {
		r.LastTime = time.Unix(0, v.LastTime).UTC()
	}
	// All messages in the manifest are committed, because a leader only adds messages that it has applied.
	r.CommittedSeq = max(r.CommittedSeq, r.history.Manifest().End())
	if v.Genesis.Cluster != (raftfsm.ClusterID{}) {
		r.Cluster = fmt.Sprintf("%x", v.Genesis.Cluster)
	}

	r.Missing, r.Servers = []File{}, []Server{} // not null in JSON
	for _, m := range r.history.Missing() {
		if _, stored := r.history.Manifest().Bucket.Objects[m.Hash]; stored {
			r.Cold++
		} else {
			r.Missing = append(r.Missing, File{m.Name(), m.Bytes})
		}
	}
	for _, s := range r.servers {
		r.Servers = append(r.Servers, Server{string(s.ID), s.Suffrage == raft.Voter})
	}
	r.Problem = r.problem(id)
}

// problem says why this node can't be recovered, or returns "".
func (r *Survivor) problem(id membership.Identity) string {
	list, _ := r.fsm.Members()

	// Alone computes the member list in which only this node remains. Here it only shows whether that is allowed.
	_, err := list.Alone(max(r.fsm.View().Index, 1), id.Node, id.Incarnation, r.configured())
	switch {
	case r.Cluster == "":
		return "it holds no cluster data: empty the directory, and let the node join or bootstrap a cluster"
	case errors.Is(err, members.ErrRemoved):
		return "the node was removed from its cluster: recover another node"
	case errors.Is(err, members.ErrOtherDirectory):
		return "the node's ID now belongs to another data directory: recover that directory, or another node"
	case err != nil:
		return err.Error()
	case !slices.Contains(r.configured(), id.Node):
		return "the node is not in the configuration of its cluster: recover another node"
	}
	return ""
}

// configured returns the IDs in Raft's newest configuration.
func (r *Survivor) configured() (ids []string) {
	for _, s := range r.servers {
		ids = append(ids, string(s.ID))
	}
	return ids
}

// Check returns an error if recovering this node is impossible.
func (r *Survivor) Check() error {
	if r.Problem != "" {
		return fmt.Errorf("data directory %s: %s", r.Directory, r.Problem)
	}
	return nil
}

// Run makes the node the only voter of a new cluster, which keeps all messages that the node has. If
// Run is interrupted, the node refuses to start until another Run has succeeded.
func (r *Survivor) Run() (cluster raftfsm.ClusterID, err error) {
	if err := r.Check(); err != nil {
		return cluster, err
	}

	next, err := successor(r.fsm.View(), r.FirstSeq)
	if err != nil {
		return cluster, err
	}
	cluster = next.ID
	r.FirstSeq = next.FirstSeq

	// The mark comes first and is removed last, so that no node starts with half of the changes.
	if err := r.dir.Change(func(id *membership.Identity) { id.RecoveringQuorum = true }); err != nil {
		return cluster, err
	}
	if r.salvaged != nil {
		if err := r.keepOriginal(); err != nil {
			return cluster, fmt.Errorf("keep the damaged files: %w", err)
		}
	}
	if err := r.writeSnapshot(next); err != nil {
		return cluster, fmt.Errorf("data directory %s: %w", r.Directory, err)
	}

	if err := r.dir.clearRefusal(); err != nil {
		return cluster, err
	}
	// If this directory is a copy, the saved addresses lead to the original cluster, which may still run.
	if err := r.dir.Files.Remove(peersFile); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return cluster, fmt.Errorf("forget the nodes of the old cluster: %w", err)
	}

	return cluster, r.dir.Change(func(id *membership.Identity) {
		id.RaftAddress = ""
		id.Former = id.Cluster
		id.Cluster = cluster
		id.RecoveringQuorum = false
		id.Joining = false
		id.Founders = membership.Founders{}
		id.StartIDs, id.Registered, id.JoinIndex = nil, 0, 0 // the node has never started in the new cluster
	})
}

// writeSnapshot writes the state as a snapshot of the new cluster, and then deletes the log.
func (r *Survivor) writeSnapshot(next raftfsm.NewCluster) error {
	id := r.dir.Identity()
	snapshot, err := r.fsm.ForNewCluster(next, id.Node, id.Incarnation, r.configured())
	if err != nil {
		return err
	}

	voter := r.servers[slices.Index(r.configured(), id.Node)]
	voter.Suffrage = raft.Voter
	_, transport := raft.NewInmemTransport("") // Create requires one
	sink, err := r.snapshots.Create(raft.SnapshotVersionMax, r.LastIndex, r.LastTerm,
		raft.Configuration{Servers: []raft.Server{voter}}, 1, transport)
	if err != nil {
		return fmt.Errorf("create a snapshot: %w", err)
	}
	if err := snapshot.Persist(sink); err != nil {
		return err
	}

	// Of two snapshots that end at the same entry, Raft uses the one with the later time in its name.
	if list, err := r.snapshots.List(); err != nil || len(list) == 0 || list[0].ID != sink.ID() {
		return cmp.Or(err,
			errors.New("an earlier snapshot has a time in the future: set the clock, and run this command again"))
	}

	if r.salvaged != nil {
		return r.replaceLog(sink.ID())
	}
	first, err := r.log.FirstIndex()
	if err != nil {
		return fmt.Errorf("delete the Raft log: %w", err)
	}
	if err := r.log.DeleteRange(first, r.LastIndex); err != nil {
		return fmt.Errorf("delete the Raft log: %w", err)
	}
	return nil
}
