package power

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"path"

	"chorale/internal/disk"
)

const stableFile = "stable.json"

// Stable is a raft.StableStore that rewrites one JSON file on each change. It replaces raft-boltdb,
// which needs a real disk. So Raft's term and vote are on the simulated disk, and face its faults and power cuts.
// The lock is an IOLock, because virtual time can't advance while a goroutine waits for a sync.Mutex.
type Stable struct {
	fsys   disk.FS
	dir    string
	mu     disk.IOLock
	values map[string][]byte
}

// OpenStable opens the store in the directory of the Raft log. Unlike raft-boltdb, it depends on syncs of its
// directory. So it can't share one with files whose failed syncs a node survives.
func OpenStable(fsys disk.FS, dir string) (*Stable, error) {
	s := &Stable{fsys: fsys, dir: dir, mu: disk.NewIOLock(), values: map[string][]byte{}}
	err := disk.ReadFile(fsys, path.Join(dir, stableFile), func(r io.Reader) error {
		return json.NewDecoder(r).Decode(&s.values)
	})
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	return s, err
}

// Set implements raft.StableStore.
func (s *Stable) Set(key, value []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.values[string(key)] = value
	return disk.WriteFile(s.fsys, s.dir, stableFile, func(w io.Writer) error {
		return json.NewEncoder(w).Encode(s.values)
	})
}

// Get implements raft.StableStore.
func (s *Stable) Get(key []byte) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if value, ok := s.values[string(key)]; ok {
		return value, nil
	}
	return nil, errors.New("not found") // Raft checks for this exact error text
}

// SetUint64 implements raft.StableStore.
func (s *Stable) SetUint64(key []byte, value uint64) error {
	return s.Set(key, binary.LittleEndian.AppendUint64(nil, value))
}

// GetUint64 implements raft.StableStore.
func (s *Stable) GetUint64(key []byte) (uint64, error) {
	value, err := s.Get(key)
	if err != nil {
		return 0, err
	}
	return binary.LittleEndian.Uint64(value), nil
}
