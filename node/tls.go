package node

import (
	"cmp"
	"context"
	"net"
	"slices"
	"time"

	"chorale/api"
	"chorale/internal/certs"
	"chorale/node/transport/secure"
)

const (
	certsEvery      = time.Second // how often the node reads its TLS files and checks open connections
	expiryWarnEvery = 24 * time.Hour
)

// tlsMode returns TLSMode or its default.
func (c Config) tlsMode() secure.Mode {
	if c.TLS == (certs.Files{}) {
		return secure.Off
	}
	return cmp.Or(c.TLSMode, secure.Require)
}

// acceptsPlaintext reports whether the node serves callers that don't use TLS.
func (c Config) acceptsPlaintext() bool { return c.tlsMode().AcceptsPlaintext() }

// validateTLS returns a *ConfigError if the TLS settings are incomplete, or if they open the node to
// the network by accident.
func (c Config) validateTLS() error {
	if !slices.Contains([]secure.Mode{"", secure.Allow, secure.Prefer, secure.Require}, c.TLSMode) {
		return &ConfigError{"tls-mode", string(c.TLSMode), "want one of allow, prefer, require"}
	}
	if c.TLS.CA == certs.SystemRoots {
		return &ConfigError{"tls-ca", c.TLS.CA,
			"want a file: a node must trust only the CA of its cluster, not the system's CAs"}
	}

	for _, f := range []struct{ key, path string }{
		{"tls-ca", c.TLS.CA}, {"tls-cert", c.TLS.Cert}, {"tls-key", c.TLS.Key}, {"gossip-key-file", c.TLS.GossipKeys},
	} {
		if f.path == "" && (c.TLSMode != "" || c.tlsMode() != secure.Off) {
			return &ConfigError{
				f.key, "", "want a file: TLS needs all of tls-ca, tls-cert, tls-key and gossip-key-file (see chorale certs --help)",
			}
		}
	}

	// Plain text is safe only on loopback.
	if c.Insecure || !c.acceptsPlaintext() {
		return nil
	}
	remedy := "set up TLS (see chorale certs --help)"
	if c.tlsMode() != secure.Off {
		remedy = "set --tls-mode require"
	}
	for _, l := range c.listeners() {
		if !api.Loopback(l.address) {
			return &ConfigError{
				l.key, l.address,
				"the node accepts plain text, so anyone who reaches this address would have all rights: " + remedy +
					", listen on 127.0.0.1, or set --insecure if you trust the network",
			}
		}
	}
	return nil
}

// openTLS loads the node's certificates and gossip keys, if it has any.
func (p *process) openTLS() (err error) {
	p.tls = &secure.Transport{Mode: p.config.tlsMode(), Log: p.log.Named("tls")}
	p.tls.Revoked = p.isRevoked
	p.tls.Refused = p.refuseHandshake
	if p.tls.Mode != secure.Off {
		p.tls.Store, err = certs.Open(p.config.TLS)
	}
	return err
}

// gossipKeys returns nil if the node has no TLS.
func (p *process) gossipKeys() [][]byte {
	if p.tls.Store == nil {
		return nil
	}
	return p.tls.Store.Current().GossipKeys
}

// watchTLS applies changes of the TLS files, and watches for expiry, until ctx ends.
func (p *process) watchTLS(ctx context.Context) error {
	store, log := p.tls.Store, p.tls.Log
	if store == nil {
		<-ctx.Done()
		return nil
	}

	if p.service != nil { // a refused node has none
		p.service.Metrics().AddGauge("tls_certificate_expiry_timestamp_seconds",
			"Unix time at which this node's certificate or its CA expires.",
			func() float64 { return float64(store.Current().Expires.Unix()) })
	}

	tick := time.Tick(certsEvery)
	var applied *certs.Set
	var nextWarning time.Time
	for {
		set := store.Current()
		now := time.Now()

		// TLS checks a certificate only in the handshake. Recheck closes the connections whose peer's is no longer valid.
		p.tls.Recheck(now)
		if set != applied {
			if err := p.gossip.SetKeys(set.GossipKeys); err != nil {
				return err
			}
			p.reportCertificate(set)
			applied = set
			nextWarning = now
		}

		switch left := set.Expires.Sub(now); {
		case now.Before(nextWarning):
		case left <= 0:
			log.Error("this node's certificate or its CA has expired, so others refuse it: renew it", "file", p.config.TLS.Cert)
			nextWarning = now.Add(repeatEvery)
		case set.ExpiresSoon(now):
			log.Warn("this node's certificate or its CA expires soon: renew it", "file", p.config.TLS.Cert, "expires",
				set.Expires.Format(time.RFC3339))
			nextWarning = now.Add(min(left, expiryWarnEvery))
		}

		var err error
		select {
		case <-ctx.Done():
			return nil
		case <-tick:
			err = store.Poll()
		case <-p.reloadTLS:
			err = store.Reload()
		}
		if err != nil {
			log.Warn("can't load the changed TLS files, so the node keeps the previous ones", "error", err)
		}
	}
}

func (p *process) reportCertificate(set *certs.Set) {
	c := set.Certificate.Leaf
	p.tls.Log.Info("loaded the TLS files", "name", c.Subject.CommonName, "issuer", c.Issuer.CommonName,
		"expires", set.Expires.Format(time.RFC3339), "gossip-keys", len(set.GossipKeys))

	if host, _, _ := net.SplitHostPort(p.addresses.API); c.VerifyHostname(host) != nil {
		p.tls.Log.Warn("the certificate doesn't name the advertised host, so clients can't use that address: "+
			"add it with chorale certs node --host", "host", host)
	}
}
