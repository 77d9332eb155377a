package monitor

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"chorale/api"
)

// This file counts the work that a node does for each tenant, and for each of a tenant's clients. It answers the
// question "which client loads this node?", also if that client only makes short calls.
//
// The names are unbounded: there can be millions of end users, and any number of hosts. So the counters are in tables
// with at most maxEntries entries, and each Interval evicts all but the busiest half. A name that finds the table full
// stays uncounted until then, and tries again afterwards. The client that calls most often is among the first to try,
// so a newcomer shows up even if the table is full of names that were busy earlier. The node's totals miss nothing.

const (
	maxEntries = 4096
	// listedTenants is how many tenants a report names.
	listedTenants = 10
	// OtherTenants is the name of the sum of the tenants that a report leaves out.
	OtherTenants = "(others)"
	// callBytes makes calls and bytes comparable, for sorting: a short call takes about as much processor time as
	// delivering this many bytes. Without it, a client that polls an empty topic would come last.
	callBytes = 16 << 10
)

// Resource is something that a node counts for each tenant.
type Resource int

// The fields of api.TenantUsage describe the resources.
const (
	Calls Resource = iota
	PublishedBytes
	DeliveredBytes
	ExaminedBytes
	resources
)

// amounts has a count for each Resource.
type amounts [resources]uint64

func (a amounts) minus(b amounts) amounts {
	for r := range a {
		a[r] -= min(a[r], b[r]) // counters are read one after the other, so a part can exceed its total for a moment
	}
	return a
}

// load combines the counts into one number, by which tenants and clients are sorted.
func (a amounts) load() uint64 {
	return a[Calls]*callBytes + a[PublishedBytes] + a[DeliveredBytes] + a[ExaminedBytes]
}

// ClientName identifies a client. The entry of a whole tenant has only the field Tenant.
type ClientName struct {
	Tenant       string
	Who          string // as in the audit log
	Host         string
	Subscription string // api.SubscribeRequest.Name
}

// describe returns a text such as `token app at 10.0.0.5, subscription "billing"`.
func (n ClientName) describe() string {
	// An end user may have chosen its own name, and could otherwise reverse the text in an operator's terminal.
	text := n.Who
	if strings.ContainsFunc(text, func(r rune) bool { return !strconv.IsPrint(r) }) {
		text = strconv.Quote(text)
	}

	if n.Host != "" {
		text += " at " + n.Host
	}
	if n.Subscription != "" {
		text += ", subscription " + strconv.Quote(n.Subscription)
	}
	return text
}

// usageEntry has the counters of a client, a tenant or the whole node.
type usageEntry struct {
	name   ClientName
	counts [resources]atomic.Uint64
	// evicted tells each UsageCounter that still has the entry to look for another one.
	evicted atomic.Bool

	// Usage.mu guards the remaining fields.
	older, newer amounts // the counts at the last two calls of Measure
	idle         int     // for how many of these calls the counts haven't changed
}

func (e *usageEntry) read() (a amounts) {
	for r := range a {
		a[r] = e.counts[r].Load()
	}
	return a
}

// recent returns the counts of the last one to two Intervals.
func (e *usageEntry) recent() amounts { return e.read().minus(e.older) }

func (e *usageEntry) measure() {
	e.older, e.newer = e.newer, e.read()
	e.idle++
	if e.older != e.newer {
		e.idle = 0
	}
}

// usageTable has the entries of all tenants, or of all clients.
type usageTable struct {
	entries map[ClientName]*usageEntry
	// overflow stands in for the names that find the table full. Nothing reads its counts.
	overflow *usageEntry
}

func newUsageTable() usageTable {
	return usageTable{entries: map[ClientName]*usageEntry{}, overflow: new(usageEntry)}
}

// find returns the entry of a name, and adds it if there is room.
func (t *usageTable) find(name ClientName) *usageEntry {
	if e := t.entries[name]; e != nil {
		return e
	}
	if len(t.entries) == maxEntries {
		return t.overflow
	}

	e := &usageEntry{name: name}
	t.entries[name] = e
	return e
}

// measure begins a new Interval, and makes room for new names.
func (t *usageTable) measure() {
	for _, e := range t.entries {
		e.measure()
	}

	if len(t.entries) > maxEntries/2 {
		for _, e := range t.busiest()[maxEntries/2:] {
			delete(t.entries, e.name)
			e.evicted.Store(true)
		}
		t.overflow.evicted.Store(true)
		t.overflow = new(usageEntry)
	}
}

