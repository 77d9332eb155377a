package compactor

import (
	"math"
	"slices"
	"strings"
	"testing"

	"chorale/segments"
	"chorale/segments/manifest"
)

// coldState returns a state with the ranges of parseRanges, each of which has one seq and ten equal stores. A full run
// has 100 bytes. The leader and a majority have plenty of space.
func coldState(t *testing.T, ranges string, disks ...Disk) State {
	s := stateOf(parseRanges(t, ranges), DefaultSettings())
	s.RangeBytes, s.StoreBytes, s.Disks = 100, 10, disks

	for i := range s.Ranges {
		r := &s.Ranges[i]
		for n := range 10 {
			r.Files = append(r.Files, segments.FileMeta{Hash: segments.Hash{byte(n)}, Last: uint64(i + 1), Bytes: r.Bytes / 10})
		}
		if !r.Uploaded {
			r.NotUploadedBytes = r.Bytes
		}
	}
	return s
}

// allStores returns the stores of a range, each of which a rewrite would shrink by some bytes.
func allStores(r Range, freedBytes int64) (stores []AffectedStore) {
	for _, f := range r.Files {
		stores = append(stores, AffectedStore{Hash: f.Hash, Bytes: f.Bytes, LeftBytes: f.Bytes - freedBytes})
	}
	return stores
}

// TestErasureOfColdRange erases from the first range, which has ten stores of 10 bytes.
func TestErasureOfColdRange(t *testing.T) {
	const plenty, all = math.MaxInt64, math.MaxUint64
	const awaitsUploads, awaitsEviction = "the leader has uploaded", "n2 has verified"

	for _, c := range []struct {
		name, ranges string
		disk         Disk
		wantStores   int
		wantReason   string
	}{
		{"no object store", "2:100 2:100 2:100", Disk{}, 10, ""},
		{"the range isn't uploaded", "2:100 2:100 2:100", Disk{LocalFrom: all}, 10, ""},
		{"the range is in the local history", "^2:100 2:100 2:100", Disk{LocalFrom: 1, EvictableBytes: 1}, 10, ""},

		{"half of the free space", "^2:100", Disk{LocalFrom: all, FreeBytes: 100}, 5, ""},
		{"less with outgoing files", "^2:100 2:80", Disk{LocalFrom: all, FreeBytes: 140, EvictableBytes: 20}, 2, ""},
		{"the last store that fits", "^2:100 2:80", Disk{LocalFrom: all, FreeBytes: 100}, 1, ""},
		{"no store fits before an upload", "^2:100 2:80", Disk{LocalFrom: all, FreeBytes: 99}, 0, awaitsUploads},
		{"or an eviction", "^2:100", Disk{LocalFrom: all, FreeBytes: 99, EvictableBytes: 80}, 0, awaitsEviction},

		{"a full run awaits its upload", "^2:100 2:100", Disk{LocalFrom: all, FreeBytes: plenty}, 10, ""},
		{"more than that", "^2:100 2:100 2:80", Disk{LocalFrom: all, FreeBytes: plenty}, 0, awaitsUploads},
		{"but some of it stays", "^2:100 2:100 2:80", Disk{LocalFrom: 3, FreeBytes: plenty}, 10, ""},
		{"a large disk may lag", "^2:100", Disk{LocalFrom: all, FreeBytes: plenty, EvictableBytes: 999}, 10, ""},
		{"a merge comes before the upload", "^2:100 2:40 2:40 ^2:100", Disk{LocalFrom: all}, 0, awaitsUploads},

		// Waiting for these would be a deadlock.
		{"a full disk without outgoing files", "^2:100", Disk{LocalFrom: all}, 1, ""},
		{"the open window", "^2:100 2:40", Disk{LocalFrom: all}, 1, ""},
		{"a window with a lost file", "^2:100 ?2:40 2:40 ^2:100", Disk{LocalFrom: all}, 1, ""},
	} {
		c.disk.Node = "n2"
		s := coldState(t, c.ranges, Disk{Node: "n1", FreeBytes: plenty}, c.disk)

		stores, reason := StoresToErase(s, 0, allStores(s.Ranges[0], 0))
		if len(stores) != c.wantStores || !strings.Contains(reason, c.wantReason) || (reason == "") != (c.wantReason == "") {
			t.Errorf("%s: got %d stores and the reason %q", c.name, len(stores), reason)
		}
	}
}

// TestLeaderWithoutObjectStore: no upload will come, so only a lack of space makes an erasure wait.
func TestLeaderWithoutObjectStore(t *testing.T) {
	for freeBytes, wantStores := range map[int64]int{math.MaxInt64: 10, 190: 0} {
		s := coldState(t, "^2:100 2:100 2:80", Disk{LocalFrom: math.MaxUint64, FreeBytes: freeBytes})
		s.LeaderCannotUpload = true

		if stores, reason := StoresToErase(s, 0, allStores(s.Ranges[0], 0)); len(stores) != wantStores {
			t.Errorf("with %d free bytes: got %d stores and the reason %q", freeBytes, len(stores), reason)
		}
	}
}

