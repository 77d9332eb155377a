package client

import (
	"context"
	"fmt"
	"slices"
	"time"
	"unicode/utf8"

	"chorale/api"
)

// UserTokenOptions say what an end user may do. There must be at least one filter, and the client's own token must have
// the same right to each.
type UserTokenOptions struct {
	// Publish and Subscribe are the filters that the user may publish and subscribe to.
	Publish, Subscribe []string
	// TTL is how long the token is valid: at most 24 hours, and no longer than the client's token. 0 means 15 minutes.
	TTL time.Duration
}

// UserToken gives an end user some of the rights of its issuer.
type UserToken struct {
	// Token is a JWT, which the user's client takes in place of a secret.
	Token string
	// Expires is a time of the cluster's clock.
	Expires time.Time
}

// IssueUserToken returns a short-lived token for an end user, whose name has 1 to 255 bytes. The cluster stores
// nothing, so there can be any number of users. They share the quotas of the client's token, and their tokens end when
// that is rotated or revoked. See docs/how-to/end-users.md.
//
// The error is ErrDenied if the client lacks a right, or doesn't use the secret of a token.
func (c *Client) IssueUserToken(ctx context.Context, user string, o UserTokenOptions) (UserToken, error) {
	for _, text := range slices.Concat([]string{user}, o.Publish, o.Subscribe) {
		if !utf8.ValidString(text) { // protobuf can't encode it
			return UserToken{}, fmt.Errorf("%w: %.70q isn't UTF-8", ErrInvalid, text)
		}
	}

	issued, err := api.NewAdminClient(c.Conn()).IssueUserToken(ctx, &api.IssueUserTokenRequest{
		User: user, Publish: o.Publish, Subscribe: o.Subscribe, Ttl: api.Duration(o.TTL),
	})
	if err != nil {
		return UserToken{}, err
	}
	return UserToken{Token: issued.Token, Expires: api.Time(issued.ExpireTime)}, nil
}
