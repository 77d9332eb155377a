package budget

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"

	"pgregory.net/rapid"
)

// With nodeBytes, a lane has room for three requests of largeBytes, and for one more of another tenant.
const nodeBytes, largeBytes = 168 << 20, 4 << 20

// upload is a request that has asked for its turn.
type upload struct {
	*Call
	cancel func()
	began  chan struct{}
}

// ask returns when the request has its turn, or waits for it. A nil owner is another node.
func ask(b *Budget, o *Owner, length int64) *upload {
	return askOn(call(b.Add(&script{from: "10.0.0.1"}), o), length)
}

func askOn(k *Call, length int64) *upload {
	ctx, cancel := context.WithCancel(context.Background())
	u := &upload{Call: k, cancel: cancel, began: make(chan struct{})}
	go func() {
		k.conn.mu.Lock()
		defer k.conn.mu.Unlock()
		if k.awaitTurn(ctx, length, true) == nil {
			close(u.began)
		}
	}()
	synctest.Wait()
	return u
}

func askMany(t *testing.T, b *Budget, o *Owner, count int) (all []*upload) {
	for range count {
		u := ask(b, o, largeBytes)
		t.Cleanup(u.cancel)
		all = append(all, u)
	}
	return all
}

func (u *upload) hasBegun() bool {
	synctest.Wait()
	select {
	case <-u.began:
		return true
	default:
		return false
	}
}

func wantBegun(t *testing.T, uploads []*upload, want ...int) {
	t.Helper()
	var got []int
	for i, u := range uploads {
		if u.hasBegun() {
			got = append(got, i)
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("%v have begun, want %v", got, want)
	}
}

func TestTurnsKeepTheirOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		uploads := askMany(t, newBudget(nodeBytes, 100), owner(1, 1), 8)
		wantBegun(t, uploads, 0, 1, 2)

		uploads[1].Turn().End()
		wantBegun(t, uploads, 0, 1, 2, 3)

		uploads[4].cancel()
		uploads[5].conn.Close()
		synctest.Wait()
		uploads[0].conn.Close()
		wantBegun(t, uploads, 0, 1, 2, 3, 6)
	})
}

func TestTenantsTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBudget(nodeBytes, 100)
		first := askMany(t, b, owner(1, 1), 20)
		second := askMany(t, b, owner(2, 2), 20)
		third := askMany(t, b, owner(3, 3), 20)
		wantBegun(t, first, 0, 1, 2)
		wantBegun(t, second, 0) // it needn't wait, although the first tenant has filled the room
		wantBegun(t, third)

		// Always end the oldest turn, and note whose begins.
		running := []*upload{first[0], first[1], first[2], second[0]}
		waiting := [][]*upload{first[3:], second[1:], third}
		var order []int
		for len(order) < 9 {
			running[0].Turn().End()
			running = running[1:]
			for tenant, queue := range waiting {
				if queue[0].hasBegun() {
					order = append(order, tenant+1)
					running, waiting[tenant] = append(running, queue[0]), queue[1:]
				}
			}
		}
		if want := []int{3, 1, 2, 3, 1, 2, 3, 1, 2}; !slices.Equal(order, want) {
			t.Errorf("the tenants had their turns in the order %v, want %v", order, want)
		}
	})
}

func TestWhoPassesLargeRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBudget(nodeBytes, 100)
		askMany(t, b, owner(1, 1), 10)

		for _, length := range []int64{100, smallRequestBytes + 1, 100 << 10, 1 << 20} {
			if !ask(b, owner(1, 1), length).hasBegun() {
				t.Errorf("a request of %d bytes waits for larger ones", length)
			}
		}

		reserved := b.intake.reserved
		forwarded := ask(b, nil, largeBytes)
		withoutToken := askOn(b.Add(&script{from: "10.0.0.2"}).beginHandler(), largeBytes)
		if !forwarded.hasBegun() || !withoutToken.hasBegun() || b.intake.reserved != reserved {
			t.Error("another node, or a caller without a token, has taken a turn or waits for one")
		}
	})
}

