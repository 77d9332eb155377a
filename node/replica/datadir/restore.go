package datadir

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"chorale/internal/disk"
	"chorale/membership"
	"chorale/node/replica"
	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// Restore is a locked data directory into which a backup is restored. The directory then belongs to the first node of a
// new cluster. Restore implements backup.Target.
type Restore struct {
	// FirstSeq is the seq of the first new message. If it is 0, Bootstrap sets it; see raftfsm.View.Successor.
	FirstSeq uint64
	// HasTokens is set by Bootstrap if the backup has tokens.
	HasTokens bool

	dir  *Dir
	node string
}

// unfinished is the content of restoring.json.
type unfinished struct {
	Node    string `json:"node_id"`
	Cluster string `json:"from_cluster_id"`
}

// BeginRestore prepares a directory for restoring a backup of the given cluster. The directory must be empty, or hold
// an unfinished restore with the same arguments.
func BeginRestore(path, node, cluster string) (*Restore, error) {
	want := unfinished{node, cluster}
	begun, err := checkTarget(path, want)
	if err != nil {
		return nil, fmt.Errorf("data directory %s %w", path, err)
	}
	d, err := lockOffline(path)
	if err != nil {
		return nil, err
	}

	if begun {
		err = d.removeRaft("")
	} else {
		err = d.writeJSON(restoreFile, want)
	}
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return &Restore{dir: d, node: node}, nil
}

// removeRaft deletes Raft's files, except for the snapshot with the given ID, which must exist. Without an ID, the
// directory must have no identity, which proves that no node has run in it.
func (d *Dir) removeRaft(except string) error {
	switch {
	case except == "" && d.has(identityFile):
		return fmt.Errorf("the Raft log in %s was not deleted, because it belongs to a node: use an empty directory", d.path)
	case except != "" && !d.has(filepath.Join(snapshotsDir, except)):
		return fmt.Errorf("the Raft log in %s was not deleted, because the snapshot %s that replaces it is missing: "+
			"run the command again", d.path, except)
	}

	names, err := listData(d.path)
	for _, name := range names {
		if strings.HasPrefix(name, raftDir+"/") && filepath.Base(name) != except {
			err = errors.Join(err, os.RemoveAll(d.full(name)))
		}
	}
	return err
}

// checkTarget reports whether the same restore was started earlier. Any other content in the directory is an error.
func checkTarget(path string, want unfinished) (begun bool, err error) {
	entries, err := os.ReadDir(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("can't be read: %w", err)
	}

	data, err := listData(path)
	unused := err == nil && len(data) == 0
	entries = slices.DeleteFunc(entries, func(e fs.DirEntry) bool {
		leftByReset := e.Name() == lockFile || e.Name() == oldDir || (unused && isDirectory(e.Name()))
		return leftByReset || e.Name() == restoreFile+disk.TempSuffix || disk.Incidental(e.Name())
	})
	if len(entries) == 0 {
		return false, nil
	}

	if _, err := os.Stat(filepath.Join(path, identityFile)); err == nil {
		return false, errors.New("already belongs to a node: choose an empty directory or a new one, or run chorale reset")
	}
	b, err := os.ReadFile(filepath.Join(path, restoreFile))
	if errors.Is(err, fs.ErrNotExist) {
		return false, fmt.Errorf("is not empty (it has %s): choose an empty directory or a new one", entries[0].Name())
	}
	if err != nil {
		return false, fmt.Errorf("can't be read: %w", err)
	}
	var was unfinished
	if err := json.Unmarshal(b, &was); err != nil || was != want {
		return false, fmt.Errorf(
			"has an unfinished restore for node %q from a backup of cluster %s: continue that one, or empty the directory",
			was.Node, was.Cluster)
	}
	return true, nil
}

// Files implements backup.Target.
func (r *Restore) Files() disk.FS { return r.dir.Files }

// Dir implements backup.Target.
func (r *Restore) Dir() string { return replica.Dir }

// Close implements backup.Target.
func (r *Restore) Close() error { return r.dir.Close() }

// Bootstrap implements backup.Target. It writes the identity last, because a node can start as soon
// as that file exists.
func (r *Restore) Bootstrap(s *raftfsm.Saved) (cluster raftfsm.ClusterID, err error) {
	next, err := successor(s.View, r.FirstSeq)
	if err != nil {
		return cluster, err
	}
	cluster = next.ID
	r.FirstSeq, r.HasTokens = next.FirstSeq, s.HasTokens()

	state, err := s.ForNewCluster(next, r.Files(), r.Dir())
	if err != nil {
		return cluster, fmt.Errorf("data directory %s: %w", r.dir.path, err)
	}
	if err := r.writeSnapshot(s.Index, state); err != nil {
		return cluster, fmt.Errorf("data directory %s: write the snapshot: %w", r.dir.path, err)
	}

	err = r.dir.Change(func(id *membership.Identity) {
		id.Node = r.node
		id.Incarnation = members.Incarnation(Random())
		id.Cluster = cluster
		id.Features = s.Features
	})
	if err != nil {
		return cluster, err
	}
	return cluster, r.dir.Files.Remove(restoreFile)
}

// successor chooses the new cluster for a restore or a recovery. Clients may have read messages that the old state
// lacks. So the cluster gets a new ID, and its seqs jump ahead to firstSeq, or to a seq that follows from the time.
func successor(old raftfsm.View, firstSeq uint64) (raftfsm.NewCluster, error) {
	next, err := old.Successor(time.Now(), firstSeq)
	rand.Read(next.ID[:])
	return next, err
}

// writeSnapshot creates Raft's files. They contain one snapshot of the state, in which this node is the only voter.
func (r *Restore) writeSnapshot(index uint64, state raft.FSMSnapshot) (err error) {
	const (
		term    = 1            // Raft's first term
		address = "restored:0" // not used: nodes find each other by ID
	)
	log, snapshots, err := r.dir.OpenLog(1, hclog.NewNullLogger())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, log.Close()) }()

	_, transport := raft.NewInmemTransport(address) // Create requires one
	defer transport.Close()
	servers := raft.Configuration{Servers: []raft.Server{{ID: raft.ServerID(r.node), Address: address}}}
	sink, err := snapshots.Create(raft.SnapshotVersionMax, index, term, servers, index, transport)
	if err != nil {
		return err
	}
	if err := state.Persist(sink); err != nil {
		return err
	}

	if err := log.SetUint64([]byte("CurrentTerm"), term); err != nil {
		return err
	}
	return r.dir.Files.SyncDir(raftDir) // makes the new snapshot directory durable
}
