package repair

import (
	"context"
	"strings"
	"testing"
	"time"

	"chorale/internal/disk"
	"chorale/segments"
	"chorale/segments/objects"
	"chorale/segments/objects/cold"
	"chorale/segments/objects/faulty"
)

const cluster = "0123456789abcdef0123456789abcdef"

func objectOptions(client *cold.Client) ObjectOptions {
	return ObjectOptions{
		Client: client, ListEvery: time.Hour, Node: "n1", Site: "here",
		Sites:   func() map[string]string { return map[string]string{"n1": "here"} },
		Cluster: func() string { return cluster }, Clock: func() (int64, int64) { return 1, 1 },
	}
}

// TestPurgeOfAFaultyStore checks that PurgeObjects succeeds only if the orphan is gone, whatever is wrong with the
// store, and that it succeeds when the fault is over.
func TestPurgeOfAFaultyStore(t *testing.T) {
	const orphan = cluster + "/1-2-3.seg.0"
	for _, fault := range faulty.Faults {
		t.Run(string(fault), func(t *testing.T) {
			inBubble(t, func(t *testing.T, w *fixture) {
				bucket := objects.Dir{FS: disk.NewMem(2)}
				store := &faulty.Store{Store: bucket}
				rp, client := w.repairer(0, 0), cold.Uncached(store)
				defer client.Close()
				rp.o.Objects = objectOptions(client)
				w.must(rp.PurgeObjects(t.Context())) // a store may be empty before the first upload

				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				settled := func(m segments.Manifest) []segments.FileMeta { return m.Files }
				rp.Upload(ctx, settled, func(_ context.Context, e any) error {
					return w.log.InstallObjectEdit(e.(segments.ObjectEdit))
				})
				w.must(bucket.Put(t.Context(), orphan, strings.NewReader("secret"), 6))

				store.Set(fault)
				if rp.PurgeObjects(t.Context()) != nil {
					store.Set(faulty.None)
					w.must(rp.PurgeObjects(t.Context()))
				}
				sizes, err := bucket.List(t.Context(), cluster)
				if err != nil || sizes[orphan] != 0 || len(sizes) != len(w.files) {
					t.Errorf("after the purge, the store has %v, %v, want only the %d files", sizes, err, len(w.files))
				}
			})
		})
	}
}
