package client

import (
	"context"
	"fmt"
	"slices"
	"time"
	"unicode/utf8"

	"chorale/api"
)

// UserTokenOptions say what an end user may read, and for how long. Experimental.
type UserTokenOptions struct {
	// Subscribe has at least one filter. The client's own token must be allowed to subscribe to each.
	Subscribe []string
	// TTL is how long the token is valid: at most 24 hours, and no longer than the client's token. 0 means 15 minutes.
	TTL time.Duration
}

// UserToken lets an end user read some of the topics of its issuer. Experimental.
type UserToken struct {
	// Token is a JWT, which the user's client takes in place of a secret.
	Token string
	// Expires is a time of the cluster's clock.
	Expires time.Time
}

// IssueUserToken returns a short-lived token with which an end user can only read. The user's name has 1 to 255 bytes,
// without * and /. The cluster stores nothing, so there can be any number of users. They share the quotas of the
// client's token, and their tokens end when that is rotated or revoked. See docs/how-to/end-users.md.
//
// The error is ErrDenied if the client lacks a right, or doesn't use the secret of a token. Experimental.
func (c *Client) IssueUserToken(ctx context.Context, user string, o UserTokenOptions) (UserToken, error) {
	for _, text := range slices.Concat([]string{user}, o.Subscribe) {
		if !utf8.ValidString(text) { // protobuf can't encode it
			return UserToken{}, fmt.Errorf("%w: %.70q isn't UTF-8", ErrInvalid, text)
		}
	}

	issued, err := api.NewAdminClient(c.Conn()).IssueUserToken(ctx, &api.IssueUserTokenRequest{
		User: user, Subscribe: o.Subscribe, Ttl: api.Duration(o.TTL),
	})
	if err != nil {
		return UserToken{}, err
	}
	return UserToken{Token: issued.Token, Expires: api.Time(issued.ExpireTime)}, nil
}
