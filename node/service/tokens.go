package service

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"math"
	"math/big"

	"chorale/api"
	"chorale/internal/access"
	"chorale/node/replica"
	"chorale/node/service/usertoken"
)

// This file creates, rotates, revokes and lists tokens. The cluster stores only the hash of a secret, so the caller
// sees the secret once. A token is a child of the one that has created it, and is revoked with its parent. All calls
// but GetCaller need the leader, and other nodes forward them.

// secretPrefix lets people and secret scanners recognize a secret.
const secretPrefix = "chorale_"

// newSecret returns a secret with 128 random bits, and its hash. It has 30 characters.
func newSecret() (secret, hash string) {
	number := [17]byte{1} // so that it always has 22 digits
	rand.Read(number[1:])
	secret = secretPrefix + new(big.Int).SetBytes(number[:]).Text(62)
	return secret, access.HashSecret(secret)
}

// changeAccess commits a change of tokens, quotas or certificates in the caller's name. If its outcome is unknown,
// uncertain converts the error, so that clients don't repeat the call.
func (s *Caller) changeAccess(ctx context.Context, c access.Change) error {
	c.By = s.token.Credential()
	if isDryRun(ctx) {
		_, err := s.policy().Apply(math.MaxUint64, c) // the index would become the ID of a new token
		return err
	}
	return s.replica.AsLeader().ChangeAccess(ctx, c)
}

// Without TLS, a node can't tell other nodes from clients, so it can't require a token of anybody.
var errTokensNeedTLS = newError(Refused, "REFUSED", "no token was created, because it would protect nothing: "+
	"this node has no TLS, so it gives all rights to clients without a token. Set up TLS (see chorale certs --help). "+
	"To try tokens without protection, use chorale dev, or start all nodes with --allow-anonymous", nil)

func (s *Caller) createToken(ctx context.Context, q *api.CreateTokenRequest) (*api.TokenSecret, error) {
	if s.options.RefuseTokens {
		return nil, errTokensNeedTLS
	}

	r := q.GetRights()
	t := access.Token{
		Name: q.Name,
		Rights: access.Rights{
			Publish: r.GetPublish(), Subscribe: r.GetSubscribe(), Admin: r.GetAdmin(), Operate: r.GetOperate(),
		},
	}
	if err := s.checkSpelling(t.Rights.Filters()...); err != nil {
		return nil, err
	}

	ttl := int64(q.Ttl.AsDuration())
	if ttl < 0 {
		return nil, fmt.Errorf("%w: the lifetime of a token can't be negative", replica.ErrInvalid)
	}
	now := s.replica.Clock().Time().UnixNano()
	if ttl > 0 {
		t.Expires = now + min(ttl, math.MaxInt64-now)
	}

	out := new(api.TokenSecret)
	if q.Certificate && q.Group != "" {
		return nil, fmt.Errorf("%w: a token can give rights to client certificates (--certificate) or to an OpenID Connect "+
			"group (--group), not to both: create two tokens", replica.ErrInvalid)
	}
	t.Group = q.Group
	if !q.Certificate && q.Group == "" {
		out.Secret, t.Hash = newSecret()
		t.PublicKey = usertoken.PublicKey(out.Secret)
	}

	if err := s.changeAccess(ctx, access.Change{Create: &t, Now: now}); err != nil {
		return nil, uncertain(err)
	}
	return out, nil
}

func (s *Caller) rotateToken(ctx context.Context, q *api.TokenName) (*api.TokenSecret, error) {
	secret, hash := newSecret()
	rotation := &access.Rotation{Name: q.Name, Hash: hash, PublicKey: usertoken.PublicKey(secret)}
	now := s.replica.Clock().Time().UnixNano()
	if err := s.changeAccess(ctx, access.Change{Rotate: rotation, Now: now}); err != nil {
		return nil, uncertain(err)
	}
	return &api.TokenSecret{Secret: secret}, nil
}

func (s *Caller) revokeToken(ctx context.Context, q *api.TokenName) (*api.RevokeTokenResponse, error) {
	out := new(api.RevokeTokenResponse)
	family := map[access.ID]bool{}
	for _, t := range s.policy().Tokens(s.token) { // parents come first
		if t.Name == q.Name || family[t.Parent] {
			family[t.ID] = true
			out.Revoked = append(out.Revoked, t.Name)
		}
	}
	return out, uncertain(s.changeAccess(ctx, access.Change{Revoke: q.Name}))
}

func (s *Caller) listTokens(ctx context.Context, _ *api.ListTokensRequest) (*api.ListTokensResponse, error) {
	// This fails on a follower, which then forwards the call. So the list has all acknowledged changes.
	if err := s.replica.Raft().ConfirmRead(ctx); err != nil {
		return nil, err
	}

	p := s.policy()
	out := new(api.ListTokensResponse)
	for _, t := range p.Tokens(s.token) {
		out.Tokens = append(out.Tokens, describeToken(p, t))
	}
	return out, nil
}

func describeToken(p *access.Policy, t *access.Token) *api.Token {
	return &api.Token{
		Name:        t.Name,
		Parent:      cmp.Or(p.ByID(t.Parent), access.Root).Name,
		ExpireTime:  api.Timestamp(t.Expires),
		Certificate: t.ForCertificate(),
		Group:       t.Group,
		Rights:      &api.Rights{Publish: t.Publish, Subscribe: t.Subscribe, Admin: t.Admin, Operate: t.Operate},
		Id:          uint64(t.ID),
	}
}

func (s *Caller) getCaller(_ context.Context, _ *api.GetCallerRequest) (*api.Token, error) {
	caller := describeToken(s.policy(), s.token)
	if s.person != nil {
		caller.Subject, caller.Person = s.person.Subject, s.person.Name
	}
	return caller, nil
}
