package service

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"maps"
	"slices"
	"strings"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/certs"
	"chorale/node/replica"
	"chorale/raftfsm/members"

	"github.com/hashicorp/raft"
)

// This file revokes certificates, and tells operators which ones there are. A revocation names the fingerprint of the
// certificate's key, so it also covers a renewed certificate with the same stolen key. The revocations and the
// certificates of nodes are replicated. Those of clients are known only to the nodes to which they have connected.
// node/service/DESIGN.md has the reasons.

// maxRevokedAtOnce keeps a request within maxAuditedBytes.
const maxRevokedAtOnce = 50

// certificate returns the caller's verified certificate, or nil.
func (c Credentials) certificate() *x509.Certificate {
	if c.TLS == nil || len(c.TLS.VerifiedChains) == 0 {
		return nil
	}
	return c.TLS.VerifiedChains[0][0]
}

// showsNode reports whether the caller has shown a node's certificate.
func (s *core) showsNode(c Credentials) bool {
	return c.certificate() != nil && s.options.IsNode(c.TLS)
}

// keyOf returns the zero value for nil.
func keyOf(c *x509.Certificate) access.Certificate {
	if c == nil {
		return access.Certificate{}
	}
	return parseKey(certs.Describe(c))
}

// isRevoked reports whether the key with this fingerprint is revoked.
func (s *core) isRevoked(fingerprint string) bool {
	return fingerprint != "" && s.replica.Revocations(s.options.SavedRevocations).Has(fingerprint)
}

// checkKey returns an error if the caller's certificate is revoked.
func (s *Caller) checkKey() error {
	if !s.isRevoked(s.key.Fingerprint) {
		return nil
	}

	kind := Unauthenticated
	if s.sentHello { // the clients of that node may get this error, and must try another node
		kind = Unavailable
	}
	return newError(kind, api.ReasonRevoked,
		fmt.Sprintf("the certificate of %q was revoked: get one with a new key from an administrator", s.key.Name),
		map[string]string{api.FingerprintKey: s.key.Fingerprint})
}

// ReportCertificate tells the cluster that this node uses a certificate, unless the cluster knows that. The cluster
// can then revoke the certificate without its file, and refuses to lock this node out by accident.
func (s *Service) ReportCertificate(ctx context.Context, c *x509.Certificate) error {
	id, key := string(s.replica.ID()), keyOf(c)
	if s.policy().CertificateOf(id) == key {
		return nil
	}

	q := &api.RecordCertificateRequest{NodeId: id, Certificate: describeKey(key)}
	_, err := RecordCertificate.atLeader(ctx, s.asNode(), q)
	return err
}

func (s *Caller) recordCertificate(
	ctx context.Context, q *api.RecordCertificateRequest,
) (*api.RecordCertificateResponse, error) {
	if !members.ValidID(q.NodeId) {
		return nil, fmt.Errorf("%w: node ID %.70q", replica.ErrInvalid, q.NodeId)
	}
	used := &access.NodeCertificate{Certificate: parseKey(q.Certificate), Node: q.NodeId}
	return &api.RecordCertificateResponse{}, s.changeCertificates(ctx, access.CertificateChange{Use: used})
}

func (s *Caller) changeCertificates(ctx context.Context, c access.CertificateChange) error {
	return s.changeAccess(ctx, access.Change{Certificates: &c})
}

func (s *Caller) reinstateCertificate(
	ctx context.Context, q *api.ReinstateCertificateRequest,
) (*api.ReinstateCertificateResponse, error) {
	err := s.changeCertificates(ctx, access.CertificateChange{Reinstate: q.Fingerprint})
	return &api.ReinstateCertificateResponse{}, uncertain(err)
}

