package admin

import (
	"context"
	"time"

	"chorale/api"
)

// Rights are lists of filters.
type Rights struct {
	Publish   []string
	Subscribe []string
	// Admin includes publishing and subscribing. The filter ** also allows operating the cluster.
	Admin []string
	// Operate allows operating the cluster, but neither reading nor deleting messages. Only the administrator of ** can
	// grant it.
	Operate bool
}

// TokenOptions describe a new token.
type TokenOptions struct {
	// Rights may only have filters that the client's own token administers.
	Rights Rights
	// TTL is how long the token is valid. 0 means as long as the client's own token, which is also the maximum.
	TTL time.Duration
	// Certificate gives the rights to the client certificates whose common name is the token's name, instead of
	// creating a secret. It needs the admin right for **. A name that ends with a star, such as sensor-*, stands for all
	// common names that begin like it. The level {name} in its rights then stands for the name of each certificate.
	// Such a token for a fleet is experimental.
	Certificate bool
	// Group, if not empty, gives the rights to the callers whose JWT names this group of the cluster's OpenID Connect
	// provider, instead of creating a secret. It needs the admin right for **. The rights of a caller's groups add up.
	Group string
}

// CreateToken creates a child of the client's token, and returns its secret. The cluster can't show the secret again.
// It is empty for a certificate or a group. The call is never repeated: after ErrUncertain, rotate the token if it
// exists.
func (a *Admin) CreateToken(ctx context.Context, name string, o TokenOptions) (secret string, err error) {
	r, err := a.stub.CreateToken(ctx, &api.CreateTokenRequest{
		Name: name,
		Rights: &api.Rights{
			Publish: o.Rights.Publish, Subscribe: o.Rights.Subscribe, Admin: o.Rights.Admin, Operate: o.Rights.Operate,
		},
		Ttl:         api.Duration(o.TTL),
		Certificate: o.Certificate,
		Group:       o.Group,
	})
	return r.GetSecret(), err
}

// RotateToken gives a token a new secret. All its earlier secrets stop working at once, so use it after a leak. The
// call is never repeated.
func (a *Admin) RotateToken(ctx context.Context, name string) (secret string, err error) {
	r, err := a.stub.RotateToken(ctx, &api.TokenName{Name: name})
	return r.GetSecret(), err
}

// Renewal describes a planned change of a token's secret.
type Renewal struct {
	// Grace is how long the earlier secrets still work, unless they would have ended sooner. 0 ends them at once.
	Grace time.Duration
	// TTL is how long the token is valid from now on, at most as long as its parent. Only an ancestor of the token can
	// set it. 0 keeps the expiry, which is ErrInvalid if the token has expired.
	TTL time.Duration
}

// RenewToken gives a token a new secret while its service keeps running. The token keeps its rights and its producers.
// The error is ErrRefused until all nodes are upgraded to feature level 2. The call is never repeated. After
// ErrUncertain, call it again: the secret in use keeps its grace period.
func (a *Admin) RenewToken(ctx context.Context, name string, r Renewal) (secret string, err error) {
	renewed, err := a.stub.RenewToken(ctx, &api.RenewTokenRequest{
		Name: name, Grace: api.Duration(r.Grace), Ttl: api.Duration(r.TTL),
	})
	return renewed.GetSecret(), err
}

// RevokeToken deletes a token and its descendants, and ends their open calls. The call is never repeated.
func (a *Admin) RevokeToken(ctx context.Context, name string) (*api.RevokeTokenResponse, error) {
	return a.stub.RevokeToken(ctx, &api.TokenName{Name: name})
}

// Tokens returns the client's token and its descendants, oldest first. The administrator of ** gets all tokens.
func (a *Admin) Tokens(ctx context.Context) (*api.ListTokensResponse, error) {
	return a.stub.ListTokens(ctx, &api.ListTokensRequest{})
}