// busiest returns the entries by their recent load. Among idle ones, those that were active last come first.
func (t *usageTable) busiest() []*usageEntry {
	loads := make(map[*usageEntry]uint64, len(t.entries)) // the counts go on changing during the sort
	for _, e := range t.entries {
		loads[e] = e.recent().load()
	}
	return slices.SortedFunc(maps.Keys(loads), func(a, b *usageEntry) int {
		return cmp.Or(cmp.Compare(loads[b], loads[a]), cmp.Compare(a.idle, b.idle),
			cmp.Compare(a.name.Tenant, b.name.Tenant))
	})
}

// Usage has the counters of a node's tenants and clients. It is safe for concurrent use.
type Usage struct {
	total usageEntry

	mu               sync.Mutex
	tenants, clients usageTable
	older, newer     time.Time // of the last two calls of Measure
}

// NewUsage returns counters that start at the time now.
func NewUsage(now time.Time) *Usage {
	return &Usage{tenants: newUsageTable(), clients: newUsageTable(), older: now, newer: now}
}

// Measure must be called once per Interval.
func (u *Usage) Measure(now time.Time) {
	u.mu.Lock()
	defer u.mu.Unlock()

	u.older, u.newer = u.newer, now
	u.total.measure()
	u.tenants.measure()
	u.clients.measure()
}

// Report returns the recent rates of the busiest tenants, and the rest of the node's total as OtherTenants.
func (u *Usage) Report(now time.Time) (rows []*api.TenantUsage) {
	u.mu.Lock()
	defer u.mu.Unlock()

	seconds := max(now.Sub(u.older).Seconds(), 1)
	row := func(tenant string, a amounts) *api.TenantUsage {
		return &api.TenantUsage{
			Tenant:            tenant,
			CallRate:          float64(a[Calls]) / seconds,
			PublishedByteRate: float64(a[PublishedBytes]) / seconds,
			DeliveredByteRate: float64(a[DeliveredBytes]) / seconds,
			ExaminedByteRate:  float64(a[ExaminedBytes]) / seconds,
		}
	}

	rest := u.total.recent()
	clients := u.clients.busiest()
	tenants := u.tenants.busiest()
	for _, tenant := range tenants[:min(len(tenants), listedTenants)] {
		counts := tenant.recent()
		if counts.load() == 0 {
			break
		}
		rest = rest.minus(counts)

		r := row(tenant.name.Tenant, counts)
		if i := slices.IndexFunc(clients, func(c *usageEntry) bool { return c.name.Tenant == r.Tenant }); i >= 0 {
			r.BusiestClient = clients[i].name.describe()
			r.BusiestClientShare = min(float64(clients[i].recent().load())/float64(counts.load()), 1)
		}
		rows = append(rows, r)
	}

	if rest.load() > 0 {
		rows = append(rows, row(OtherTenants, rest))
	}
	return rows
}

// ByLoad sorts the rows of several reports, with the busiest tenant first.
func ByLoad(a, b *api.TenantUsage) int {
	load := func(t *api.TenantUsage) float64 {
		return t.CallRate*callBytes + t.PublishedByteRate + t.DeliveredByteRate + t.ExaminedByteRate
	}
	return cmp.Or(cmp.Compare(load(b), load(a)), cmp.Compare(a.NodeId, b.NodeId))
}

// UsageCounter counts for one client. It remembers its entries, so that a stream takes no lock for each response. It is
// safe for concurrent use.
type UsageCounter struct {
	usage          *Usage
	name           ClientName
	tenant, client atomic.Pointer[usageEntry] // nil until the first Add
}

// Counter returns a counter for a client.
func (u *Usage) Counter(name ClientName) *UsageCounter { return &UsageCounter{usage: u, name: name} }

// ForSubscription returns the counter for a subscription of the client. If that has a name, it counts as a client of
// its own, which tells apart the programs that share a token and a host.
func (c *UsageCounter) ForSubscription(name string) *UsageCounter {
	if name == c.name.Subscription {
		return c
	}
	named := c.name
	named.Subscription = name
	return c.usage.Counter(named)
}

// Add counts an amount for the client, its tenant and the node.
func (c *UsageCounter) Add(r Resource, amount int64) {
	if amount <= 0 {
		return
	}

	tenant, client := c.tenant.Load(), c.client.Load()
	if tenant == nil || client == nil || tenant.evicted.Load() || client.evicted.Load() {
		tenant, client = c.findEntries()
	}

	// The total comes last. Report reads it first, so it finds no rest that belongs to a listed tenant.
	client.counts[r].Add(uint64(amount))
	tenant.counts[r].Add(uint64(amount))
	c.usage.total.counts[r].Add(uint64(amount))
}

func (c *UsageCounter) findEntries() (tenant, client *usageEntry) {
	c.usage.mu.Lock()
	defer c.usage.mu.Unlock()

	tenant = c.usage.tenants.find(ClientName{Tenant: c.name.Tenant})
	client = c.usage.clients.find(c.name)
	c.tenant.Store(tenant)
	c.client.Store(client)
	return tenant, client
}
