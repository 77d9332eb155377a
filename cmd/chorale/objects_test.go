package main

import (
	"testing"
	"time"
)

func TestLocalHistoryNeedsAUnit(t *testing.T) {
	for s, want := range map[string]localHistory{"all": {}, "1KiB": {Bytes: 1024}, "30m": {Age: 30 * time.Minute}, "1d": {Age: 24 * time.Hour}} {
		var got localHistory
		if err := got.Set(s); err != nil || got != want {
			t.Errorf("%s: got %+v and %v, want %+v", s, got, err, want)
		}
	}
	for _, s := range []string{"30", "0", "0B", "", "5G", "-1d"} {
		if err := new(localHistory).Set(s); err == nil {
			t.Errorf("%q was accepted", s)
		}
	}
}
