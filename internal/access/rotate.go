package access

import (
	"cmp"
	"fmt"
	"slices"
)

// A rotation gives a token a new secret. The token keeps its ID, and with it its producers, quota and children.
//
// The problem: the new secret exists only after the rotation, and a deployment takes a while to hand it to all
// processes. If the old one stopped at once, the service would stop too. A second token is no way out, because its
// producers are separate: the old and the new process would both publish, without fencing each other.
//
// The rule: a rotation can have a grace period, in which the earlier secrets still identify the token. It never makes
// an earlier secret last longer than it would have. So a rotation without a grace period ends all of them at once.
//
// For example, secret A is replaced by B at 10:00, with an hour of grace. The answer is lost, so the operator repeats
// the command at 10:05 and gets C. A works until 11:00, and B until 11:05.

// maxOldSecrets limits how many earlier secrets of one token can be in their grace periods.
const maxOldSecrets = 3

// Rotation gives a token a new secret. Its times are in ns since 1970 UTC.
type Rotation struct {
	Name      string `json:"name,omitzero"`
	Hash      string `json:"hash,omitzero"`
	PublicKey string `json:"public_key,omitzero"`

	// GraceEnd is when the earlier secrets stop working. 0 means at once. It needs feature level 2.
	GraceEnd int64 `json:"grace_end,omitzero"`
	// Expires, if not 0, replaces the token's expiry, even one that has passed. It needs feature level 2.
	Expires int64 `json:"expires,omitzero"`
}

// OldSecret is a secret that a rotation has replaced. It works until it expires, and is dropped by the next rotation.
type OldSecret struct {
	Hash      string `json:"hash,omitzero"`
	PublicKey string `json:"public_key,omitzero"`
	Expires   int64  `json:"expires,omitzero"` // never 0, and never after the token's
}

// withOldSecret returns the token that a caller with an old secret gets. It expires with that secret.
func (t *Token) withOldSecret(old OldSecret) *Token {
	own := *t
	own.Hash = old.Hash
	own.PublicKey = old.PublicKey
	own.Expires = old.Expires
	own.replaced = true
	return &own
}

// Replaced reports whether the caller has an old secret. Expires is then the end of its grace period.
func (t *Token) Replaced() bool { return t.replaced }

// Current returns t as the policy has it now, because a rotation can change when a secret expires. It returns t itself
// if t has no secret that the policy knows.
func (p *Policy) Current(t *Token) *Token { return cmp.Or(p.byHash[t.Hash], t) }

// Expiry returns when a credential that the policy accepts expires, in ns since 1970 UTC, or 0 for never.
func (p *Policy) Expiry(c Credential) int64 { return cmp.Or(p.byHash[c.Hash], p.ByID(c.ID)).Expires }

func (p *Policy) rotate(by *Token, r Rotation, now int64) (*Policy, error) {
	t, err := p.managed(by, r.Name)
	switch {
	case err != nil:
		return nil, err
	case !p.descends(&t, by): // otherwise an operator could take over a token that expires later than the operator's
		return nil, fmt.Errorf(
			"%w: token %s can be rotated only by itself or by one of its ancestors. You can revoke the token instead",
			ErrDenied, t.Name)
	case t.Group != "":
		return nil, fmt.Errorf("%w: token %s has no secret, because it belongs to a group", ErrInvalid, t.Name)
	case t.Hash == "":
		return nil, fmt.Errorf("%w: token %s has no secret, because it belongs to a client certificate", ErrInvalid, t.Name)
	case t.Expired(now) && r.Expires == 0:
		return nil, fmt.Errorf("%w: token %s has expired, so a new secret wouldn't work: "+
			"give it a new lifetime too, as in chorale tokens rotate %[2]s --ttl 90d", ErrInvalid, t.Name)
	}

	earlier := append(slices.Clone(t.OldSecrets), OldSecret{t.Hash, t.PublicKey, t.Expires})
	if r.Expires != 0 {
		t.Expires, err = p.renewedExpiry(by, &t, r.Expires, now)
		if err != nil {
			return nil, err
		}
	}

	t.OldSecrets = nil
	for _, old := range earlier {
		old.Expires = earliest(old.Expires, t.Expires, r.GraceEnd)
		if r.GraceEnd != 0 && old.Expires > now {
			t.OldSecrets = append(t.OldSecrets, old)
		}
	}
	if len(t.OldSecrets) > maxOldSecrets {
		return nil, fmt.Errorf("%w: token %s already has %d old secrets in their grace periods: "+
			"wait until one has ended, or rotate without a grace period to end all", ErrInvalid, t.Name, maxOldSecrets)
	}

	t.Hash = r.Hash
	t.PublicKey = r.PublicKey
	return p.replace(t), nil
}

// renewedExpiry returns when t expires if by gives it a new lifetime. No token outlives its parent.
func (p *Policy) renewedExpiry(by, t *Token, wanted, now int64) (int64, error) {
	parent := p.ByID(t.Parent)
	switch {
	case t.ID == by.ID:
		return 0, fmt.Errorf("%w: token %s can't change its own lifetime: ask the administrator who created it",
			ErrDenied, t.Name)
	case parent.Expired(now):
		return 0, fmt.Errorf("%w: token %s can't outlive its parent %s, which has expired: renew the parent first",
			ErrInvalid, t.Name, parent.Name)
	}

	expires := earliest(wanted, parent.Expires)
	for _, child := range p.tokens {
		if child.Parent == t.ID && !child.Expired(expires) {
			return 0, fmt.Errorf("%w: token %s would expire before its child %s: choose a longer lifetime, or keep "+
				"the current one", ErrInvalid, t.Name, child.Name)
		}
	}
	return expires, nil
}

// earliest returns the first of some expiry times, in which 0 means never.
func earliest(times ...int64) (first int64) {
	for _, t := range times {
		if first == 0 || (t != 0 && t < first) {
			first = t
		}
	}
	return first
}
