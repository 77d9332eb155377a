package rpc

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"math"

	"chorale/api"
	"chorale/internal/access"
	"chorale/node/replica"
)

// The calls in this file need the leader. Other nodes forward them.

// secretPrefix lets people and secret scanners recognize a secret.
const secretPrefix = "chorale_"

// newSecret returns a secret with at least 128 random bits, and its hash.
func newSecret() (secret, hash string) {
	secret = secretPrefix + rand.Text()
	return secret, access.HashSecret(secret)
}

func (s *Server) changeAccess(ctx context.Context, c access.Change) error {
	c.By = callerOf(ctx).Credential()
	return s.Replica.ChangeAccess(ctx, c)
}

// CreateToken implements api.AdminServer.
func (s *Server) CreateToken(ctx context.Context, q *api.CreateTokenRequest) (*api.TokenSecret, error) {
	r := q.GetRights()
	t := access.Token{Name: q.Name, Rights: access.Rights{Publish: r.GetPublish(), Subscribe: r.GetSubscribe(), Admin: r.GetAdmin()}}
	if q.TtlNanos < 0 {
		return nil, fmt.Errorf("%w: the lifetime of a token can't be negative", replica.ErrInvalid)
	}
	if now := s.Replica.Now().UnixNano(); q.TtlNanos > 0 {
		t.Expires = now + min(q.TtlNanos, math.MaxInt64-now)
	}
	out := new(api.TokenSecret)
	if !q.Certificate {
		out.Secret, t.Hash = newSecret()
	}
	if err := s.changeAccess(ctx, access.Change{Create: &t}); err != nil {
		return nil, uncertain(err)
	}
	return out, nil
}

// RotateToken implements api.AdminServer.
func (s *Server) RotateToken(ctx context.Context, q *api.TokenName) (*api.TokenSecret, error) {
	secret, hash := newSecret()
	if err := s.changeAccess(ctx, access.Change{Rotate: &access.Rotation{Name: q.Name, Hash: hash}}); err != nil {
		return nil, uncertain(err)
	}
	return &api.TokenSecret{Secret: secret}, nil
}

// RevokeToken implements api.AdminServer.
func (s *Server) RevokeToken(ctx context.Context, q *api.TokenName) (*api.RevokeTokenResponse, error) {
	return &api.RevokeTokenResponse{}, uncertain(s.changeAccess(ctx, access.Change{Revoke: q.Name}))
}

// ListTokens implements api.AdminServer.
func (s *Server) ListTokens(ctx context.Context, _ *api.ListTokensRequest) (*api.ListTokensResponse, error) {
	if _, err := s.Replica.LeaderEnd(ctx); err != nil {
		return nil, err
	}
	p, out := s.policy(), new(api.ListTokensResponse)
	for _, t := range p.Tokens(callerOf(ctx).Token) {
		out.Tokens = append(out.Tokens, describeToken(p, t))
	}
	return out, nil
}

func describeToken(p *access.Policy, t *access.Token) *api.Token {
	return &api.Token{
		Name: t.Name, Parent: cmp.Or(p.ByID(t.Parent), access.Root).Name, ExpireTime: t.Expires, Certificate: t.Hash == "" && t != access.Root,
		Rights: &api.Rights{Publish: t.Publish, Subscribe: t.Subscribe, Admin: t.Admin}, Id: uint64(t.ID),
	}
}
