package web

import (
	"cmp"
	"net/http"
	"strings"
	"unicode/utf8"

	"chorale/api"
	"chorale/node/service"
)

// This file serves /v1/tokens, /v1/rotate and /v1/user-tokens. Only the response to a creation or a rotation has
// the token's secret.

// rightParameters lists the parameters that grant rights to a token. Each is a list of filters.
var rightParameters = []string{"publish", "subscribe", "admin"}

func (x *exchange) tokens() error {
	return x.replyObject(unary(x, service.ListTokens, &api.ListTokensRequest{}))
}

// tokenName returns the name in the path. It is valid UTF-8, so that protobuf can encode it for the leader.
func (x *exchange) tokenName() *api.TokenName {
	return &api.TokenName{Name: strings.ToValidUTF8(x.name, "?")}
}

// createToken creates a child of the caller's token. A token for a certificate, or for a group of users at the identity
// provider, has no secret.
func (x *exchange) createToken() error {
	certificate, err := x.flag("certificate")
	operate, operateErr := x.flag("operate")
	ttl, ttlErr := x.duration("ttl")
	dryRun, dryRunErr := x.flag("dry_run")
	if err := cmp.Or(err, operateErr, ttlErr, dryRunErr); err != nil {
		return err
	}
	for _, key := range rightParameters {
		for _, filter := range x.query[key] {
			if !utf8.ValidString(filter) {
				return invalid("%s = %.40q: want a filter in UTF-8", key, filter)
			}
		}
	}

	q := &api.CreateTokenRequest{
		Name: x.tokenName().Name, Ttl: api.Duration(ttl), Certificate: certificate, Group: x.text("group"),
		Rights: &api.Rights{
			Publish: x.query["publish"], Subscribe: x.query["subscribe"], Admin: x.query["admin"], Operate: operate,
		},
	}
	if dryRun {
		return x.done(unary(x, service.TryCreateToken, q))
	}

	secret, err := unary(x, service.CreateToken, q)
	if err != nil {
		return err
	}
	return x.replyJSON(http.StatusCreated, api.Object(secret))
}

func (x *exchange) rotateToken() error {
	grace, err := x.duration("grace")
	ttl, ttlErr := x.duration("ttl")
	dryRun, dryRunErr := x.flag("dry_run")
	if err := cmp.Or(err, ttlErr, dryRunErr); err != nil {
		return err
	}

	renewal := &api.RenewTokenRequest{Name: x.tokenName().Name, Grace: api.Duration(grace), Ttl: api.Duration(ttl)}
	switch renews := grace != 0 || ttl != 0; {
	case renews && dryRun:
		return x.done(unary(x, service.TryRenewToken, renewal))
	case renews:
		return x.replyObject(unary(x, service.RenewToken, renewal))
	case dryRun:
		return x.done(unary(x, service.TryRotateToken, x.tokenName()))
	}
	return x.replyObject(unary(x, service.RotateToken, x.tokenName()))
}

func (x *exchange) revokeToken() error {
	return x.replyObject(unary(x, service.RevokeToken, x.tokenName()))
}

func (x *exchange) issueUserToken() error {
	ttl, err := x.duration("ttl")
	if err != nil {
		return err
	}

	// The service refuses a name that isn't UTF-8. Repairing it could give two users the same name.
	return x.replyObject(unary(x, service.IssueUserToken, &api.IssueUserTokenRequest{
		User: x.query.Get("user"), Subscribe: x.query["subscribe"], Ttl: api.Duration(ttl),
	}))
}
