package backup

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"path"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/wait"
	"chorale/segments/objects"
	"chorale/segments/objects/faulty"
)

func newBucket() *faulty.Store {
	return &faulty.Store{Store: objects.Dir{FS: disk.NewMem(9), URL: "file:///bucket"}}
}

func reading(t *testing.T, store objects.Store) *Remote {
	s := OpenRemote(t.Context(), store)
	t.Cleanup(s.Close)
	return s
}

func locked(t *testing.T, store objects.Store) *Remote {
	t.Helper()
	s := reading(t, store)
	if err := s.Lock(disk.NewMem(8)); err != nil {
		t.Fatal(err)
	}
	return s
}

// TestRemote takes two backups into an object store, and restores the second one.
func TestRemote(t *testing.T) {
	c, store := newCluster(t, 1), newBucket()
	c.publish(30)
	first := c.mustTake(locked(t, store))
	c.expire()
	c.publish(30)
	second := c.mustTake(locked(t, store))
	if second.Kept != first.Files-1 || second.Removed != 1 || second.Copied == 0 {
		t.Errorf("after a backup of %d files: %+v", first.Files, second)
	}
	if all, err := objects.Sizes(t.Context(), store, "."); len(all) != second.Files+3 || err != nil {
		t.Errorf("want %d data files, the description, the state and the lock; got %v, %v", second.Files, all, err)
	}
	to := &target{fs: disk.NewMem(2)}
	if err := restore(reading(t, store), to); err != nil || to.bootstrapped.LastSeq != 60 ||
		checkIntact(t, reading(t, store)) != 60 {
		t.Errorf("restore: %v", err)
	}
}

// TestRemoteFaults checks that a backup fails unless the store has kept it, and that the earlier backup survives.
func TestRemoteFaults(t *testing.T) {
	for _, fault := range faulty.Faults {
		synctest.Test(t, func(t *testing.T) {
			c, store := newCluster(t, 1), newBucket()
			c.publish(20)
			c.mustTake(locked(t, store))
			c.publish(20)
			to := locked(t, store)
			c.afterState = func() { store.Set(fault) }
			_, err := c.take(to)
			store.Set(faulty.None)
			passes := fault == faulty.Slow || fault == faulty.Throttling || fault == faulty.Flaky
			if seq := checkIntact(t, reading(t, store)); err == nil && seq != 40 || (err == nil) != passes {
				t.Errorf("%s: got %v, and a backup up to seq %d", fault, err, seq)
			}
			c.afterState = nil
			c.mustTake(locked(t, store))
			if checkIntact(t, reading(t, store)) != 40 {
				t.Errorf("%s: the next run is incomplete", fault)
			}
		})
	}
}

// zeroingStore stores zeros in place of data files.
type zeroingStore struct{ objects.Store }

func (s zeroingStore) Put(ctx context.Context, key string, body io.ReadSeeker, size int64) error {
	if path.Dir(key) == dataDir {
		body = bytes.NewReader(make([]byte, size))
	}
	return s.Store.Put(ctx, key, body, size)
}

// TestDamagedUpload checks that the next run doesn't keep such a file, although it has the right name and size.
func TestDamagedUpload(t *testing.T) {
	c, store := newCluster(t, 1), newBucket()
	c.publish(20)
	if _, err := c.take(locked(t, zeroingStore{store})); err == nil {
		t.Fatal("the backup has succeeded")
	}

	c.mustTake(locked(t, store))
	checkIntact(t, reading(t, store))
}

// TestOutageIsNoDamage checks that Verify doesn't blame the backup if the store fails.
func TestOutageIsNoDamage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, store := newCluster(t, 1), newBucket()
		c.publish(40)
		c.mustTake(locked(t, store))
		_, bad, err := Verify(t.Context(), reading(t, store), nil, func(int64, int64) { store.Set(faulty.Unreachable) })
		if len(bad) > 0 || !errors.As(err, new(*objectStoreFailure)) || errors.Is(err, ErrDamaged) {
			t.Errorf("got %v, %v", bad, err)
		}
	})
}

func TestBackupWaitsThroughAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, store := newCluster(t, 1), newBucket()
		c.publish(40)
		c.afterState = func() {
			store.Set(faulty.Unreachable)
			time.AfterFunc(5*time.Minute, func() { store.Set(faulty.None) })
		}
		if taken, err := c.take(locked(t, store)); err != nil || taken.States != 1 {
			t.Errorf("got %v after %d states", err, taken.States)
		}
		checkIntact(t, reading(t, store))
	})
}

// noDeletes fails each Delete until its channel is closed.
type noDeletes struct {
	objects.Store
	until chan struct{}
}

func (s noDeletes) Delete(ctx context.Context, key string) error {
	if !wait.Closed(s.until) {
		return errors.New("connection reset")
	}
	return s.Store.Delete(ctx, key)
}

// TestTakenOverDuringAnOutage checks that a run doesn't repeat a change after a newer run has begun.
func TestTakenOverDuringAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := noDeletes{newBucket(), make(chan struct{})}
		older := locked(t, store)
		time.AfterFunc(time.Minute, func() {
			locked(t, store)
			close(store.until)
		})
		if err := older.Remove("needed"); !errors.Is(err, ErrTakenOver) {
			t.Errorf("got %v", err)
		}
	})
}

// TestTakenOver checks that an older run can't replace or delete what a newer one has written.
func TestTakenOver(t *testing.T) {
	c, store := newCluster(t, 1), newBucket()
	c.publish(20)
	c.mustTake(locked(t, store))
	c.afterState = func() {
		c.afterState = nil
		c.publish(20)
		c.mustTake(locked(t, store))
	}
	if _, err := c.take(locked(t, store)); !errors.Is(err, ErrTakenOver) {
		t.Errorf("got %v", err)
	}
	if seq := checkIntact(t, reading(t, store)); seq != 40 {
		t.Errorf("the backup ends at seq %d, want 40", seq)
	}
}

// TestLargeObjects reads objects that end at and after the end of a request.
func TestLargeObjects(t *testing.T) {
	data := make([]byte, readBytes+1)
	rand.NewChaCha8([32]byte{}).Read(data)
	s := locked(t, objects.Dir{FS: disk.OS(t.TempDir())})
	for _, want := range [][]byte{data[:readBytes], data} {
		if err := disk.WriteBytes(s, ".", "large", want); err != nil {
			t.Fatal(err)
		}
		f, err := s.Open("large")
		if err != nil {
			t.Fatal(err)
		}
		got := make([]byte, len(want)+1)
		n, end := f.ReadAt(got, 0)
		if size, err := f.Size(); !bytes.Equal(got[:n], want) || end != io.EOF || size != int64(len(want)) || err != nil {
			t.Errorf("%d bytes: read %d, %v; size %d, %v", len(want), n, end, size, err)
		}
	}
}
