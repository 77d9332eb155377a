package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"syscall"
	"time"

	"chorale/internal/wait"
	"chorale/membership"
)

// This file resolves the node's own names at its start. A node must be able to restart while DNS is down or outdated,
// so it saves the last answer in its data directory. The addresses of other nodes come from gossip (withGossipIP).

const (
	lookupWait = 10 * time.Second
	// knownLookupWait applies instead if the node can start without an answer.
	knownLookupWait = time.Second
	// anyOwnIP lets gossip choose an address of this machine; see membership.Config.AdvertiseIP.
	anyOwnIP = "127.0.0.1"
)

// listenAddress replaces the host name in an address by its IP address.
func (p *process) listenAddress(flag, address string) (string, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return "", fmt.Errorf("%s: %w", flag, err)
	}
	ip, err := p.awaitName(flag, host)
	return net.JoinHostPort(ip, port), err
}

// awaitName returns the IP address for a host in the settings. If the node has resolved the name before a restart, it
// can do without DNS. Otherwise awaitName waits until the name resolves: the DNS server may start later than the node.
// It returns an error if the node stops meanwhile.
func (p *process) awaitName(flag, host string) (ip string, err error) {
	if host == "" || net.ParseIP(host) != nil {
		return host, nil
	}

	// The node has moved if the saved address belonged to its machine then, but doesn't now. It can't listen on that
	// address, so it must wait for DNS. Only for "advertise" can it guess instead, and let gossip choose an address.
	saved := p.host
	moved := saved.Local && !isLocal(saved.IP)
	if saved.Name == host && (!moved || flag == "advertise") {
		ip, err = p.lookUp(host, knownLookupWait)
		switch {
		case p.ctx.Err() != nil:
			return "", p.ctx.Err()
		case moved && (err != nil || ip == saved.IP):
			p.log.Warn("DNS doesn't have this node's new address: telling it to the other nodes directly", "name", host,
				"before", saved.IP)
			p.guessedIP = true
			return anyOwnIP, nil
		case err != nil:
			p.log.Warn("this node's name doesn't resolve: using its last address. Check --advertise and DNS",
				"name", host, "address", saved.IP,
				"error", err)
			return saved.IP, nil
		}
		p.noteHost(host, ip)
		return ip, nil
	}

	// There is no saved address to fall back to.
	err = p.retry(func() (err error) {
		ip, err = p.lookUp(host, lookupWait)
		return err
	}, func(err error) {
		p.log.Warn("waiting for a host name to resolve: check the setting, and whether DNS works", "setting", flag, "name",
			host, "error", err)
	})
	if err != nil {
		return "", err
	}

	p.noteHost(host, ip)
	return ip, nil
}

// checkGuess stops the node if it has gossiped the wrong one of this machine's addresses. The right network interface
// may come up later than the node, and gossip can't change its address. checkGuess returns nil when ctx ends.
func (p *process) checkGuess(ctx context.Context) error {
	var right string
	known := p.guessedIP && wait.Until(ctx, retryEvery, func() bool {
		ip, _ := p.lookUp(p.host.Name, knownLookupWait) // like the next start, fall back to the saved address
		right = cmp.Or(ip, p.host.IP)
		return isLocal(right)
	})
	if guess, _, _ := net.SplitHostPort(p.addresses.Gossip); known && guess != right {
		return fmt.Errorf("this node has told the others that %s is at %s, but it is at %s: restart the node",
			p.host.Name, guess, right)
	}

	<-ctx.Done()
	return nil
}

// lookUp returns one address of a host. Like net.Listen, it prefers IPv4.
func (p *process) lookUp(host string, limit time.Duration) (string, error) {
	lookup := p.config.lookup
	if lookup == nil {
		lookup = net.DefaultResolver.LookupHost
	}

	ctx, cancel := context.WithTimeout(p.ctx, limit)
	defer cancel()
	ips, err := lookup(ctx, host)
	if len(ips) == 0 {
		return "", cmp.Or(err, errors.New("the host name has no IP address"))
	}

	firstIPv4 := slices.IndexFunc(ips, func(ip string) bool { return !strings.Contains(ip, ":") })
	return ips[max(firstIPv4, 0)], nil
}

// noteHost remembers an answer of DNS, if it is for the name at which other nodes reach this one.
func (p *process) noteHost(name, ip string) {
	if bound, _, _ := net.SplitHostPort(p.config.Gossip); name == cmp.Or(p.config.Advertise, bound) {
		p.host = membership.Host{Name: name, IP: ip, Local: isLocal(ip)}
	}
}

// saveHost saves the answer that noteHost has remembered, for the next start.
func (p *process) saveHost() error {
	return p.withSpace(func() error { return p.dir.Change(func(id *membership.Identity) { id.Host = p.host }) })
}

// isLocal reports whether ip is an address of this machine.
func isLocal(ip string) bool {
	conn, err := net.ListenPacket("udp", net.JoinHostPort(ip, "0"))
	if err == nil {
		conn.Close()
	}
	return !errors.Is(err, syscall.EADDRNOTAVAIL)
}
