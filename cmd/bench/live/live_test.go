package live

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestRateHoldsAfterStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sent := 0
		publish := func(string, []byte) error {
			if sent++; sent == 500 {
				time.Sleep(time.Second)
			}
			return nil
		}

		err := During("live", publish, func() error {
			time.Sleep(2*time.Second - lead - time.Microsecond)
			return nil
		})
		if err != nil || sent != 2*Rate {
			t.Errorf("got %d messages and %v, want %d", sent, err, 2*Rate)
		}
	})
}

func TestFailuresAreReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		failure := errors.New("failure")
		for _, c := range []struct{ publish, measure error }{{failure, nil}, {nil, failure}} {
			err := During("live", func(string, []byte) error { return c.publish }, func() error { return c.measure })
			if !errors.Is(err, failure) {
				t.Errorf("%+v: got %v", c, err)
			}
		}
	})
}
