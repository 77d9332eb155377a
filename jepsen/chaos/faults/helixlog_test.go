//go:build linux

package faults

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"

	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/node/consensus/raftlog/wal"
)

// TestCheckedByte checks that helix-log can't blame a correct node: the real log must notice each flip that
// the fault may choose.
func TestCheckedByte(t *testing.T) {
	dir := t.TempDir()
	open := func() (*wal.Log, error) { return wal.Open(disk.OS(dir), ".", wal.Limits{File: 1 << 20}) }
	log, err := open()
	must.OK(t, err)
	for i, size := range []int{0, 1, 5000, 0, 1, 20_000} { // the last frame is most of the file
		must.OK(t, log.StoreLog(&raft.Log{Index: uint64(i + 1), Term: 1, Data: make([]byte, size)}))
	}
	must.OK(t, log.Close())
	names, err := filepath.Glob(filepath.Join(dir, "*.wal"))
	must.OK(t, err)
	intact, err := os.ReadFile(names[0])
	must.OK(t, err)

	rng := rand.New(rand.NewPCG(1, 1))
	for range 200 {
		at, ok := checkedByte(intact, rng)
		if !ok {
			t.Fatal("no byte was chosen")
		}
		damaged := bytes.Clone(intact)
		damaged[at] ^= 1 << rng.IntN(8)
		must.OK(t, os.WriteFile(names[0], damaged, 0o600))
		if _, err := open(); !errors.Is(err, wal.ErrDamaged) {
			t.Fatalf("byte %d: got the error %v, want %v", at, err, wal.ErrDamaged)
		}
	}
}
