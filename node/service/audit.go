package service

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/node/replica"
	"chorale/raftfsm"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

// This file writes the audit log: JSON records in the topic _audit that say who has made which administrative call,
// and how it ended. Caller.run uses withAudit for each call with the trait audited. The node that the client has
// called makes the records, and the leader stores them.

const (
	// maxAuditedBytes limits the size of an administrative request, as JSON. It is large enough for a token
	// with the longest rights. A larger request is refused rather than shortened, so padding can't hide a
	// change from the audit log.
	maxAuditedBytes = 16 << 10
	// auditTimeout limits how long a node tries to store the result of a call.
	auditTimeout = 3 * time.Second
)

// secrets matches the secret of a token, and a JWT. A caller may send one by mistake instead of the token's name.
var secrets = regexp.MustCompile(secretPrefix + `(session_\w+_)?[A-Za-z0-9]{22,}|eyJ[\w-]+\.eyJ[\w-]+\.[\w-]{40,}`)

// auditRecord is the payload of a message in the audit log. Each call has two records with the same ID:
// the request and the result.
type auditRecord struct {
	ID     string  `json:"id"`
	Action string  `json:"action"`
	By     string  `json:"by"`
	Person *person `json:"person,omitempty"`
	// Tokens lists the caller's token and then its ancestors, or does that for each group of a person. A name can be
	// used again after a revocation, but an ID can't.
	Tokens  []auditToken    `json:"tokens,omitempty"`
	From    string          `json:"from"`
	Node    string          `json:"node"`
	Request json.RawMessage `json:"request,omitempty"`
	Result  string          `json:"result,omitempty"`
	Error   string          `json:"error,omitempty"`
	// Certificate is the fingerprint of the certificate that the caller has shown, even if it has sent a token too.
	Certificate string `json:"certificate,omitempty"`

	// A refused call has a single record, with these fields and without a request; see refusals.go.
	Refused    bool      `json:"refused,omitempty"`
	Protocol   string    `json:"protocol,omitempty"`
	Time       time.Time `json:"time,omitzero"`
	Suppressed uint64    `json:"suppressed,omitempty"` // further refusals that have no record

	erases bool // the record must not show the filter, not even in the text of an error
	// mayUseReserve lets the leader store the record while the disks are nearly full. No quota limits the records, so a
	// client that repeats any other call would fill the disk reserve.
	mayUseReserve bool
}

type auditToken struct {
	ID   access.ID `json:"id"`
	Name string    `json:"name"`
}

// auditTokens returns the value of auditRecord.Tokens. It names the caller even if its token has just been revoked.
func auditTokens(p *access.Policy, t *access.Token) (out []auditToken) {
	for _, t := range t.UnderlyingTokens() {
		for ; t != nil && t != access.Root; t = p.ByID(t.Parent) {
			if next := (auditToken{t.ID, t.Name}); !slices.Contains(out, next) {
				out = append(out, next)
			}
		}
	}
	return out
}

// keepsAudit reports whether there is an audit log. A cluster with neither TLS nor tokens has none.
func (s *core) keepsAudit() bool { return !s.options.Plaintext || s.policy().HasTokensOrQuotas() }

// audits reports whether this node records a call.
func (s *Caller) audits(r *rule) bool {
	return r.has(audited) && (s.keepsAudit() || r.has(changesAccess)) && !s.forwarded
}

// newRecord returns a record that names the caller.
func (s *Caller) newRecord(action string) auditRecord {
	return auditRecord{
		ID: rand.Text(), Action: action, By: s.who, Person: s.person, Tokens: auditTokens(s.policy(), s.token),
		From: s.address, Node: string(s.replica.ID()), Certificate: s.key.Fingerprint,
	}
}

