package node

import (
	"context"
	"crypto/x509"
	"time"

	"chorale/internal/access"
	"chorale/internal/certs"
	"chorale/internal/wait"
	"chorale/node/transport/secure"
)

// This file applies the cluster's revoked certificates to the node's connections. The list is in the replicated state.
// A node accepts connections before it has replayed its log, so it also saves a copy in its data directory. See
// node/service/DESIGN.md.

// revocations returns the newest list that the node knows. After a restart, that is the saved one until the node has
// replayed its log.
func (p *process) revocations() *access.Revocations {
	r := p.opened.Load()
	if r == nil {
		return p.savedRevocations
	}
	return r.Revocations(p.savedRevocations)
}

func (p *process) isRevoked(fingerprint string) bool { return p.revocations().Has(fingerprint) }

// protocolNames are those of the audit log.
var protocolNames = map[secure.Service]string{
	secure.API: "grpc", secure.HTTP: "http", secure.Raft: "raft",
}

// refuseHandshake implements secure.Transport.Refused. Raft's port accepts connections before there is a service.
func (p *process) refuseHandshake(port secure.Service, address string, c *x509.Certificate, why error) {
	if s := p.serving.Load(); s != nil {
		s.RefuseHandshake(protocolNames[port], address, c, why)
	}
}

// watchRevocations closes the connections of each newly revoked certificate, and saves the list, until ctx ends.
func (p *process) watchRevocations(ctx context.Context) error {
	saved := p.savedRevocations
	warned := false
	for {
		_, changed := p.replica.State().Access()
		var retry <-chan time.Time
		if p.savedRevocations != nil && !p.replica.CaughtUp() { // catching up can change the list, too
			retry = time.After(retryEvery)
		}

		if list := p.revocations(); !list.Equal(saved) {
			p.tls.Recheck(time.Now())
			err := p.dir.SaveRevocations(list)
			if err == nil {
				saved = list
			} else if retry = time.After(retryEvery); !warned {
				p.tls.Log.Warn("can't save the revoked certificates: after a restart, "+
					"this node may accept them until it has replayed its log", "error", err)
			}
			warned = err != nil
		}

		select {
		case <-changed:
		case <-retry:
		case <-ctx.Done():
			return nil
		}
	}
}

// watchOwnCertificate keeps the cluster informed of this node's certificate, until ctx ends.
func (p *process) watchOwnCertificate(ctx context.Context) error {
	if p.tls.Store == nil {
		<-ctx.Done()
		return nil
	}

	var nextWarning time.Time
	for pause := watchEvery; wait.Sleep(ctx, pause); {
		c := p.tls.Store.Current().Certificate.Leaf
		if p.isRevoked(certs.Fingerprint(c)) && time.Now().After(nextWarning) {
			p.tls.Log.Error("this node's certificate was revoked, so the other nodes refuse it: "+
				"give it one with a new key", "file", p.config.TLS.Cert)
			nextWarning = time.Now().Add(repeatEvery)
		}

		if leader, _ := p.replica.Raft().Leader(); leader == "" {
			continue
		}
		call, cancel := context.WithTimeout(ctx, leaderWait)
		if err := p.service.ReportCertificate(call, c); err != nil {
			p.tls.Log.Debug("the cluster doesn't know this node's certificate yet", "error", err)
		}
		cancel()
		pause = certsEvery
	}
	return nil
}
