package budget

import (
	"net"
	"net/netip"
	"sync"
)

// A host is familiar if it has shown valid credentials lately. Its new connections have a throttle of their own, so a
// flood from other addresses doesn't keep regular clients from reconnecting. A sweep happens once per second.

// host returns what identifies an unauthenticated caller. One machine often has a whole IPv6 network of 64 bits.
func host(a net.Addr) string {
	at, err := netip.ParseAddrPort(a.String())
	if err != nil {
		return ""
	}
	if ip := at.Addr().Unmap(); ip.Is4() {
		return ip.String()
	}
	return netip.PrefixFrom(at.Addr(), 64).Masked().String()
}

const (
	// A host stays familiar for one to two times familiarSweeps. An open connection renews that every
	// familiarEvery sweeps.
	familiarSweeps, familiarEvery = 3600, 60
	maxFamiliar                   = 1 << 16
)

// familiarHosts remembers the hosts that have shown valid credentials lately. The zero value is empty. It is safe for
// concurrent use. It needs no time per host: every familiarSweeps, the newer set replaces the older one.
type familiarHosts struct {
	mu           sync.Mutex
	newer, older map[string]bool
	sweeps       int
}

func (f *familiarHosts) add(host string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.newer == nil {
		f.newer = map[string]bool{}
	}
	if len(f.newer) < maxFamiliar {
		f.newer[host] = true
	}
}

func (f *familiarHosts) has(host string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.newer[host] || f.older[host]
}

// forget is called once per sweep.
func (f *familiarHosts) forget() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.sweeps++
	if f.sweeps%familiarSweeps == 0 {
		f.newer, f.older = nil, f.newer
	}
}
