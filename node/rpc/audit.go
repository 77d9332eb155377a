package rpc

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"regexp"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/node/replica"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

const (
	// maxAuditedBytes limits the size of an administrative request, as JSON. It is large enough for a token with the longest
	// rights. A larger request is refused rather than shortened, so padding can't hide a change from the audit log.
	maxAuditedBytes = 16 << 10
	// auditTimeout limits how long a node tries to store the result of a call.
	auditTimeout = 3 * time.Second
)

// secrets matches the secret of a token. A caller may send one by mistake instead of the token's name.
var secrets = regexp.MustCompile(secretPrefix + `[A-Z2-7]{26,}`)

// auditRecord is the payload of a message in the audit log. Each call has two records with the same ID:
// the request and the result.
type auditRecord struct {
	ID     string `json:"id"`
	Action string `json:"action"`
	By     string `json:"by"`
	// Tokens lists the caller's token and then its ancestors. A name can be used again after a revocation, but an ID can't.
	Tokens  []auditToken    `json:"tokens,omitempty"`
	From    string          `json:"from"`
	Node    string          `json:"node"`
	Request json.RawMessage `json:"request,omitempty"`
	Result  string          `json:"result,omitempty"`
	Error   string          `json:"error,omitempty"`
}

type auditToken struct {
	ID   access.ID `json:"id"`
	Name string    `json:"name"`
}

// auditTokens returns the value of auditRecord.Tokens. It names the caller even if its token has just been revoked.
func auditTokens(p *access.Policy, t *access.Token) (out []auditToken) {
	for ; t != nil && t != access.Root; t = p.ByID(t.Parent) {
		out = append(out, auditToken{t.ID, t.Name})
	}
	return out
}

// audits reports whether this node records a call. A cluster with neither TLS nor tokens keeps no audit log.
func (s *Server) audits(ctx context.Context, method string) bool {
	secured := !s.Plaintext || !s.policy().IsZero() || methods[method].access
	return methods[method].audit && secured && !forwarded(ctx)
}

// audited makes a call, and records it if it is administrative. The request is stored first, so no call takes effect without a
// record. The exception is a Drain of this node, which runs even if its record can't be stored. This node may have missed a revocation, so the
// leader checks the caller's token again before storing the request.
func (s *Server) audited(ctx context.Context, method string, request any, call func(context.Context) error) (err error) {
	if !s.audits(ctx, method) {
		return call(ctx)
	}
	c := callerOf(ctx)
	r := auditRecord{ID: rand.Text(), Action: path.Base(method), By: c.who, Node: string(s.Replica.ID())}
	r.Tokens = auditTokens(s.policy(), c.Token)
	if p, ok := peer.FromContext(ctx); ok {
		r.From = p.Addr.String()
	}
	if r.Request, err = encodeRequest(request); err != nil {
		return fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	switch err := s.record(ctx, r); {
	case err == nil:
	case status.Code(err) == codes.Unauthenticated:
		return err
	case s.drainsItself(request): // a node that is cut off must be able to stop
		s.Log.Warn("the audit log may lack a call", "action", r.Action, "by", r.By, "from", r.From, "error", err)
	case missedLeader(err):
		return err
	default:
		return s.unavailable("nothing was changed, because the audit log can't be written: " + status.Convert(err).Message())
	}
	if err = s.checkValid(s.policy(), c.Token); err == nil {
		err = s.toStatus(call(ctx))
	}
	r.Request, r.Result, r.Error = nil, status.Code(err).String(), fmt.Sprintf("%.500s", status.Convert(err).Message())
	late, cancel := context.WithTimeout(context.WithoutCancel(ctx), auditTimeout)
	defer cancel()
	late = context.WithValue(late, callerKey{}, caller{Token: access.Root}) // the call may have revoked the caller's token
	if failed := s.record(late, r); failed != nil {
		s.Log.Warn("the audit log may lack the result of a call", "id", r.ID, "action", r.Action, "result", r.Result, "error", failed)
	}
	return err
}

var errTooLargeToAudit = fmt.Errorf("the request is too large for the audit log, which allows %s of JSON: split it into smaller ones",
	message.Size(maxAuditedBytes))

func encodeRequest(request any) (json.RawMessage, error) {
	m, ok := request.(proto.Message)
	if !ok { // a stream
		return json.RawMessage("{}"), nil
	}
	if proto.Size(m) > maxAuditedBytes { // don't even encode it
		return nil, errTooLargeToAudit
	}
	b, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(m)
	if len(b) > maxAuditedBytes { // escapes can make a text six times as long
		return nil, errTooLargeToAudit
	}
	if secrets.Match(b) {
		return nil, errors.New("the request contains the secret of a token: use the token's name instead")
	}
	return b, err
}

// record appends to the audit log. It retries during an election, so a record can appear twice.
func (s *Server) record(ctx context.Context, r auditRecord) error {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	if err := e.Encode(r); err != nil {
		return err
	}
	q := &api.AuditRequest{Record: bytes.TrimSpace(b.Bytes())}
	for deadline := time.Now().Add(electionRounds * s.ElectionTimeout); ; {
		none, err := s.Audit(ctx, q)
		if errors.Is(err, replica.ErrNotLeader) {
			_, err = s.askLeader(ctx, api.Peer_Audit_FullMethodName, q, none)
		}
		if err == nil || status.Code(err) == codes.Unauthenticated || s.life.Err() != nil || time.Now().After(deadline) || !wait.Sleep(ctx, electionPoll) {
			return err
		}
	}
}

// Audit implements api.PeerServer. It needs the leader.
func (s *Server) Audit(ctx context.Context, q *api.AuditRequest) (*api.AuditResponse, error) {
	if len(q.Record) > message.MaxPayloadBytes {
		return nil, fmt.Errorf("%w: the audit record is too large: %d bytes", replica.ErrInvalid, len(q.Record))
	}
	return &api.AuditResponse{}, s.Replica.Audit(ctx, q.Record)
}
