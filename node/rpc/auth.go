package rpc

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"strconv"
	"strings"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/certs"
	"chorale/internal/wait"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
)

// onBehalfKey is the metadata key that names the caller's token in a forwarded call. Its value is ID:HASH.
const onBehalfKey = "chorale-on-behalf"

// syncEvery limits how often a node asks the leader for new tokens. The node asks when a caller sends an unknown token.
const syncEvery = 100 * time.Millisecond

// monitorWait limits how long a request for the status or the metrics waits for the newest tokens.
const monitorWait = time.Second

// expiryCheck is how often an open stream's token is compared with the cluster's time, which can jump.
const expiryCheck = time.Second

// caller is the client or node that makes a call.
type caller struct {
	*access.Token
	who string // for the audit log
	// node is true if the call comes from another node. If this node accepts connections without TLS, any caller can claim to
	// be a node.
	node bool
}

const anonymous = "anonymous"

type callerKey struct{}

// callerOf returns the caller that the interceptors have admitted. If ctx has none, it returns a caller without rights.
func callerOf(ctx context.Context) caller {
	if c, ok := ctx.Value(callerKey{}).(caller); ok {
		return c
	}
	return caller{Token: &access.Token{ID: ^access.ID(0)}}
}

// forwarded reports whether another node has forwarded the call to this one.
func forwarded(ctx context.Context) bool {
	return callerOf(ctx).node && header(ctx, api.ForwardedKey) != ""
}

// header returns a metadata value of the call, or "".
func header(ctx context.Context, key string) string {
	return strings.Join(metadata.ValueFromIncomingContext(ctx, key), ",")
}

// forward calls the leader with the rights of the caller, rather than those of this node.
func (s *Server) forward(ctx context.Context, leader raft.ServerID, method string, request, answer any) error {
	if c := callerOf(ctx); c.Token != access.Root {
		ctx = metadata.AppendToOutgoingContext(ctx, onBehalfKey, fmt.Sprintf("%d:%s", c.ID, c.Hash))
	}
	return s.Forward(ctx, leader, method, request, answer)
}

func unauthenticated(format string, args ...any) error {
	return api.Error(codes.Unauthenticated, "UNAUTHENTICATED", fmt.Sprintf(format, args...), nil)
}

// authenticate identifies the caller of a method. A token takes precedence over a certificate.
func (s *Server) authenticate(ctx context.Context, method string) (caller, error) {
	cert := clientCertificate(ctx)
	nodeCert := cert != nil && certs.IsNode(cert)
	if value := header(ctx, api.AuthorizationKey); value != "" {
		scheme, secret, _ := strings.Cut(value, " ")
		if !strings.EqualFold(scheme, "Bearer") {
			return caller{}, unauthenticated(`the authorization header must be "Bearer" and a token`)
		}
		return s.lookUp(ctx, method, func(p *access.Policy) *access.Token { return p.BySecret(secret) },
			"the token is unknown: it is mistyped, revoked, rotated, or from another cluster. Use the token's current secret, not its name")
	}
	number, hash, _ := strings.Cut(header(ctx, onBehalfKey), ":")
	if id, err := strconv.ParseUint(number, 10, 64); err == nil && (nodeCert || s.Plaintext) {
		credential := access.Credential{ID: access.ID(id), Hash: hash}
		c, err := s.lookUp(ctx, method, func(p *access.Policy) *access.Token { return p.ByCredential(credential) },
			"the token was revoked, or its secret was replaced")
		c.node = true
		return c, err
	}
	switch {
	case nodeCert:
		return caller{access.Root, "node " + cert.Subject.CommonName, true}, nil
	case cert != nil:
		name := cert.Subject.CommonName
		return s.lookUp(ctx, method, func(p *access.Policy) *access.Token { return p.ByCertificate(name) },
			fmt.Sprintf("the certificate of %q has no rights: an administrator can grant them with chorale token create --certificate", name))
	case s.Plaintext || s.AllowAnonymous:
		return caller{access.Root, anonymous, s.Plaintext}, nil
	}
	return caller{}, unauthenticated(`this cluster requires a token or a client certificate: set CHORALE_TOKEN, ` +
		`or send the header "Authorization: Bearer SECRET". See chorale token --help`)
}

// clientCertificate returns the verified certificate of the connection, or nil.
func clientCertificate(ctx context.Context) *x509.Certificate {
	if p, ok := peer.FromContext(ctx); ok {
		if info, ok := p.AuthInfo.(credentials.TLSInfo); ok && len(info.State.VerifiedChains) > 0 {
			return info.State.VerifiedChains[0][0]
		}
	}
	return nil
}

func (s *Server) policy() *access.Policy {
	p, _ := s.Replica.Policy()
	return p
}

// lookUp finds a caller's token. The argument "unknown" is the error text to return if the token doesn't exist.
func (s *Server) lookUp(ctx context.Context, method string, find func(*access.Policy) *access.Token, unknown string) (caller, error) {
	const useNodeCertificate = ". To inspect it, use a node's certificate (--tls-cert and --tls-key)"
	if !s.knowsTokens(ctx, method) {
		return caller{}, api.Error(codes.Unavailable, "UNAVAILABLE", "this node can't check tokens until it is ready: "+s.NotReady()+useNodeCertificate, nil)
	}
	t := find(s.policy())
	if t == nil { // the token may be so new that this node hasn't applied it yet
		if s.syncPolicy(ctx) != nil {
			return caller{}, api.Error(codes.Unavailable, "UNAVAILABLE", "this node doesn't know the token, and can't ask the leader"+useNodeCertificate, nil)
		}
		t = find(s.policy())
	}
	if t == nil {
		return caller{}, unauthenticated("%s", unknown)
	}
	return caller{Token: t, who: "token " + t.Name}, s.checkExpiry(t)
}

