package main

import (
	"crypto/rand"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/must"
)

func TestSizeOfSeparatesBoundedFiles(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "raft") // only the names below the directory count
	for name, size := range map[string]int{
		"n1/raft/snapshots/state.bin":        1,
		"broker0/__cluster_metadata-0/0.log": 2,
		"data/pg_wal/1":                      4,
		"n1/segments/1":                      100,
		"broker0/compare1-0/0.log":           200,
		"broker0/compare1-0/0.index":         0,
	} {
		content := make([]byte, size)
		rand.Read(content)
		must.OK(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o755))
		must.OK(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
	}
	must.OK(t, os.Truncate(filepath.Join(dir, "broker0/compare1-0/0.index"), 10<<20)) // a sparse file

	got, err := sizeOf(dir)
	must.OK(t, err)
	if want := (diskSpace{bounded: 7, growing: 300}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestBytesPerMessageCountsEachMessageOnce(t *testing.T) {
	files := []*api.FileCheck{
		{FirstSeq: 11, LastSeq: 20, Bytes: 100},
		{FirstSeq: 11, LastSeq: 20, Bytes: 200},
		{FirstSeq: 21, LastSeq: 30, Bytes: 500},
	}
	if got := bytesPerMessage(files); got != 40 {
		t.Errorf("got %g, want 40", got)
	}
}

// Clients that shared an account would read each other's pages from the cache.
func TestCrowdSharesNoAccount(t *testing.T) {
	for _, l := range crowdLoads {
		seen := map[int]bool{}
		for client := range l.clients {
			for _, account := range l.accountsOf(client) {
				seen[account] = account < crowdAccounts
			}
		}
		if len(seen) != l.clients*l.accounts || slices.Contains(slices.Collect(maps.Values(seen)), false) {
			t.Errorf("%s: got %d different accounts, or some that don't exist", l.name, len(seen))
		}
	}
}

func TestOldestChoraleStoresTheCrowdsHistory(t *testing.T) {
	for systems, allowed := range map[string]bool{
		"chorale,postgres":               true,
		"postgres,chorale":               false,
		"baseline,chorale -baseline old": true,
		"chorale,baseline -baseline old": false,
	} {
		if _, err := parseComparison(strings.Fields("-scenarios crowd -systems " + systems)); (err == nil) != allowed {
			t.Errorf("%s: got the error %v", systems, err)
		}
	}
}