func (s *Caller) revokeCertificates(
	ctx context.Context, q *api.RevokeCertificatesRequest,
) (*api.RevokeCertificatesResponse, error) {
	if err := s.checkRevocation(q); err != nil {
		return nil, err
	}
	// This fails on a follower, which then forwards the call. So the checks below see the leader's state.
	if err := s.replica.Raft().ConfirmRead(ctx); err != nil {
		return nil, err
	}

	p := s.policy()
	known := s.knownCertificates()
	keys := namedKeys(p, q)
	if q.NodeId != "" && p.CertificateOf(q.NodeId) == (access.Certificate{}) {
		return nil, fmt.Errorf("certificate of node %.70q %w: see chorale certs list, or revoke the certificate's file",
			q.NodeId, access.ErrNotFound)
	}

	out := new(api.RevokeCertificatesResponse)
	change := access.CertificateChange{}
	for _, key := range keys {
		if err := p.CheckRevoke(s.token, key.Fingerprint); err != nil {
			return nil, err
		}
		c := known.add(key)
		if len(c.Members) > 0 && c.RevokeTime == nil && !q.Force {
			return nil, newError(Refused, "CERTIFICATE_IN_USE", fmt.Sprintf("the certificate of %q is in use by these members: "+
				"%s. Give them new certificates or remove them first. To cut them off now, use --force",
				c.Name, strings.Join(c.Members, ", ")), nil)
		}

		now := s.replica.Clock().Time().UnixNano()
		change.Revoke = append(change.Revoke, access.Revocation{Certificate: parseKey(c), Time: now})
		if !q.DryRun {
			c.RevokeTime = cmp.Or(c.RevokeTime, api.Timestamp(now))
		}
		out.Certificates = append(out.Certificates, c)
	}

	if q.DryRun {
		return out, nil
	}
	return out, s.changeCertificates(ctx, change)
}

// checkRevocation checks a request on the node that the client has called. Only that node sees the caller's
// certificate.
func (s *Caller) checkRevocation(q *api.RevokeCertificatesRequest) error {
	switch n := len(q.Certificates); {
	case n == 0 && q.NodeId == "":
		return fmt.Errorf("%w: nothing to revoke: name a certificate or a node (certificates or node_id)", replica.ErrInvalid)
	case n > maxRevokedAtOnce:
		return fmt.Errorf("%w: %d certificates: revoke at most %d at once", replica.ErrInvalid, n, maxRevokedAtOnce)
	case q.Force && !s.token.Operator():
		return fmt.Errorf("%w: only an administrator of ** may force a revocation: use a token with --admin '**', "+
			"or leave out --force", access.ErrDenied)
	}

	for _, key := range namedKeys(s.policy(), q) {
		if err := key.Check(); err != nil {
			return err
		}
		if key.Fingerprint == s.key.Fingerprint && !s.forwarded && !q.Force {
			return newError(Refused, "CERTIFICATE_IN_USE", fmt.Sprintf("you are using the certificate of %q for this call: "+
				"use a token or another certificate. To lock yourself out, use --force", s.key.Name), nil)
		}
	}
	return nil
}

// namedKeys returns each key of a request once.
func namedKeys(p *access.Policy, q *api.RevokeCertificatesRequest) (keys []access.Certificate) {
	add := func(key access.Certificate) {
		if !slices.ContainsFunc(keys, func(k access.Certificate) bool { return k.Fingerprint == key.Fingerprint }) {
			keys = append(keys, key)
		}
	}

	for _, c := range q.Certificates {
		add(parseKey(c))
	}
	for _, used := range p.NodeCertificates() {
		if used.Node == q.NodeId {
			add(used.Certificate)
		}
	}
	return keys
}

func parseKey(c *api.Certificate) access.Certificate {
	return access.Certificate{Fingerprint: c.GetFingerprint(), Name: c.GetName(), Expires: api.Nanos(c.GetExpireTime())}
}

func describeKey(key access.Certificate) *api.Certificate {
	return &api.Certificate{Fingerprint: key.Fingerprint, Name: key.Name, ExpireTime: api.Timestamp(key.Expires)}
}

// certificateSet holds descriptions by their fingerprints.
type certificateSet map[string]*api.Certificate

// add returns the description of a key, with all that is known about it.
func (set certificateSet) add(key access.Certificate) *api.Certificate {
	c := set[key.Fingerprint]
	if c == nil {
		c = describeKey(key)
		set[key.Fingerprint] = c
	}

	c.Name = cmp.Or(c.Name, key.Name)
	c.ExpireTime = api.Timestamp(max(api.Nanos(c.ExpireTime), key.Expires))
	return c
}

