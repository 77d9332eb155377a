package power

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"
	"time"

	"chorale/internal/disk"

	"github.com/hashicorp/raft"
)

const (
	snapshotDir    = "snapshots"
	snapshotSuffix = ".snapshot"
	keptSnapshots  = 2
)

// Snapshots is a raft.SnapshotStore. Each snapshot is a file with a line of JSON metadata, followed by the state.
// The names sort by age.
//
// The simulation needs it because Raft's own store uses the real disk, which simulated faults can't reach.
type Snapshots struct{ fsys disk.FS }

// OpenSnapshots opens the store and syncs what an earlier process left in it.
func OpenSnapshots(fsys disk.FS) (*Snapshots, error) {
	if err := fsys.MkdirAll(snapshotDir); err != nil {
		return nil, err
	}
	s := &Snapshots{fsys}
	// A real node deletes unfinished snapshots when it opens its data directory.
	return s, s.delete(func(name string) bool { return !strings.HasSuffix(name, snapshotSuffix) })
}

// DeleteBefore implements raftlog.Pruner. A purge needs it, because older snapshots may have erased messages.
func (s *Snapshots) DeleteBefore(index uint64) error {
	return s.delete(func(name string) bool {
		var term, end uint64
		_, err := fmt.Sscanf(name, "%d-%d"+snapshotSuffix, &term, &end)
		return err == nil && end < index
	})
}

// delete durably deletes the files that the callback selects.
func (s *Snapshots) delete(selects func(name string) bool) error {
	infos, err := s.fsys.List(snapshotDir)
	if err != nil {
		return err
	}

	for _, info := range infos {
		if !selects(info.Name()) {
			continue
		}
		if err := s.fsys.Remove(path.Join(snapshotDir, info.Name())); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return s.fsys.SyncDir(snapshotDir)
}

// Create implements raft.SnapshotStore.
func (s *Snapshots) Create(
	v raft.SnapshotVersion, index, term uint64, c raft.Configuration, configIndex uint64, _ raft.Transport,
) (raft.SnapshotSink, error) {
	return &sink{store: s, meta: raft.SnapshotMeta{
		Version: v, ID: fmt.Sprintf("%010d-%010d", term, index), Index: index, Term: term,
		Configuration: c, ConfigurationIndex: configIndex,
	}}, nil
}

// List implements raft.SnapshotStore.
func (s *Snapshots) List() (_ []*raft.SnapshotMeta, err error) {
	defer pauseAfter(&err)
	infos, err := s.fsys.List(snapshotDir)
	if err != nil {
		return nil, err
	}

	var out []*raft.SnapshotMeta
	for _, info := range slices.Backward(infos) {
		id, ok := strings.CutSuffix(info.Name(), snapshotSuffix)
		if !ok {
			continue
		}
		meta, err := s.read(id, func(*raft.SnapshotMeta, io.Reader) error { return nil })
		switch {
		case errors.Is(err, fs.ErrNotExist):
			continue // deleted meanwhile
		case err != nil:
			return nil, err
		}
		out = append(out, meta)
	}
	return out, nil
}

// Open implements raft.SnapshotStore.
func (s *Snapshots) Open(id string) (_ *raft.SnapshotMeta, _ io.ReadCloser, err error) {
	defer pauseAfter(&err)
	var state []byte
	meta, err := s.read(id, func(meta *raft.SnapshotMeta, r io.Reader) error {
		state = make([]byte, meta.Size)
		_, err := io.ReadFull(r, state)
		return err
	})
	if err != nil {
		return nil, nil, err
	}
	return meta, io.NopCloser(bytes.NewReader(state)), nil
}

// pauseAfter lets virtual time pass after a failure. During a transfer of leadership, Raft retries at once until its
// timeout, which would otherwise never come.
func pauseAfter(err *error) {
	if *err != nil {
		time.Sleep(time.Millisecond)
	}
}

// read returns the metadata of a snapshot, and calls rest to read the state.
func (s *Snapshots) read(id string, rest func(*raft.SnapshotMeta, io.Reader) error) (*raft.SnapshotMeta, error) {
	meta := new(raft.SnapshotMeta)
	err := disk.ReadFile(s.fsys, path.Join(snapshotDir, id+snapshotSuffix), func(file io.Reader) error {
		r := bufio.NewReaderSize(file, 512)
		line, err := r.ReadBytes('\n')
		if err != nil {
			return err
		}
		if err := json.Unmarshal(line, meta); err != nil {
			return err
		}
		return rest(meta, r)
	})
	if err != nil {
		return nil, fmt.Errorf("snapshot %s: %w", id, err)
	}
	return meta, nil
}

// sink is an unfinished snapshot.
type sink struct {
	bytes.Buffer
	store *Snapshots
	meta  raft.SnapshotMeta
	ended bool
}

// ID implements raft.SnapshotSink.
func (k *sink) ID() string { return k.meta.ID }

// Cancel implements raft.SnapshotSink.
func (k *sink) Cancel() error {
	k.ended = true
	return nil
}

// Close implements raft.SnapshotSink. It writes the snapshot and then deletes old ones.
func (k *sink) Close() error {
	if k.ended {
		return nil
	}
	k.ended = true

	k.meta.Size = int64(k.Len())
	err := disk.WriteFile(k.store.fsys, snapshotDir, k.meta.ID+snapshotSuffix, func(w io.Writer) error {
		if err := json.NewEncoder(w).Encode(k.meta); err != nil {
			return err
		}
		_, err := w.Write(k.Bytes())
		return err
	})
	if err != nil {
		return err
	}

	list, err := k.store.List()
	if err != nil {
		return err
	}
	for _, m := range list[min(keptSnapshots, len(list)):] {
		// Another snapshot that finished at the same time may have deleted the file already.
		if err := k.store.fsys.Remove(path.Join(snapshotDir, m.ID+snapshotSuffix)); err != nil &&
			!errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}
