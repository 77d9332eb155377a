package watchdog

import (
	"context"
	"errors"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/must"
)

// TestPausedProcess checks that a pause of the whole process, in which the watchdog doesn't run either, isn't taken for
// a hanging disk.
func TestPausedProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := New()
		defer w.Begin("store")()
		time.Sleep(time.Hour)
		continued := time.Now()
		if err := w.Run(t.Context()); err == nil || time.Since(continued) < Deadline {
			t.Errorf("%v after the pause: %v", time.Since(continued), err)
		}
	})
}

// TestFailedSyncOfDirectoryIsFinal retries a sync, as a purge or a repair does. The disk would report success.
func TestFailedSyncOfDirectoryIsFinal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, mem := New(), disk.NewMem(1)
		files := w.Files(mem)
		must.OK(t, files.MkdirAll("data"))

		if files.SyncDir("missing") == nil || files.SyncDir("data") != nil {
			t.Fatal("a missing directory must be an error, but not a final one")
		}

		must.OK(t, mem.Fault("on syncdir * times 1 fail ENOSPC"))
		for attempt := range 2 {
			if err := files.SyncDir("data"); !errors.Is(err, syscall.ENOSPC) {
				t.Errorf("attempt %d returned %v", attempt+1, err)
			}
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := w.Run(ctx); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("the node isn't stopped: Run returned %v", err)
		}
	})
}
