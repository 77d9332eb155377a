package backup

import (
	"context"
	"crypto/sha256"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"

	"chorale/internal/disk"
	"chorale/segments"
)

// TestProgressWithinAFile copies and checks a large file. Both must report progress, and stop when the context ends.
func TestProgressWithinAFile(t *testing.T) {
	b, from := make([]byte, 3*reportBytes+100), disk.NewMem(1)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b)
	m := segments.Manifest{Files: []segments.FileMeta{{First: 1, Last: 1, Bytes: int64(len(b)), Hash: sha256.Sum256(b)}}}
	if err := errors.Join(from.MkdirAll(dataDir), from.PutFile(dataDir+"/"+m.Files[0].Name(), b)); err != nil {
		t.Fatal(err)
	}
	for name, run := range map[string]func(context.Context, func(done, total int64)) error{
		"copy": func(ctx context.Context, report func(done, total int64)) error {
			return Restore{From: from, Progress: report}.copyFiles(ctx, &target{fs: disk.NewMem(1)}, m, nil)
		},
		"check": func(ctx context.Context, report func(done, total int64)) error {
			take := Take{To: from, Progress: report, Repair: true}
			return (&takeRun{Take: take, done: map[string]bool{}}).copyFiles(ctx, m)
		},
	} {
		var got []int64
		err := run(t.Context(), func(done, _ int64) { got = append(got, done) })
		if err != nil || len(got) != 4 || !slices.IsSorted(got) || got[3] != int64(len(b)) {
			t.Errorf("%s: the reports are %v: %v", name, got, err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		if err := run(ctx, func(int64, int64) { cancel() }); !errors.Is(err, context.Canceled) {
			t.Errorf("%s, cancelled: %v", name, err)
		}
		cancel()
	}
}