func TestSlowSendersHoldUpNobody(t *testing.T) {
	for name, c := range map[string]struct {
		sent         int64 // by each of the first three, before each sweep
		whole        bool
		begun, turns int
	}{
		"a stalled sender loses its turn": {sent: 1, begun: 6, turns: 3},
		"a slow sender keeps its memory":  {sent: minSweepBytes, begun: 6, turns: 6},
		"a quick sender keeps its place":  {sent: largeBytes / 2, begun: 3, turns: 3},
		"the node is the slow one":        {whole: true, begun: 3, turns: 3},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newBudget(nodeBytes, 100)
				uploads := askMany(t, b, owner(1, 1), 10)
				for _, u := range uploads[:3] {
					u.received += c.sent
					if c.whole {
						u.turn.arrived()
					}
				}

				time.Sleep(sweepEvery)
				b.Sweep()
				wantBegun(t, uploads, []int{0, 1, 2, 3, 4, 5}[:c.begun]...)
				if turns := b.intake.reserved / requestBytes(largeBytes, true); int(turns) != c.turns {
					t.Errorf("%d turns have memory, want %d", turns, c.turns)
				}
				if s := b.Status(); s.Open != len(uploads) {
					t.Errorf("a connection was closed: %+v", s)
				}
			})
		})
	}
}

// TestSlowTenantHoldsUpNoOther lets slow senders reserve all memory. Only their own tenant may wait for them.
func TestSlowTenantHoldsUpNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBudget(nodeBytes, 100)
		slow := askMany(t, b, owner(1, 1), 12)
		for range 5 {
			for _, u := range slow {
				u.received += minSweepBytes
			}
			time.Sleep(sweepEvery)
			b.Sweep()
			synctest.Wait()
		}

		wantBegun(t, askMany(t, b, owner(2, 2), 2), 0)
		wantBegun(t, slow, 0, 1, 2, 3, 4, 5, 6, 7, 8)
	})
}

// A chunked body counts as the longest request, which exceeds the room of a small node's lane.
func TestLongestRequestPassesSlowSender(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBudget(nodeBytes, 100)
		slow := ask(b, owner(1, 1), largeBytes)
		longest := ask(b, owner(2, 2), api.MaxMessageBytes)
		t.Cleanup(longest.cancel)
		uploads := append([]*upload{slow, longest}, askMany(t, b, owner(3, 3), 1)...)
		wantBegun(t, uploads, 0)

		slow.received += minSweepBytes
		time.Sleep(sweepEvery)
		b.Sweep()
		wantBegun(t, uploads, 0, 1)

		longest.Turn().End()
		wantBegun(t, uploads, 0, 1, 2)
	})
}

func TestUploadsYieldToOpenConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBudget(nodeBytes, 100)
		chargedConn(b, owner(2, 2), nodeBytes*4/5)
		wantBegun(t, askMany(t, b, owner(1, 1), 3), 0)
	})
}

// TestEveryRequestGetsItsTurn mixes lengths, tenants, cancellations and sweeps. Nothing may stay reserved.
func TestEveryRequestGetsItsTurn(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			b := newBudget(64<<20, 1000)
			var open []*upload
			for range rapid.IntRange(1, 60).Draw(t, "steps") {
				switch step := rapid.IntRange(0, 5).Draw(t, "step"); {
				case step == 0:
					time.Sleep(sweepEvery)
					b.Sweep()
				case step == 1 && len(open) > 0:
					i := rapid.IntRange(0, len(open)-1).Draw(t, "closed")
					open[i].conn.Close()
					open = slices.Delete(open, i, i+1)
				default:
					tenant, length := rapid.Uint64Range(1, 3).Draw(t, "tenant"), rapid.Int64Range(1, 32<<20).Draw(t, "length")
					open = append(open, ask(b, owner(tenant, tenant), length))
				}
			}

			for len(open) > 0 {
				i := slices.IndexFunc(open, (*upload).hasBegun)
				if i < 0 {
					t.Fatalf("%d requests wait, and none has its turn", len(open))
				}
				open[i].conn.Close()
				open = slices.Delete(open, i, i+1)
			}

			synctest.Wait()
			for _, l := range b.intake.lanes {
				if b.intake.reserved != 0 || l.reserved != 0 || l.occupied != 0 || len(l.tenants)+len(l.waiting) != 0 {
					t.Fatalf("%d bytes are still reserved, and a lane has %+v", b.intake.reserved, l)
				}
			}
		})
	})
}