// TestNewLeaderAwaitsReports: only a range that is uploaded can be cold on a node whose report is missing.
func TestNewLeaderAwaitsReports(t *testing.T) {
	s := coldState(t, "^2:100 2:100")
	s.AwaitedReport = "n3"

	for i, wantStores := range []int{0, 10} {
		if stores, reason := StoresToErase(s, i, allStores(s.Ranges[i], 0)); len(stores) != wantStores {
			t.Errorf("range %d: got %d stores and the reason %q", i, len(stores), reason)
		}
	}
}

// TestPartlyRewrittenRangeCounts checks that the new stores of a cold range count, even while the object store fails.
func TestPartlyRewrittenRangeCounts(t *testing.T) {
	s := coldState(t, "?^2:100", Disk{LocalFrom: math.MaxUint64})
	s.Ranges[0].NotUploadedBytes = 10

	if stores, _ := StoresToErase(s, 0, allStores(s.Ranges[0], 0)); len(stores) > 0 {
		t.Errorf("%d stores are rewritten", len(stores))
	}
}

// TestRetentionOfColdRange has a range that is cold only on a node with a short local history. Its rewrite would halve
// it.
func TestRetentionOfColdRange(t *testing.T) {
	const all = math.MaxUint64
	roomy, full := Disk{FreeBytes: 1000}, Disk{}
	lagging := Disk{LocalFrom: all, EvictableBytes: 1}

	for _, c := range []struct {
		name             string
		freeBytes        int64 // on a majority
		local, cold      Disk
		wantReason       string
		wantErasureWaits bool
	}{
		{"there is space", 1000, roomy, Disk{LocalFrom: all, FreeBytes: 1000}, "", false},
		{"the reserve is only for an erasure", 1000, roomy, Disk{LocalFrom: all}, "needs 1 MiB", false},
		{"a node lags", 1000, roomy, lagging, "has verified", true},
		{"the rewrite frees a full disk", 0, full, lagging, "", true},
		{"but publishers don't need that disk", 1000, full, lagging, "has verified", true},
		{"the full disk is the cold one", 0, roomy, lagging, "has verified", true},
	} {
		s := coldState(t, "^2:100", c.local, c.cold)
		s.FreeBytes = c.freeBytes

		// An erasure frees next to nothing, so it is no remedy for a full disk.
		if _, reason := StoresToErase(s, 0, allStores(s.Ranges[0], 0)); (reason != "") != c.wantErasureWaits {
			t.Errorf("%s: the reason for an erasure to wait is %q", c.name, reason)
		}

		s.Ranges[0].SetAffected(allStores(s.Ranges[0], 5))
		d := Plan(s)
		starts := d.Next.Len() == 1
		if starts != (c.wantReason == "") || !strings.Contains(d.RewriteWaitReason, c.wantReason) {
			t.Errorf("%s: %s", c.name, describe(d))
		}
	}
}

// TestColdRewriteYieldsToLocalOne checks that a rewrite that waits doesn't hold up one that frees space.
func TestColdRewriteYieldsToLocalOne(t *testing.T) {
	s := coldState(t, "^2:100 2:100 2:100", Disk{LocalFrom: 3})
	s.FreeBytes, s.RewriteBytes = 0, 10
	s.Ranges[0].SetAffected(allStores(s.Ranges[0], 9))
	s.Ranges[2].SetAffected(allStores(s.Ranges[2], 5))

	if d := Plan(s); d.Next.From != 2 || !slices.Equal(d.Next.Only, []segments.Hash{{0}}) || d.RewriteWaitReason == "" {
		t.Error(describe(d))
	}
}

// TestPartlyUploadedRange checks that the output of a rewrite counts as waiting for its upload, although the other
// stores of its range are cold.
func TestPartlyUploadedRange(t *testing.T) {
	cold := segments.FileMeta{First: 1, Last: 9, Hash: segments.Hash{1}, Bytes: 100}
	rewritten := segments.FileMeta{First: 1, Last: 9, Hash: segments.Hash{2}, Bytes: 30}
	m := segments.Manifest{Files: []segments.FileMeta{cold, rewritten}}
	m.Bucket.Objects = map[segments.Hash]manifest.Object{cold.Hash: {}}

	if r := Ranges(m)[0]; !r.Uploaded || r.NotUploadedBytes != rewritten.Bytes {
		t.Errorf("Uploaded is %v, and %d bytes wait for their upload", r.Uploaded, r.NotUploadedBytes)
	}
}
