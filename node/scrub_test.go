package node_test

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"chorale/api"
	. "chorale/node"
)

// TestBitFlips checks that a node finds flipped bits in a file that nobody reads, and says which file is
// missing now. Without other nodes it can't repair the file.
func TestBitFlips(t *testing.T) {
	t.Parallel()
	c := single(t, t.TempDir())
	c.SegmentBytes, c.ScrubEvery = MinSegmentBytes, MinScrubEvery
	a, _ := boot(t, c)
	client := dial(t, a.API)
	for i := range 4 {
		publish(t, client, "a/b", strings.Repeat(fmt.Sprint(i), 32<<10))
	}
	var path string
	within(t, "there is a segment", func() bool {
		found, err := filepath.Glob(filepath.Join(c.Dir, "segments", "*.seg"))
		if err != nil || len(found) == 0 {
			return false
		}
		path = found[0]
		st, err := client.GetStatus(t.Context(), &api.GetStatusRequest{})
		return err == nil && st.History.Segments > 0
	})
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	bad := bytes.Clone(want)
	bad[len(bad)/2] ^= 4
	if err := os.WriteFile(path, bad, 0o600); err != nil {
		t.Fatal(err)
	}
	var st *api.GetStatusResponse
	within(t, "the bad file is reported", func() bool {
		st, err = client.GetStatus(t.Context(), &api.GetStatusRequest{})
		return err == nil && st.Scrub.BadFiles > 0
	})
	if s := st.Scrub; s.BadFiles != 1 || s.LastBadFile != filepath.Base(path) || s.Every.GetSeconds() != 1 {
		t.Errorf("%v", s)
	}
	within(t, "readiness names the missing file", func() bool {
		r, err := http.Get("http://" + a.HTTP + "/readyz")
		if err != nil {
			t.Fatal(err)
		}
		defer r.Body.Close()
		why, _ := io.ReadAll(r.Body)
		return r.StatusCode != http.StatusOK && strings.Contains(string(why), "missing")
	})
}

// within waits until something holds.
func within(t *testing.T, what string, holds func() bool) {
	t.Helper()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for late := time.After(patience); !holds(); {
		select {
		case <-tick.C:
		case <-late:
			t.Fatalf("not within %v: %s", patience, what)
		}
	}
}
