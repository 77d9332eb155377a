package mqtt

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestRetriesBackOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start, attempts := time.Now(), 0
		for retry := (retries{}); retry.await(t.Context(), errBehind); {
			attempts++
		}
		if took := time.Since(start); attempts > 20 || took < retryFor || took > retryFor+maxRetryWait {
			t.Errorf("got %d attempts in %v, want at most 20 in about %v", attempts, took, retryFor)
		}
	})
}
