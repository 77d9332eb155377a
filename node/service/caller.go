package service

import (
	"context"
	"crypto/tls"
	"fmt"
	"strings"
	"time"

	"chorale/internal/access"
	"chorale/internal/wait"
	"chorale/node/admission/budget"
	"chorale/node/monitor"
	"chorale/node/service/openid"
	"chorale/node/service/usertoken"
)

// This file authenticates callers. It turns what an adapter has seen (a secret, a JWT or a client certificate) into a
// Caller with a token, which has the rights. Nodes get access.Root, the token with all rights. So do callers without
// credentials, if the node's options allow them.

// syncEvery limits how often a node asks the leader for new tokens. The node asks when a caller sends an unknown token.
const syncEvery = 100 * time.Millisecond

// monitorWait limits how long a request for the status or the metrics waits for the newest tokens.
const monitorWait = time.Second

// Credentials are what an adapter knows about a caller. The service decides what to believe.
type Credentials struct {
	// Authorization is "Bearer " and the secret of a token or a sign-in, or a JWT. It can be "".
	Authorization string
	// TLS is nil for a connection without TLS. Only a verified client certificate counts.
	TLS *tls.ConnectionState
	// Address is the caller's host:port, for the audit log and the console.
	Address string
	// Protocol is grpc or http, for the audit log.
	Protocol string
	// Clusters lists cluster IDs. A node refuses the caller unless each of them is its own.
	Clusters []string
	// Budget counts the memory of the request that has brought the credentials. If it is nil, nothing is counted.
	Budget *budget.Call

	// The remaining fields are for calls between nodes. They are ignored unless the caller turns out to be a node.

	// Forwarded says that the call must not be forwarded again.
	Forwarded bool
	// OnBehalf, if not nil, is an encoded access.Credential. The call has its rights, instead of the calling node's.
	OnBehalf []byte
	// CheckHello is nil if the caller has sent no Hello. It returns an error if the Hello is meant for another node.
	CheckHello func() error
}

// Caller is the authenticated party of a call. Only Service.Authenticate makes one: each call refuses a nil or zero
// Caller. It can make any number of calls, also concurrently. They fail once its token has expired or was revoked.
type Caller struct {
	*core

	// What the caller has proved. Each call checks again that these are still valid.
	token    *access.Token
	validity *validity          // nil unless the caller has a JWT or has signed in
	key      access.Certificate // of the connection; zero if the caller has shown none

	// secret signs user tokens. It is "" unless the caller has sent the secret of its token.
	secret string
	// endUser is true if the caller has sent a user token to this node, even one that is refused.
	endUser bool

	// How the audit log describes the caller.
	who      string
	person   *person // nil unless the OpenID Connect provider has vouched for the caller
	address  string
	protocol string

	// usage counts the work for the caller, and call the memory of its request.
	usage *monitor.UsageCounter
	call  *budget.Call

	// node is true if the caller is another node. If this node accepts connections without TLS, any caller can claim to
	// be a node.
	node      bool
	forwarded bool // another node has forwarded the call to this one
	sentHello bool // the call has the handshake that nodes send to each other
}

const anonymous = "anonymous"

// Authenticate identifies a caller, and checks that it may make the call that it has come for. An adapter must do that
// before it reads a request, which can be large. The error is an *Error.
func (s *Service) Authenticate(ctx context.Context, c Credentials, first Call) (_ *Caller, err error) {
	r := first.rules()
	known := new(Caller) // what is known of the caller so far
	defer func() { known.hideCluster(&err) }()
	defer s.finish(&err)
	defer s.recoverPanic(r.name, &err)

	known = s.unrecognized(c)
	defer func() {
		known.startCounting()
		known.noteRefusal(r.name, err)
	}()
	if err := known.checkKey(); err != nil {
		return nil, err
	}

	caller, err := s.recognize(ctx, c, r)
	if err != nil {
		return nil, err
	}
	caller.call = c.Budget
	caller.address = known.address
	caller.protocol = known.protocol
	caller.key = known.key
	caller.endUser = known.endUser
	caller.forwarded = caller.node && c.Forwarded
	caller.sentHello = c.CheckHello != nil
	known = caller
	caller.identify()

	if err := caller.checkAudience(r); err != nil {
		return nil, err
	}
	if err := caller.checkTarget(c); err != nil {
		return nil, err
	}
	if caller.endUser && !caller.call.CountUser() {
		return nil, errTooManyCalls
	}
	return caller, nil
}

// unrecognized returns a caller without a token, which can make no call.
func (s *core) unrecognized(c Credentials) *Caller {
	node := s.options.Plaintext || s.showsNode(c)
	return &Caller{
		core: s, address: c.Address, protocol: c.Protocol, key: keyOf(c.certificate()),
		forwarded: node && c.Forwarded, sentHello: node && c.CheckHello != nil, endUser: c.claimsUserToken(),
	}
}

// asNode returns a caller for what this node does with its own rights.
func (s *core) asNode() *Caller { return &Caller{core: s, token: access.Root, usage: s.ownUsage} }

// tenant returns the ID of the caller's tenant.
func (s *Caller) tenant() access.ID { return s.policy().Tenant(s.token).ID }

// checkTarget refuses a caller that wants another cluster or node.
func (s *Caller) checkTarget(c Credentials) error {
	for _, id := range c.Clusters {
		if err := s.sameCluster(id); err != nil {
			return err
		}
	}
	if s.node && c.CheckHello != nil {
		return c.CheckHello()
	}
	return nil
}

func unauthenticated(format string, args ...any) error {
	return newError(Unauthenticated, "UNAUTHENTICATED", fmt.Sprintf(format, args...), nil)
}

