package offload

import (
	"bytes"
	"context"
	"io"
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/node/status/failure"
	"chorale/raftfsm"
	"chorale/segments"
	"chorale/segments/manifest"
	"chorale/segments/objects"
	"chorale/segments/objects/cold"
	"chorale/segments/objects/faulty"
	"chorale/segments/objects/fence"

	"github.com/hashicorp/go-hclog"
)

func TestBatchesOfUploads(t *testing.T) {
	for size, want := range map[int64]int{1 << 20: maxUploads, 512 << 20: 4, 16 << 30: 1} {
		if got := len(firstBatch(slices.Repeat([]segments.FileMeta{{Bytes: size}}, 100))); got != want {
			t.Errorf("a batch has %d files of %d bytes, want %d", got, size, want)
		}
	}
}

// TestUploadIsOvertaken checks that an edit is repeated without a warning if it meets an erasure or a handover.
func TestUploadIsOvertaken(t *testing.T) {
	inBubble(t, func(t *testing.T, w *fixture) {
		client := cold.Uncached(objects.Dir{FS: disk.NewMem(2)})
		defer client.Close()
		ol := w.offloader(client)
		proposals := 0
		var log strings.Builder
		ol.o.Log = hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Warn})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		settled := func(m segments.Manifest) []segments.FileMeta { return m.Files }
		ol.Upload(ctx, settled, func(_ context.Context, e any) error {
			switch proposals++; proposals {
			case 1, 3: // the first edit records the owner
				return failure.ErrNotLeader
			case 4:
				w.must(w.log.InstallObjectEdit(segments.ObjectEdit{Version: 1}))
			}
			return w.log.InstallObjectEdit(e.(segments.ObjectEdit))
		})
		if m := w.log.Manifest(); len(m.Bucket.Objects) != len(m.Files) || log.Len() > 0 {
			t.Errorf("%d of %d files are uploaded, and the log has %q", len(m.Bucket.Objects), len(m.Files), &log)
		}
	})
}

// TestEditsNameNoTopics matters to an erasure, which can purge the Raft log while a file with its topics is uploaded.
// Even a rejected edit stays in the log.
func TestEditsNameNoTopics(t *testing.T) {
	inBubble(t, func(t *testing.T, w *fixture) {
		client := cold.Uncached(objects.Dir{FS: disk.NewMem(2)})
		defer client.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		var entries []byte
		settled := func(m segments.Manifest) []segments.FileMeta { return m.Files }
		w.offloader(client).Upload(ctx, settled, func(_ context.Context, e any) error {
			entries = append(entries, raftfsm.Encode(e)...)
			return w.log.InstallObjectEdit(e.(segments.ObjectEdit))
		})

		must.Equal(t, len(w.log.Manifest().Bucket.Objects), len(w.files))
		for _, f := range w.files {
			for _, name := range []string{f.FirstTopic, f.LastTopic} {
				if bytes.Contains(entries, []byte(`"`+name+`"`)) {
					t.Fatalf("the log has the topic %s", name)
				}
			}
		}
	})
}

// TestTransferIsOvertaken checks that a file is no problem if it is replaced while it waits for its transfer.
func TestTransferIsOvertaken(t *testing.T) {
	inBubble(t, func(t *testing.T, w *fixture) {
		client := cold.Uncached(objects.Dir{FS: disk.NewMem(2)})
		defer client.Close()
		ol := w.offloader(client)
		w.must(fence.WriteOwner(t.Context(), client, cluster, fence.Owner{"n1": "here"}))
		replaced, bucket := w.files[2:4], w.log.Manifest().Bucket
		w.compact(replaced)
		w.build()
		_, upload := ol.uploadAll(t.Context(), bucket, replaced, map[segments.Hash]time.Time{})
		evict := ol.evict(t.Context(), replaced[0], bucket.Key(ol.o.Cluster(), replaced[0]))
		for task, err := range map[string]error{"upload": upload, "evict": evict} {
			if ol.noteProblem(task, err) {
				t.Errorf("%s: %v", task, err)
			}
		}
	})
}

// TestWaitingUploadEndsWithItsFile checks that an outage doesn't keep a replaced file on the disk.
func TestWaitingUploadEndsWithItsFile(t *testing.T) {
	inBubble(t, func(t *testing.T, w *fixture) {
		store := &faulty.Store{Store: objects.Dir{FS: disk.NewMem(2)}}
		client := cold.Uncached(store)
		defer client.Close()
		ol := w.offloader(client)
		_, err := ol.upload(t.Context(), w.files[0], "first")
		w.must(err)

		store.Set(faulty.Unreachable)
		began := time.Now()
		time.AfterFunc(time.Minute, func() { w.compact(w.files[2:4]) })
		if _, err := ol.upload(t.Context(), w.files[2], "second"); err == nil || time.Since(began) > 2*time.Minute {
			t.Errorf("got %v after %v", err, time.Since(began))
		}
	})
}

