package compaction

import (
	"testing"

	"chorale/compactor"
)

func TestStoresAtOnce(t *testing.T) {
	const plenty = 1 << 40
	for _, c := range []struct {
		pressure   compactor.Pressure
		processors int
		heap       int64
		want       int
	}{
		{compactor.Pressure{}, 1, plenty, 1},
		{compactor.Pressure{}, 2, plenty, 1},
		{compactor.Pressure{}, 16, plenty, 8},
		{compactor.Pressure{Busy: true}, 1, plenty, 2},
		{compactor.Pressure{Busy: true}, 16, plenty, 8},
		{compactor.Pressure{Busy: true}, 2, 100 << 20, 1},
		{compactor.Pressure{Busy: true}, 16, 1 << 30, 4},
	} {
		b := Builder{Pressure: new(Pressure), HeapBytes: c.heap}
		b.Pressure.Set(c.pressure)
		if got := b.storesAtOnce(c.processors); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}
