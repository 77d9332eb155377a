package offload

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

// TestPurgeOfAFaultyStore checks that PurgeObjects succeeds only if the orphan is gone, whatever is wrong with the
// store, and that it succeeds when the fault is over.
func TestPurgeOfAFaultyStore(t *testing.T) {
	const orphan = cluster + "/1-2-3.seg.0"
	for _, fault := range faulty.Faults {
		t.Run(string(fault), func(t *testing.T) {
			inBubble(t, func(t *testing.T, w *fixture) {
				bucket := objects.Dir{FS: disk.NewMem(2)}
				store := &faulty.Store{Store: bucket}
				client := cold.Uncached(store)
				defer client.Close()
				ol := w.offloader(client)
				w.must(ol.PurgeObjects(t.Context())) // a store may be empty before the first upload

				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				settled := func(m segments.Manifest) []segments.FileMeta { return m.Files }
				ol.Upload(ctx, settled, func(_ context.Context, e any) error {
					return w.log.InstallObjectEdit(e.(segments.ObjectEdit))
				})
				w.must(bucket.Put(t.Context(), orphan, strings.NewReader("secret"), 6))

				store.Set(fault)
				if ol.PurgeObjects(t.Context()) != nil {
					store.Set(faulty.None)
					w.must(ol.PurgeObjects(t.Context()))
				}
				sizes, err := objects.Sizes(t.Context(), bucket, cluster)
				if err != nil || sizes[orphan] != 0 || len(sizes) != len(w.files) {
					t.Errorf("after the purge, the store has %v, %v, want only the %d files", sizes, err, len(w.files))
				}
			})
		})
	}
}