// knowsTokens reports whether this node's tokens are recent enough for a method. A node that is still catching up can't trust
// its tokens, because an entry that it hasn't applied yet may revoke one of them.
func (s *Server) knowsTokens(ctx context.Context, method string) bool {
	switch m := methods[method]; {
	case s.Replica.CaughtUp():
		return true
	case m.stale: // this is safe, because the reader only sees messages from before the revocation
		return s.Replica.ServesStale()
	case m.monitor: // a new node has applied the log long before it has all files
		ctx, cancel := context.WithTimeout(ctx, monitorWait)
		defer cancel()
		return s.Replica.ServesStale() || s.syncPolicy(ctx) == nil
	}
	return false
}

// syncPolicy waits until this node knows all tokens that were created before the call. Replica.Sync only waits for messages,
// but that is enough: each change of a token is followed by a message in the audit log. Concurrent callers share one request to
// the leader.
func (s *Server) syncPolicy(ctx context.Context) error {
	result := s.syncs.DoChan("", func() (any, error) {
		wait.Sleep(s.life, syncEvery)
		s.syncs.Forget("") // later callers need a later answer
		return nil, s.Replica.Sync(s.life)
	})
	select {
	case r := <-result:
		return r.Err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// checkExpiry compares a token's expiry with the cluster's time, so that all nodes agree even if one has a wrong clock.
func (s *Server) checkExpiry(t *access.Token) error {
	if t.Expires == 0 || !t.Expired(s.Replica.Now().UnixNano()) {
		return nil
	}
	end := time.Unix(0, t.Expires).UTC().Format(time.RFC3339)
	if !s.Replica.KnowsTime() { // the client must try another node
		return s.unavailable(fmt.Sprintf("token %s expired at %s by this node's clock, but no leader has confirmed the time", t.Name, end))
	}
	return unauthenticated("token %s expired at %s: ask an administrator for a new one", t.Name, end)
}

// checkValid returns an error if a token has expired, or was revoked or rotated.
func (s *Server) checkValid(p *access.Policy, t *access.Token) error {
	if p.ByCredential(t.Credential()) == nil {
		return unauthenticated("token %s was revoked, or its secret was replaced", t.Name)
	}
	return s.checkExpiry(t)
}

// awaitInvalid returns when the token is no longer valid, or ctx ends.
func (s *Server) awaitInvalid(ctx context.Context, t *access.Token) {
	for {
		p, changed := s.Replica.Policy()
		if ctx.Err() != nil || s.checkValid(p, t) != nil {
			return
		}
		var expired <-chan time.Time
		if t.Expires != 0 {
			expired = time.After(min(time.Unix(0, t.Expires).Sub(s.Replica.Now()), expiryCheck))
		}
		select {
		case <-changed:
		case <-expired:
		case <-ctx.Done():
		}
	}
}

// tokenWatch represents a goroutine that runs awaitInvalid. All streams of a token share one tokenWatch.
type tokenWatch struct {
	valid   context.Context
	end     context.CancelFunc
	streams int
}

// onInvalid calls f when the token is no longer valid. The caller must call stop once.
func (s *Server) onInvalid(t *access.Token, f func()) (stop func()) {
	s.watching.Lock()
	defer s.watching.Unlock()
	w := s.watches[t]
	if w == nil {
		w = &tokenWatch{}
		w.valid, w.end = context.WithCancel(context.Background())
		s.watches[t] = w
		go func() {
			defer w.end()
			s.awaitInvalid(w.valid, t)
		}()
	}
	w.streams++
	unhook := context.AfterFunc(w.valid, f)
	return func() {
		unhook()
		s.watching.Lock()
		defer s.watching.Unlock()
		if w.streams--; w.streams == 0 {
			w.end()
			delete(s.watches, t)
		}
	}
}

// guardedStream is a stream that sends nothing after its token has become invalid.
type guardedStream struct {
	grpc.ServerStream
	ctx   context.Context
	check func() error
}

func (g guardedStream) Context() context.Context { return g.ctx }

func (g guardedStream) SendMsg(m any) error {
	if err := g.check(); err != nil {
		return err
	}
	return g.ServerStream.SendMsg(m)
}

// whileValid runs a stream's handler, and stops it when the caller's token becomes invalid.
func (s *Server) whileValid(ctx context.Context, stream grpc.ServerStream, handle func(grpc.ServerStream) error) error {
	t := callerOf(ctx).Token
	check := func() error { return s.checkValid(s.policy(), t) }
	if t != access.Root {
		var cancel context.CancelFunc
		ctx, cancel = context.WithCancel(ctx)
		defer cancel()
		defer s.onInvalid(t, cancel)()
	}
	if err := handle(guardedStream{stream, ctx, check}); err != nil {
		return cmp.Or(check(), err)
	}
	return nil
}