// withAudit makes a call, and records it in the audit log. The request is stored first, so no call takes effect without
// a record. The exception is a Drain of this node, which runs even if its record can't be stored. This node may have
// missed a revocation, so the leader checks the caller's credentials again before storing the request.
func (s *Caller) withAudit(ctx context.Context, rule *rule, request any, call func(context.Context) error) error {
	request, erases := withoutErasedFilter(request)
	encoded, err := encodeRequest(request)
	if err != nil {
		return fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}

	r := s.newRecord(rule.name)
	r.Request = encoded
	r.erases = erases
	r.mayUseReserve = rule.has(onFullDisks) && s.token.Operates()
	switch err := s.record(ctx, r); {
	case err == nil:
	case isKind(err, Unauthenticated):
		return err
	case s.drainsItself(request): // a node that is cut off must be able to stop
		s.log.Warn("the audit log may lack a call: the request to drain this node couldn't be recorded, "+
			"but the node drains anyway", "action", r.Action, "by", r.By, "from", r.From, "error", err)
	case missedLeader(err):
		return err
	default:
		return s.unavailable("nothing was changed, because the audit log can't be written: " + err.Error())
	}

	err = s.checkValid()
	if err == nil {
		err = s.toError(call(ctx))
	}

	r.Request = nil
	s.recordResult(ctx, r, err)
	return err
}

// withoutErasedFilter returns what the audit log may keep of a request, and whether that is an erasure.
func withoutErasedFilter(request any) (_ any, erases bool) {
	if q, _ := request.(*api.DeleteRequest); q.GetErase() {
		return &api.DeleteRequest{UnlessDeletedSince: q.UnlessDeletedSince, Erase: true, Forgotten: q.Forgotten}, true
	}
	return request, false
}

// recordResult stores the second record of a call, even if the caller has given up. The result is nil or an *Error.
func (s *core) recordResult(ctx context.Context, r auditRecord, result error) {
	r.mayUseReserve = true // a call whose request is in the log also gets its result there
	r.Result = "OK"
	if e, ok := errors.AsType[*Error](result); ok {
		r.Result = string(e.Kind)
		if !r.erases {
			r.Error = fmt.Sprintf("%.500s", e)
		}
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), auditTimeout)
	defer cancel()
	if err := s.asNode().record(ctx, r); err != nil { // the call may have revoked the caller's token
		s.log.Warn("the audit log may lack the result of a call: the call has ended, but writing its result failed",
			"id", r.ID, "action", r.Action, "result", r.Result, "error", err)
	}
}

var errTooLargeToAudit = fmt.Errorf(
	"the request is too large for the audit log, which allows %s of JSON: split it into smaller ones",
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
func (s *Caller) record(ctx context.Context, r auditRecord) error {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	if err := e.Encode(r); err != nil {
		return err
	}

	q := &api.AuditRequest{
		Record: bytes.TrimSpace(b.Bytes()), Fingerprint: s.key.Fingerprint, Dispensable: !r.mayUseReserve,
	}
	for deadline := s.electionDeadline(); ; {
		_, err := s.audit(ctx, q)
		if errors.Is(err, replica.ErrNotLeader) {
			err = s.askLeader(ctx, "Audit", q, new(api.AuditResponse))
		}
		if err == nil || isKind(err, Unauthenticated) || s.life.Err() != nil || !awaitRetry(ctx, deadline) {
			return err
		}
	}
}

// audit stores a record if this node is the leader. It refuses a dispensable record while the disks are full.
func (s *core) audit(ctx context.Context, q *api.AuditRequest) (*api.AuditResponse, error) {
	if len(q.Record) > message.MaxPayloadBytes {
		return nil, fmt.Errorf("%w: the audit record is too large: %d bytes", replica.ErrInvalid, len(q.Record))
	}
	if s.isRevoked(q.Fingerprint) {
		return nil, newError(Unauthenticated, api.ReasonRevoked, "your certificate was revoked", nil)
	}

	purpose := raftfsm.ForEmergencyAudit
	if q.Dispensable {
		purpose = raftfsm.ForMessages
	}
	return &api.AuditResponse{}, s.replica.AsLeader().Audit(ctx, q.Record, purpose)
}
