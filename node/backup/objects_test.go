package backup

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"testing"
	"testing/synctest"

	"chorale/internal/disk"
	"chorale/raftfsm"
	"chorale/segments"
	"chorale/segments/manifest"
	"chorale/segments/objects"
	"chorale/segments/objects/cold"
	"chorale/segments/objects/faulty"
	"chorale/segments/objects/fence"
)

// upload puts the oldest file into a new object store.
func (c *cluster) upload() objects.Store {
	store := objects.Dir{FS: disk.NewMem(2), URL: "file:///bucket"}
	m := c.history.Manifest()
	var b bytes.Buffer
	if err := c.ReadFile(c.t.Context(), m.Files[0].Hash, &b); err != nil {
		c.t.Fatal(err)
	}
	client := cold.Uncached(store)
	defer client.Close()
	o, err := client.Upload(c.t.Context(), m.Bucket.Key(strings.Repeat("c", 32), m.Files[0]), m.Files[0],
		bytes.NewReader(b.Bytes()))
	if err != nil {
		c.t.Fatal(err)
	}
	c.apply(raftfsm.Encode(segments.ObjectEdit{Add: []manifest.Upload{manifest.NewUpload(m.Files[0], o)}}))
	return store
}

// TestFullBackupStaysFull checks that a backup that leaves files in the store doesn't delete them from a full backup.
func TestFullBackupStaysFull(t *testing.T) {
	c := newCluster(t, 1)
	full := disk.NewMem(4)
	thin := disk.NewMem(5)
	c.publish(30)
	store, before := c.upload(), c.mustTake(full)
	if _, err := (Take{To: full, Source: c, ObjectStore: store}).Run(t.Context()); err == nil ||
		!strings.Contains(err.Error(), "full backup") {
		t.Errorf("got %v", err)
	}
	if d, bad, err := Verify(t.Context(), full, func(string) (objects.Store, error) {
		return store, nil
	}, nil); d.Files != before.Files || len(bad) > 0 || err != nil {
		t.Errorf("%d of %d files are left; bad: %v, %v", d.Files, before.Files, bad, err)
	}
	for range 2 {
		took, err := Take{To: thin, Source: c, ObjectStore: store}.Run(t.Context())
		if took.LeftOutFiles != 1 || err != nil {
			t.Errorf("%d files were left out: %v", took.LeftOutFiles, err)
		}
	}
	if took := c.mustTake(thin); took.Files != before.Files {
		t.Errorf("%d files, want %d", took.Files, before.Files)
	}
}

// TestFencedBackupUnpinsNothing checks that a fenced cluster can update a backup, but that only the owner releases the
// objects of the previous one.
func TestFencedBackupUnpinsNothing(t *testing.T) {
	c := newCluster(t, 1)
	c.publish(30)
	take := Take{To: disk.NewMem(1), Source: c, ObjectStore: c.upload()}
	client := cold.Uncached(take.ObjectStore)
	defer client.Close()

	backUp := func(wantPinned int) {
		t.Helper()
		if _, err := take.Run(t.Context()); err != nil {
			t.Fatal(err)
		}
		if pins, err := fence.Pins(t.Context(), client); err != nil || len(fence.PinnedKeys(pins)) != wantPinned {
			t.Fatalf("got the pins %v, %v; want %d pinned objects", pins, err, wantPinned)
		}
	}
	backUp(1)

	c.expire() // the uploaded file
	c.fenced = true
	backUp(1)

	c.fenced = false
	backUp(0)
}

// TestObjectStoreFaults checks that a hanging store ends each command, and that Verify blames an object only if it is
// bad.
func TestObjectStoreFaults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		dir := disk.NewMem(4)
		ctx := t.Context()
		c.publish(30)
		store := &faulty.Store{Store: c.upload()}
		take := Take{To: dir, Source: c, ObjectStore: store}
		open := func(string) (objects.Store, error) { return store, nil }
		if _, err := take.Run(ctx); err != nil {
			t.Fatal(err)
		}
		for fault, want := range map[faulty.Fault]error{faulty.Empty: fs.ErrNotExist, faulty.Damaged: ErrDamaged} {
			store.Set(fault)
			if _, bad, err := Verify(ctx, dir, open, nil); len(bad) != 1 || !errors.Is(bad[0].Why, want) || err != nil {
				t.Errorf("%s: got %v, %v", fault, bad, err)
			}
		}
		store.Set(faulty.Hanging)
		_, takeErr := take.Run(ctx)
		_, _, verifyErr := Verify(ctx, dir, open, nil)
		_, _, restoreErr := Restore{From: dir, OpenObjectStore: open}.Run(ctx)
		for _, err := range []error{takeErr, verifyErr, restoreErr} {
			if !strings.Contains(fmt.Sprint(err), "the object store didn't answer") {
				t.Errorf("got %v", err)
			}
		}
	})
}
