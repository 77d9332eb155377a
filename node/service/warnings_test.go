package service

import (
	"strings"
	"testing"

	"chorale/segments"
)

func TestLimitThatFreesNothing(t *testing.T) {
	const mib = 1 << 20
	files := []segments.FileMeta{{First: 1, Bytes: 20 * mib}, {First: 1, Bytes: 30 * mib}, {First: 9, Bytes: 100 * mib}}
	for limit, warns := range map[int64]bool{0: false, 100: false, 101: true, 149: true, 150: false} {
		got := oldestRunWarning(files, limit*mib)
		if (got != nil) != warns || (warns && !strings.HasSuffix(*got, "at most 100MiB")) {
			t.Errorf("a limit of %d MiB: got %v", limit, got)
		}
	}
}
