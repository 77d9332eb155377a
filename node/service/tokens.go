package service

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"math"
	"math/big"
	"slices"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/node/replica"
	"chorale/node/service/usertoken"
	"chorale/raftfsm"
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

	ttl := q.Ttl.AsDuration()
	if ttl < 0 {
		return nil, fmt.Errorf("%w: the lifetime of a token can't be negative", replica.ErrInvalid)
	}
	now := s.replica.Clock().Time().UnixNano()
	t.Expires = endAfter(now, ttl)

	// Below level 2, the new token would silently lose the producers of the one that it replaces.
	replaces := func(old *access.Token) bool { return old.Name == t.Name && old.Expired(now) }
	if !s.hasLevel(raftfsm.Level2) && slices.ContainsFunc(s.policy().Tokens(s.token), replaces) {
		if err := s.requireLevel(ctx, raftfsm.Level2, "renewing an expired token with its producers"); err != nil {
			return nil, err
		}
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

	change := access.Change{Create: &t, Now: now, KeepProducers: s.hasLevel(raftfsm.Level2)}
	if err := s.changeAccess(ctx, change); err != nil {
		return nil, uncertain(err)
	}
	return out, nil
}

func (s *Caller) rotateToken(ctx context.Context, q *api.TokenName) (*api.TokenSecret, error) {
	return s.rotate(ctx, access.Rotation{Name: q.Name}, s.replica.Clock().Time().UnixNano())
}

// renewToken is a call of its own, because an older node would ignore new fields of RotateToken. It would then end the
// old secret at once.
func (s *Caller) renewToken(ctx context.Context, q *api.RenewTokenRequest) (*api.TokenSecret, error) {
	grace, ttl := q.Grace.AsDuration(), q.Ttl.AsDuration()
	if grace < 0 || ttl < 0 {
		return nil, fmt.Errorf("%w: the grace period and the lifetime of a token can't be negative", replica.ErrInvalid)
	}
	if err := s.requireLevel(ctx, raftfsm.Level2, "a grace period or a new lifetime"); err != nil {
		return nil, err
	}

	now := s.replica.Clock().Time().UnixNano()
	return s.rotate(ctx, access.Rotation{Name: q.Name, GraceEnd: endAfter(now, grace), Expires: endAfter(now, ttl)}, now)
}

// rotate completes a rotation with a new secret, and commits it.
func (s *Caller) rotate(ctx context.Context, r access.Rotation, now int64) (*api.TokenSecret, error) {
	secret, hash := newSecret()
	r.Hash = hash
	r.PublicKey = usertoken.PublicKey(secret)
	if err := s.changeAccess(ctx, access.Change{Rotate: &r, Now: now}); err != nil {
		return nil, uncertain(err)
	}
	return &api.TokenSecret{Secret: secret}, nil
}

// endAfter returns the end of a period that begins now, in ns since 1970 UTC. It returns 0 if the period is 0.
func endAfter(now int64, period time.Duration) int64 {
	if period == 0 {
		return 0
	}
	return now + min(int64(period), math.MaxInt64-now)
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

	change := access.Change{Revoke: q.Name, KeepProducers: s.hasLevel(raftfsm.Level2)}
	return out, uncertain(s.changeAccess(ctx, change))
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
	var graceEnd int64
	for _, old := range t.OldSecrets {
		graceEnd = max(graceEnd, old.Expires)
	}

	return &api.Token{
		Name:         t.Name,
		Parent:       cmp.Or(p.ByID(t.Parent), access.Root).Name,
		ExpireTime:   api.Timestamp(t.Expires),
		GraceEndTime: api.Timestamp(graceEnd),
		Certificate:  t.ForCertificate(),
		Group:        t.Group,
		Rights:       &api.Rights{Publish: t.Publish, Subscribe: t.Subscribe, Admin: t.Admin, Operate: t.Operate},
		Id:           uint64(t.ID),
	}
}

func (s *Caller) getCaller(_ context.Context, _ *api.GetCallerRequest) (*api.Token, error) {
	caller := describeToken(s.policy(), s.token)
	if s.person != nil {
		caller.Subject, caller.Person = s.person.Subject, s.person.Name
	}
	return caller, nil
}
