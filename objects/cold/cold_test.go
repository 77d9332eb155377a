package cold

import (
	"context"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/disk"
	"chorale/message"
	"chorale/objects"
	"chorale/segments/format"
	"chorale/segments/manifest"
)

// getter is a store that only implements Get.
type getter struct {
	objects.Store
	get func(off, n int64) string
}

func (g getter) Get(_ context.Context, _ string, off, n int64) (io.ReadCloser, error) {
	return io.NopCloser(strings.NewReader(g.get(off, n))), nil
}

func newObject(t *testing.T, get func(off, n int64) string) *object {
	c, err := New(getter{get: get}, disk.OS(t.TempDir()), 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return &object{c, "key", manifest.FileMeta{Bytes: 6}}
}

func TestHangingRequestsDontPileUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var hanging atomic.Int64
		release := make(chan struct{})
		defer close(release)
		o := newObject(t, func(_, _ int64) string { hanging.Add(1); <-release; return "" })
		if _, err := o.ReadAt(make([]byte, 1), 0); err == nil {
			t.Fatal("the read succeeded")
		}
		time.Sleep(2 * time.Hour)
		if n := hanging.Load(); n > maxPending {
			t.Errorf("%d requests hang, want at most %d", n, maxPending)
		}
	})
}

func TestDamageIsReportedUntilItIsRepaired(t *testing.T) {
	stored := "hhaaXb"
	o := newObject(t, func(off, n int64) string { return stored[off:][:n] })
	parts := []format.Part{{Off: 2, Bytes: 2, Sum: message.Sum([]byte("aa"))}, {Off: 4, Bytes: 2, Sum: message.Sum([]byte("bb"))}}
	if err := o.ReadParts(parts, make([]byte, 4)); err == nil {
		t.Fatal("the damaged part was read")
	}
	if err := o.ReadParts(parts[:1], make([]byte, 2)); err != nil || !o.c.Failing() {
		t.Errorf("after a read of the sound part: error %v, failing %t", err, o.c.Failing())
	}
	if _, err := o.ReadAt(make([]byte, 6), 0); err != nil || !o.c.Failing() {
		t.Errorf("after an unverified read: error %v, failing %t", err, o.c.Failing())
	}
	stored = "hhaabb"
	if err := o.ReadParts(parts, make([]byte, 4)); err != nil || o.c.Failing() {
		t.Errorf("after the repair: error %v, failing %t", err, o.c.Failing())
	}
}