// addConnection remembers the connection of a description, unless the set has a later one.
func (set certificateSet) addConnection(seen *api.Certificate) {
	if c := set.add(parseKey(seen)); api.Nanos(seen.ConnectTime) > api.Nanos(c.ConnectTime) {
		c.ConnectTime, c.ConnectAddress = seen.ConnectTime, seen.ConnectAddress
	}
}

// knownCertificates returns the certificates of the replicated state, and those that have connected to this node.
func (s *core) knownCertificates() certificateSet {
	p := s.policy()
	set := certificateSet{}

	// A member uses only the certificate that it has reported last.
	newest := map[string]bool{}
	for _, used := range slices.Backward(p.NodeCertificates()) {
		c := set.add(used.Certificate)
		if !newest[used.Node] && s.isMember(used.Node) {
			c.Members = append(c.Members, used.Node)
		} else {
			c.FormerNodes = append(c.FormerNodes, used.Node)
		}
		newest[used.Node] = true
		slices.Sort(c.Members)
		slices.Sort(c.FormerNodes)
	}

	for _, r := range p.Revocations().List() {
		set.add(r.Certificate).RevokeTime = api.Timestamp(r.Time)
	}

	if s.options.Connected != nil {
		for _, seen := range s.options.Connected() {
			set.addConnection(seen)
		}
	}
	return set
}

// isMember also counts a removed node that is still in Raft's configuration, because the others may need its vote.
func (s *core) isMember(id string) bool {
	m, listed := s.replica.State().Members().Find(id)
	return (listed && !m.Removed) ||
		slices.ContainsFunc(s.replica.Raft().Servers(), func(r raft.Server) bool { return string(r.ID) == id })
}

// listCertificates handles ListCertificates. If another node asks, the answer has only the connections of this one.
func (s *Caller) listCertificates(
	ctx context.Context, q *api.ListCertificatesRequest,
) (*api.ListCertificatesResponse, error) {
	limit, err := checkList(q.Search, q.Limit)
	if err != nil {
		return nil, err
	}

	if !s.forwarded { // as in syncPolicy; without a leader, this node shows what it knows
		limited, cancel := context.WithTimeout(ctx, leaderTimeout)
		defer cancel()
		_ = s.replica.Sync(limited)
	}

	set := s.knownCertificates()
	out := new(api.ListCertificatesResponse)
	q = knownFields(q)
	q.Limit = limit
	askOthers(ctx, s, "ListCertificates", q, func(id string, answer *api.ListCertificatesResponse, err error) {
		if err != nil {
			out.SilentNodes = append(out.SilentNodes, id)
		}
		for _, seen := range answer.Certificates {
			set.addConnection(seen)
		}
		out.More = out.More || answer.More
	})
	slices.Sort(out.SilentNodes)

	for _, c := range slices.SortedFunc(maps.Values(set), compareCertificates) {
		texts := slices.Concat([]string{c.Name, c.Fingerprint}, c.Members, c.FormerNodes)
		switch {
		case !slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(text, q.Search) }):
		case s.forwarded && c.ConnectTime == nil:
		case certificateRank(c) < rankOfClients:
			out.Certificates = append(out.Certificates, c)
		case limit == 0:
			out.More = true
		default:
			out.Certificates = append(out.Certificates, c)
			limit--
		}
	}
	return out, nil
}

// rankOfClients puts the valid certificates of clients at the end of a list. Only they count towards its limit.
const rankOfClients = 3

func certificateRank(c *api.Certificate) int {
	switch {
	case len(c.Members) > 0:
		return 0
	case len(c.FormerNodes) > 0:
		return 1
	case c.RevokeTime != nil:
		return 2
	}
	return rankOfClients
}

func compareCertificates(a, b *api.Certificate) int {
	return cmp.Or(cmp.Compare(certificateRank(a), certificateRank(b)), slices.Compare(a.Members, b.Members),
		slices.Compare(a.FormerNodes, b.FormerNodes), b.RevokeTime.AsTime().Compare(a.RevokeTime.AsTime()),
		b.ConnectTime.AsTime().Compare(a.ConnectTime.AsTime()), cmp.Compare(a.Fingerprint, b.Fingerprint))
}
