package service

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"time"

	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/node/replica"
	"chorale/node/replica/registers"
	"chorale/raftfsm"
)

// A sign-in gives a browser a secret of its own, which stands for the caller's token until the sign-in ends. Users know
// it as a session. Each sign-in is a register, so all nodes accept it, and a sign-out ends it on all of them.

// DefaultSessionLifetime is the default of Options.SessionLifetime.
const DefaultSessionLifetime = 8 * time.Hour

const (
	// signInPrefix begins the secret of a sign-in. Then come its end, an underscore, and a random text.
	signInPrefix = secretPrefix + "session_"
	// endFormat sorts like the times. The key of a register has the end, and then the hash of the secret.
	endFormat = "20060102T150405"
	// maxSignInsPerPerson keeps one person from using up the memory that all members of a group share.
	maxSignInsPerPerson = 32
	// The leader deletes ended sign-ins after each sweepSignInsEvery, in atomic batches of at most signInsPerBatch.
	sweepSignInsEvery, signInsPerBatch = time.Minute, 100

	sessionEnded = "the session has ended, or its token was revoked: sign in again"
)

// signInRecord is the value of a sign-in's register.
type signInRecord struct {
	Caller access.Credential `json:"caller"`
	Person *person           `json:"person,omitempty"`
}

// SignInRequest is the request of SignIn.
type SignInRequest struct {
	// Login says that the caller's JWT comes straight from a login at the provider. Otherwise the sign-in ends no later
	// than the JWT, so that a stolen JWT can't be extended.
	Login bool
}

// SignedIn is the response of SignIn.
type SignedIn struct {
	// Secret works like the secret of a token. It is "" if the caller needs none.
	Secret string
}

// parseSignIn returns the validity of a sign-in with this secret. The sign-in may not exist.
func parseSignIn(secret string) *validity {
	text, _, _ := strings.Cut(strings.TrimPrefix(secret, signInPrefix), "_")
	ends, _ := time.Parse(endFormat, text) // no register has the key for a malformed time
	return &validity{ends: ends, signIn: registers.SignIns + ends.Format(endFormat) + "/" + access.HashSecret(secret)}
}

// signInValue returns an encoded signInRecord, or nil.
func (s *core) signInValue(key string) []byte {
	if r, _ := s.replica.State().Registers().Get(key); r.Version != 0 {
		return r.Value
	}
	return s.localSignIns.get(key)
}

// recognizeSignIn returns the caller for the secret of a sign-in. If this node doesn't know it yet, lookUp waits for
// the leader's newest message. That is enough, because the sign-in's result in the audit log follows its register.
func (s *core) recognizeSignIn(ctx context.Context, r *rule, secret string) (*Caller, error) {
	var record signInRecord
	until := parseSignIn(secret)
	caller, err := s.lookUp(ctx, r, func(p *access.Policy) *access.Token {
		if registers.Decode(s.signInValue(until.signIn), &record) != nil {
			return nil
		}
		return p.ByCredential(record.Caller)
	}, sessionEnded)
	if err != nil {
		return nil, err
	}

	if err := s.checkValidity(until); err != nil {
		return nil, err
	}
	caller.validity = until
	caller.name(record.Person)
	return caller, nil
}

// These rules record a sign-in and a sign-out in the audit log.
var (
	auditedSignIn  = rule{"SignIn", users, audited}
	auditedSignOut = rule{"SignOut", users, audited}
)

