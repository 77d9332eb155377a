package datadir

import (
	"path/filepath"
	"testing"

	"chorale/internal/disk"
)

// TestSpaceOfVolumes checks that a nearly full volume counts, wherever it is mounted in the data directory.
func TestSpaceOfVolumes(t *testing.T) {
	for _, volume := range []string{"raft", "raft/snapshots", "segments"} {
		got, err := Space("data", func(dir string) (disk.Space, error) {
			if dir == filepath.Join("data", volume) {
				return disk.Space{Free: 1}, nil
			}
			return disk.Space{Free: 100}, nil
		})
		if err != nil || got.Free != 1 {
			t.Errorf("%s: %+v, %v", volume, got, err)
		}
	}
}
