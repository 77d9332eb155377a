package repair

import (
	"context"
	"testing"
	"time"

	"chorale/internal/disk"
	"chorale/node/replica/offload"
	"chorale/segments"
	"chorale/segments/objects"
	"chorale/segments/objects/cold"

	"github.com/hashicorp/go-hclog"
)

// TestUploadRepairsItsSource checks that a damaged file is repaired and then uploaded, although no reader
// or scrub looks at it.
func TestUploadRepairsItsSource(t *testing.T) {
	inBubble(t, func(t *testing.T, w *fixture) {
		rp, client := w.repairer(0, 0), cold.Uncached(objects.Dir{FS: disk.NewMem(2)})
		defer client.Close()
		offloader := offload.New(offload.Options{
			Client:     client,
			ListEvery:  time.Hour,
			Cluster:    func() string { return "0123456789abcdef0123456789abcdef" },
			Node:       "n1",
			Site:       "here",
			Sites:      func() map[string]string { return map[string]string{"n1": "here"} },
			Clock:      func() (int64, int64) { return 1, 1 },
			History:    w.log,
			Log:        hclog.NewNullLogger(),
			VerifyFile: rp.Verify,
		})

		m := w.files[2]
		w.must(damages["flipped"](w, m, "segments/"+m.Name()))
		defer run(rp)()
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		settled := func(m segments.Manifest) []segments.FileMeta { return m.Files }
		offloader.Upload(ctx, settled, func(_ context.Context, e any) error {
			return w.log.InstallObjectEdit(e.(segments.ObjectEdit))
		})
		w.complete()
		if err := client.Verify(t.Context(), w.log.Manifest().Bucket.Objects[m.Hash].Key, m); err != nil {
			t.Error(err)
		}
	})
}
