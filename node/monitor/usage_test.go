package monitor

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"chorale/internal/must"
)

// usageRig has counters and a clock.
type usageRig struct {
	*Usage
	now time.Time
}

func newUsageRig() *usageRig {
	start := time.Unix(0, 0)
	return &usageRig{NewUsage(start), start}
}

func (r *usageRig) nextInterval() {
	r.now = r.now.Add(Interval)
	r.Measure(r.now)
}

// labeled returns the series of chorale_tenant_calls_total.
func (r *usageRig) labeled() map[string]float64 {
	calls := map[string]float64{}
	for _, m := range must.Get(r.Metrics().Gather())[0].Metric {
		calls[m.Label[0].GetValue()] = m.Counter.GetValue()
	}
	return calls
}

func TestReportHasRecentRates(t *testing.T) {
	r := newUsageRig()
	r.Counter(ClientName{Tenant: "earlier"}).Add(DeliveredBytes, 1<<30)
	r.nextInterval()

	r.Counter(ClientName{Tenant: "reader", Who: "fast"}).Add(DeliveredBytes, 15<<20)
	r.Counter(ClientName{Tenant: "reader", Who: "slow"}).Add(DeliveredBytes, 5<<20)
	r.Counter(ClientName{Tenant: "poller"}).Add(Calls, 5000)
	for i := range listedTenants {
		r.Counter(ClientName{Tenant: fmt.Sprint("small", i)}).Add(PublishedBytes, 50)
	}
	r.nextInterval()

	rows := r.Report(r.now)
	must.Equal(t, len(rows), listedTenants+1)
	poller, reader, others := rows[0], rows[1], rows[listedTenants]
	must.Equal(t, fmt.Sprint(poller.Tenant, " ", poller.CallRate), "poller 1000")
	must.Equal(t, reader.DeliveredByteRate, 4<<20)
	must.Equal(t, fmt.Sprint(reader.BusiestClient, " ", reader.BusiestClientShare), "fast 0.75")
	must.Equal(t, fmt.Sprint(others.Tenant, " ", others.PublishedByteRate), "(others) 20")

	r.nextInterval()
	must.Equal(t, len(r.Report(r.now)), 0)
}

// TestNewcomerAmongManyNames opens a stream while the tables are full of names that have had far more load.
func TestNewcomerAmongManyNames(t *testing.T) {
	r := newUsageRig()
	for i := range 3 * maxEntries {
		r.Counter(ClientName{Tenant: fmt.Sprint("host", i)}).Add(Calls, 1000)
	}
	must.Equal(t, len(r.tenants.entries), maxEntries)
	must.Equal(t, len(r.clients.entries), maxEntries)

	stream := r.Counter(ClientName{Tenant: "newcomer", Who: "alice"})
	for round := range 3 {
		stream.Add(DeliveredBytes, 1<<20)
		for i := range maxEntries { // more names keep coming
			r.Counter(ClientName{Tenant: fmt.Sprint("host", round, "-", i)}).Add(Calls, 1)
		}
		r.nextInterval()
	}

	first := r.Report(r.now)[0]
	must.Equal(t, first.Tenant+" "+first.BusiestClient, "newcomer alice")
	must.Equal(t, len(r.labeled()), labeledTenants)
}

// TestCountersOfTenantsNeverDecrease lets tenants lose their labels, and get them back.
func TestCountersOfTenantsNeverDecrease(t *testing.T) {
	r := newUsageRig()
	for round := range 4 {
		name := func(i int) string { return fmt.Sprint(round%2, "-", i) }
		for i := range labeledTenants {
			r.Counter(ClientName{Tenant: name(i)}).Add(Calls, 1)
		}
		r.nextInterval()

		labeled := r.labeled()
		for i := range labeledTenants {
			must.Equal(t, labeled[name(i)], float64(1+round/2))
		}
	}
}

// TestHostileNames checks that no part of a name which a client can choose brings unprintable characters into the list.
func TestHostileNames(t *testing.T) {
	for _, hostile := range []string{"\u202e", "\x1b", "\n", "\t", "\u009b"} {
		for _, name := range []ClientName{{Who: "user " + hostile}, {Who: "user", Subscription: hostile}} {
			if text := name.describe(); strings.Contains(text, hostile) {
				t.Errorf("%q is not escaped in %q", hostile, text)
			}
		}
	}
	must.Equal(t, ClientName{Who: "user Zoë"}.describe(), "user Zoë")
}

// BenchmarkUsageCounter measures what the counters add to each response of a subscription.
func BenchmarkUsageCounter(b *testing.B) {
	c := NewUsage(time.Now()).Counter(ClientName{Tenant: "tenant", Who: "client"})
	for b.Loop() {
		c.Add(ExaminedBytes, 100)
		c.Add(DeliveredBytes, 100)
	}
}
