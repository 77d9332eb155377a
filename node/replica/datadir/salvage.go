package datadir

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"strings"
	"syscall"

	"chorale/node/consensus/raftlog"
	"chorale/node/consensus/raftlog/wal"
	"chorale/node/replica"

	"github.com/hashicorp/raft"
)

// This file lets chorale recover-quorum use a node whose Raft log is damaged. A node refuses to start with such a log,
// but after the loss of the majority it may be the best copy that is left. The Survivor takes the intact beginning,
// reports how many entries are lost, and keeps the original files in oldDir.

// canSalvage reports whether an error of reading Raft's files means damage or a bad sector.
func canSalvage(err error) bool {
	failed, ok := errors.AsType[*fs.PathError](err)
	return raftlog.IsDamage(err) || (ok && failed.Op == "read" && errors.Is(err, syscall.EIO))
}

// salvage rebuilds the replicated state in memory, from the newest readable snapshot and the intact entries that follow
// it. It changes no file. Survivor.Run later calls keepOriginal, writes the state as a snapshot, and calls replaceLog.
func (r *Survivor) salvage(damage error) (err error) {
	if r.store != nil {
		_ = r.store.Close() // nothing depends on its last write
	}
	*r = Survivor{dir: r.dir}
	r.Damage, _, _ = strings.Cut(damage.Error(), ". ") // without the advice for a node

	r.snapshots, err = raftlog.SalvageSnapshots(r.dir.full(raftDir))
	if err != nil {
		return err
	}
	if err := r.newState(); err != nil {
		return err
	}

	// Without a readable snapshot, the log may still suffice. But a state machine that has halted can't apply it.
	if err := r.loadSnapshot(); err != nil && (r.halted != nil || !canSalvage(err)) {
		return err
	}

	var seen uint64
	r.salvaged, seen, err = wal.Salvage(r.dir.Files, raftDir, r.SnapshotIndex)
	if err != nil {
		return err
	}
	r.log = r.salvaged
	var next raft.Log
	if r.log.GetLog(r.SnapshotIndex+1, &next) == nil && next.Term >= r.SnapshotTerm { // or the snapshot has replaced it
		if err := r.applyLog(); err != nil {
			return err
		}
	}

	r.LostEntries = seen - min(seen, r.LastIndex)
	r.fillReport()
	if r.Cluster == "" {
		r.Problem = "neither a snapshot nor the start of its log can be read: recover another node, or restore a backup"
	}
	return nil
}

// keepOriginal links the damaged log into oldDir. It links the data files too, because the node will delete those that
// only lost entries name. It then deletes the snapshots that salvage couldn't use.
func (r *Survivor) keepOriginal() error {
	names, err := listData(r.dir.path)
	if err != nil {
		return err
	}

	old := r.dir.newOldData(names)
	link := func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		return old.add(name, os.Link)
	}
	for _, name := range names {
		if dir := path.Dir(name); dir == "." || dir == raftDir || dir == snapshotsDir || dir == replica.Dir {
			if err := fs.WalkDir(os.DirFS(r.dir.path), name, link); err != nil {
				return err
			}
		}
	}
	if err := r.dir.syncDirs(old.dirs); err != nil {
		return err
	}

	for _, name := range names {
		if path.Dir(name) == snapshotsDir && path.Base(name) != r.snapshotID {
			err = errors.Join(err, os.RemoveAll(r.dir.full(name)))
		}
	}
	return err
}

// replaceLog leaves only the snapshot with the given ID, and an empty log. If it is interrupted, the next recovery
// salvages that snapshot.
func (r *Survivor) replaceLog(snapshot string) error {
	if err := r.dir.Files.SyncDir(path.Join(snapshotsDir, snapshot)); err != nil {
		return err
	}
	if err := r.dir.removeRaft(snapshot); err != nil {
		return err
	}
	if err := r.dir.Files.SyncDir(snapshotsDir); err != nil {
		return err
	}
	return raftlog.CreateLog(r.dir.full(raftDir), r.Term)
}