// lateStore creates an object some seconds after it has received the bytes, even if the caller has given up.
type lateStore struct{ objects.Store }

func (s lateStore) Put(ctx context.Context, key string, r io.ReadSeeker, size int64) error {
	b, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	time.Sleep(5 * time.Second)
	return s.Store.Put(context.WithoutCancel(ctx), key, bytes.NewReader(b), size)
}

// TestNoObjectAppearsAfterItsUpload matters to an erasure, which lists the store once the upload has released its file.
func TestNoObjectAppearsAfterItsUpload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFixture(t, nil)
		store := lateStore{objects.Dir{FS: disk.NewMem(2)}}
		client := cold.Uncached(store)
		defer client.Close()

		time.AfterFunc(time.Second, func() { w.compact(w.files[2:4]) })
		_, _ = w.offloader(client).upload(t.Context(), w.files[2], "key")
		listed := must.Get(objects.Sizes(t.Context(), store, "."))
		time.Sleep(time.Minute)
		must.Equal(t, len(must.Get(objects.Sizes(t.Context(), store, "."))), len(listed))
	})
}

// TestWrongBucket gives the leader of a cluster that has used one store the URL of another.
func TestWrongBucket(t *testing.T) {
	inBubble(t, func(t *testing.T, w *fixture) {
		w.must(w.log.InstallObjectEdit(segments.ObjectEdit{Owner: cluster}))
		store := objects.Dir{FS: disk.NewMem(2)}
		client := cold.Uncached(store)
		defer client.Close()
		ol := w.offloader(client)

		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		settled := func(m segments.Manifest) []segments.FileMeta { return m.Files }
		go ol.Upload(ctx, settled, func(_ context.Context, e any) error {
			return w.log.InstallObjectEdit(e.(segments.ObjectEdit))
		})

		time.Sleep(10 * time.Minute)
		must.Equal(t, len(must.Get(objects.Sizes(ctx, store, "."))), 0)
		must.Fail(t, ol.CheckOwner(ctx), ErrFenced)
		if problems := strings.Join(ol.Status().Problems, ";"); !strings.Contains(problems, "is the right URL") {
			t.Errorf("the problems are %q", problems)
		}

		w.must(ol.TakeOver(ctx)) // the URL was right after all, and somebody had deleted the record
		time.Sleep(10 * time.Minute)
		must.Equal(t, len(w.log.Manifest().Bucket.Objects), len(w.files))
	})
}

// rewinding is a store that reads each body twice, as S3 does. It counts the bytes that are downloaded from one key.
type rewinding struct {
	objects.Store
	objects.Multipart
	watched    string
	downloaded atomic.Int64
}

func (*rewinding) MaxPutBytes() int64 { return math.MaxInt64 }

func (s *rewinding) Put(ctx context.Context, key string, r io.ReadSeeker, size int64) error {
	must.Get(io.Copy(io.Discard, r))
	must.Get(r.Seek(0, io.SeekStart))
	return s.Store.Put(ctx, key, r, size)
}

func (s *rewinding) Get(ctx context.Context, key string, off, n int64) (io.ReadCloser, error) {
	if key == s.watched {
		s.downloaded.Add(n)
	}
	return s.Store.Get(ctx, key, off, n)
}

// TestBorrowedObjectIsDownloadedOnce copies an object of the cluster from whose backup this one was restored.
func TestBorrowedObjectIsDownloadedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &rewinding{Store: objects.Dir{FS: disk.NewMem(2)}}
		client := cold.Uncached(store)
		defer client.Close()
		w := newFixture(t, client)
		ol, f := w.offloader(client), w.files[0]

		store.watched = manifest.Bucket{}.Key(strings.Repeat("f", 32), f)
		o := must.Get(ol.upload(t.Context(), f, store.watched))
		w.must(w.log.InstallObjectEdit(segments.ObjectEdit{Add: []manifest.Upload{manifest.NewUpload(f, o)}}))
		w.log.RaiseLocalFrom(f.Last + 1)
		w.log.Evict(f, o.Key)
		w.build()

		store.downloaded.Store(0)
		must.Get(ol.upload(t.Context(), f, manifest.Bucket{}.Key(cluster, f)))
		if got := store.downloaded.Load(); got < f.Bytes || got > f.Bytes+int64(len(o.Footer)) {
			t.Errorf("downloaded %d bytes to copy %d", got, f.Bytes)
		}
	})
}