func (s *Caller) signIn(ctx context.Context, q *SignInRequest) (*SignedIn, error) {
	if s.token == access.Root {
		return &SignedIn{}, nil
	}
	if s.validity != nil && s.validity.signIn != "" { // a sign-out wouldn't end the copy
		return nil, fmt.Errorf("%w: a browser session can't be used to sign in again: sign in with a token",
			replica.ErrInvalid)
	}

	ends := s.replica.Clock().Time().Add(cmp.Or(s.options.SessionLifetime, DefaultSessionLifetime))
	if s.validity != nil && !q.Login && s.validity.ends.Before(ends) {
		ends = s.validity.ends
	}
	secret := signInPrefix + ends.UTC().Format(endFormat) + "_" + rand.Text()
	key := parseSignIn(secret).signIn
	value := registers.Encode(signInRecord{s.token.Credential(), s.person})

	err := s.ready()
	if err == nil {
		err = s.run(ctx, &auditedSignIn, nil, func(ctx context.Context) error {
			return s.writeSignIns(ctx, append([]message.Write{{Key: key, Value: value}}, s.surplusSignIns()...)...)
		})
	}
	if isKind(err, Unavailable) { // people need the console most in an outage, or when the registers are full
		s.log.Warn("the cluster couldn't store a browser's sign-in, so the sign-in is valid only on this node, "+
			"and may be missing from the audit log", "by", s.who, "from", s.address,
			"error", err)
		owner := s.token
		if s.person == nil { // a tenant can have many tokens
			owner = s.policy().Tenant(s.token)
		}
		s.localSignIns.add(localSignIn{key, value, owner.Identity()})
	} else if err != nil {
		return nil, err
	}
	return &SignedIn{Secret: secret}, nil
}

// surplusSignIns returns the deletions that make room for another sign-in of a person. They are those of the sign-ins
// that end first.
func (s *Caller) surplusSignIns() (own []message.Write) {
	if s.person == nil {
		return nil
	}

	field := append([]byte(`"subject":`), registers.Encode(s.person.Subject)...)
	for key, r := range s.replica.State().Registers().Below(registers.SignIns) {
		if bytes.Contains(r.Value, field) { // decoding all values would be slow, and quotes in other fields are escaped
			own = append(own, message.Write{Key: key})
		}
	}
	return own[:min(max(len(own)+1-maxSignInsPerPerson, 0), signInsPerBatch-1)]
}

// signOut ends the caller's sign-in, if it has one. No quota applies, so nobody can keep a user from signing out.
func (s *Caller) signOut(ctx context.Context, _ *struct{}) (*struct{}, error) {
	if s.validity == nil || s.validity.signIn == "" {
		return &struct{}{}, nil
	}

	s.localSignIns.remove(s.validity.signIn)
	if s.signInValue(s.validity.signIn) == nil { // a local sign-in has a register, too, if its write was only slow
		return &struct{}{}, nil
	}

	err := s.withAudit(ctx, &auditedSignOut, nil, func(ctx context.Context) error {
		return s.asNode().writeSignIns(ctx, message.Write{Key: s.validity.signIn})
	})
	if err == nil {
		_ = s.syncPolicy(ctx) // the sign-in has ended, even if this node learns that later
	}
	return &struct{}{}, err
}

// writeSignIns writes or deletes the registers of sign-ins.
func (s *Caller) writeSignIns(ctx context.Context, writes ...message.Write) error {
	var entries []message.Entry
	for _, w := range writes {
		entries = append(entries, w.Entry())
	}
	batch, err := encodeAtomicBatch(entries)
	if err != nil {
		return err
	}

	outcomes, err := s.submitAndWait(ctx, batch, withRegisters)
	if err == nil && outcomes[0].Kind != raftfsm.Stored {
		return s.unavailable(whyRegistersFull) // signIn then uses a local one
	}
	return err
}

// sweepSignIns deletes the registers of ended sign-ins while this node leads, until ctx ends.
func (s *core) sweepSignIns(ctx context.Context) {
	for wait.Sleep(ctx, sweepSignInsEvery) {
		if s.leads() {
			s.deleteEndedSignIns(ctx)
		}
	}
}

// deleteEndedSignIns gives up at the first error. The next sweep tries again.
func (s *core) deleteEndedSignIns(ctx context.Context) {
	now := registers.SignIns + s.replica.Clock().Time().UTC().Format(endFormat)
	var ended []message.Write
	for key := range s.replica.State().Registers().Below(registers.SignIns) {
		if key >= now {
			break
		}
		ended = append(ended, message.Write{Key: key})
	}

	for atomicBatch := range slices.Chunk(ended, signInsPerBatch) {
		if s.asNode().writeSignIns(ctx, atomicBatch...) != nil {
			return
		}
	}
}