// recognize finds out who the caller is. A token takes precedence over a certificate.
func (s *core) recognize(ctx context.Context, c Credentials, r *rule) (*Caller, error) {
	cert := c.certificate()
	nodeCert := s.showsNode(c)

	switch {
	case c.Authorization != "":
		scheme, secret, _ := strings.Cut(c.Authorization, " ")
		if !strings.EqualFold(scheme, "Bearer") {
			return nil, unauthenticated(`the authorization header must be "Bearer" and a token`)
		}
		if keyID, ok := usertoken.KeyID(secret); ok {
			return s.recognizeUser(ctx, c.Budget, r, secret, keyID)
		}
		if openid.IsJWT(secret) {
			return s.recognizeJWT(ctx, c.Budget, r, secret)
		}
		if strings.HasPrefix(secret, signInPrefix) {
			return s.recognizeSignIn(ctx, r, secret)
		}
		return s.recognizeSecret(ctx, r, secret)
	case c.OnBehalf != nil && (nodeCert || s.options.Plaintext):
		credential := access.DecodeCredential(c.OnBehalf)
		if credential == nil {
			return nil, unauthenticated("the forwarded call has a malformed credential")
		}
		caller, err := s.lookUp(ctx, r, func(p *access.Policy) *access.Token { return p.ByCredential(*credential) },
			"the token was revoked, or its secret was replaced")
		if err != nil {
			return nil, err
		}
		caller.node = true
		return caller, nil
	case nodeCert:
		return &Caller{core: s, token: access.Root, who: "node " + cert.Subject.CommonName, node: true}, nil
	case cert != nil:
		name := cert.Subject.CommonName
		return s.lookUp(ctx, r, func(p *access.Policy) *access.Token { return p.ByCertificate(name) },
			fmt.Sprintf("the certificate of %q has no rights: "+
				"an administrator can grant them with chorale tokens create --certificate", name))
	case s.options.Plaintext || s.options.AllowAnonymous:
		return &Caller{core: s, token: access.Root, who: anonymous, node: s.options.Plaintext}, nil
	}
	return nil, unauthenticated(`this cluster requires a token or a client certificate: pass one to your client, ` +
		`set CHORALE_TOKEN for the chorale command, or send the header "Authorization: Bearer SECRET". ` +
		`See chorale tokens --help`)
}

func (s *core) recognizeSecret(ctx context.Context, r *rule, secret string) (*Caller, error) {
	caller, err := s.lookUp(ctx, r, func(p *access.Policy) *access.Token { return p.BySecret(secret) },
		"the token is unknown: it is mistyped, revoked, rotated, or from another cluster. "+
			"Use the token's current secret, not its name")
	if err != nil {
		return nil, err
	}
	caller.secret = secret
	return caller, nil
}

func (s *core) policy() *access.Policy {
	p, _ := s.replica.State().Access()
	return p
}

const useNodeCertificate = ". To inspect it, use a node's certificate (--tls-cert and --tls-key)"

// lookUp returns the caller that has a token. If there is no such token, the error has the text ifUnknown.
func (s *core) lookUp(
	ctx context.Context, r *rule, find func(*access.Policy) *access.Token, ifUnknown string,
) (*Caller, error) {
	if err := s.checkKnowsTokens(ctx, r); err != nil {
		return nil, err
	}

	t := find(s.policy())
	if t == nil { // the token may be so new that this node hasn't applied it yet
		if s.syncPolicy(ctx) != nil {
			text := "this node doesn't know the token, and can't ask the leader" + useNodeCertificate
			return nil, newError(Unavailable, "UNAVAILABLE", text, nil)
		}
		t = find(s.policy())
	}
	if t == nil {
		return nil, unauthenticated("%s", ifUnknown)
	}

	if err := s.checkExpiry(t); err != nil {
		return nil, expiredToken{err, t}
	}
	return &Caller{core: s, token: t, who: whoHas(t)}, nil
}

// whoHas returns the value of Caller.who for a caller with this token.
func whoHas(t *access.Token) string {
	if t.User() != "" {
		return "token " + t.Name + " (user " + t.User() + ")"
	}
	if t.CommonName() != "" {
		return "token " + t.Name + " (" + t.CommonName() + ")"
	}
	return "token " + t.Name
}

// checkKnowsTokens returns an error unless this node's tokens are recent enough for a call. A node that is still
// catching up can't trust its tokens, because an entry that it hasn't applied yet may revoke one of them.
func (s *core) checkKnowsTokens(ctx context.Context, r *rule) error {
	var knows bool
	switch {
	case s.replica.CaughtUp():
		knows = true
	case r.has(allowsStale): // this is safe, because the reader only sees messages from before the revocation
		knows = s.replica.ServesStale()
	case r.has(monitorsNode): // a new node has applied the log long before it has all files
		ctx, cancel := context.WithTimeout(ctx, monitorWait)
		defer cancel()
		knows = s.replica.ServesStale() || s.syncPolicy(ctx) == nil
	}

	if !knows {
		text := "this node can't check tokens until it is ready: " + s.replica.Readiness().Text + useNodeCertificate
		return newError(Unavailable, "UNAVAILABLE", text, nil)
	}
	return nil
}

// syncPolicy waits until this node knows all tokens that were created before the call. Concurrent callers
// share one request to the leader.
func (s *core) syncPolicy(ctx context.Context) error {
	result := s.syncs.DoChan("", func() (any, error) {
		wait.Sleep(s.life, syncEvery)
		s.syncs.Forget("") // later callers need a later answer
		return nil, s.replica.Sync(s.life)
	})

	select {
	case r := <-result:
		return r.Err
	case <-ctx.Done():
		return ctx.Err()
	}
}
