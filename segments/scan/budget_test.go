package scan

import (
	"testing"

	"chorale/internal/must"
)

func TestTenantWithLeastMemoryGoesFirst(t *testing.T) {
	const greedy, modest = 1, 2
	b := NewBudget(100)
	first, second := b.request(greedy, 50), b.request(greedy, 50)
	queue := []*reservation{b.request(greedy, 50), b.request(greedy, 50), b.request(modest, 50)}
	granted := func() (all []bool) {
		for _, l := range queue {
			all = append(all, isClosed(l.granted))
		}
		return all
	}

	must.Equal(t, granted(), []bool{false, false, false})
	b.release(first)
	must.Equal(t, granted(), []bool{false, false, true})
	b.release(second)
	must.Equal(t, granted(), []bool{true, false, true})

	for _, l := range queue {
		b.release(l)
	}
	must.Equal(t, b.used, 0)
	must.Equal(t, len(b.tenants), 0)
}

func TestShareOfASlowReader(t *testing.T) {
	b := NewBudget(1000)
	for range 99 {
		b.request(0, 1)
	}
	must.Equal(t, b.share(), 401) // small readers leave it much memory

	large := b.request(0, 800)
	must.Equal(t, b.share(), 9)

	b.release(large)
	must.Equal(t, b.share(), 401)
}

func TestOnlyLargeWindowsWait(t *testing.T) {
	f := newFixture(t)
	f.Budget = NewBudget(smallWindow)
	f.publish(smallWindow, "busy", "busy")
	f.publish(10, "quiet")
	r := f.write()

	// The first window is granted although it exceeds the whole budget.
	first, second := f.open(f.query("busy"), r), f.open(f.query("busy"), r)
	must.Get(first.Load())
	must.Get(second.Load())
	must.Equal(t, first.BlocksOthers(), true)
	must.Equal(t, second.Waiting() != nil, true)

	must.Equal(t, f.drain(f.open(f.query("quiet"), r)), []uint64{3})

	first.Close()
	must.Equal(t, f.drain(second), []uint64{1, 2})
}
