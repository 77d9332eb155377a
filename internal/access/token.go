// Package access defines who may do what: tokens, their rights per subtree, and quotas. A Policy holds all of them. It
// is part of the replicated state, so this package uses neither clocks nor randomness.
package access

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"chorale/internal/topic"
)

// All errors of this package wrap one of these.
var (
	ErrInvalid  = errors.New("invalid")
	ErrDenied   = errors.New("denied")
	ErrNotFound = errors.New("not found")
)

// ErrRevoked is the ErrDenied for a change whose Credential is no longer valid.
var ErrRevoked = fmt.Errorf("%w: the token was revoked, or its secret was replaced", ErrDenied)

// AuditTopic is the topic of the audit log. Only nodes can publish to it.
const AuditTopic = topic.Audit

const everything = "**"

// These constants limit the number and total size of one token's filters, so that the list of all tokens fits into one
// response.
const maxFilters, maxFilterBytes = 100, 2048

// Rights lists the filters that a token may use. Rights only add up: there is no rule that denies.
//
// To read a reserved topic, such as the audit log, a token needs a right that names it, or must be an Operator.
type Rights struct {
	Publish   []string `json:"publish,omitempty"`
	Subscribe []string `json:"subscribe,omitempty"`
	// Admin allows creating tokens and setting retention and quotas, as well as publishing and subscribing. The filter **
	// also allows operating the cluster.
	Admin []string `json:"admin,omitempty"`
	// Operate allows operating the cluster, except for what would reveal or delete messages.
	Operate bool `json:"operate,omitzero"`
}

// ID identifies a token. It is the index of the Raft entry that created the token, so it is never reused.
type ID uint64

// Token is an identity with rights. The tokens of a Policy are immutable and safe for concurrent use.
type Token struct {
	ID     ID     `json:"id,omitzero"`
	Parent ID     `json:"parent,omitzero"` // the token that created this one
	Name   string `json:"name,omitzero"`
	// Origin, if not 0, is the removed token whose producers this one has taken over; see successor.go.
	Origin ID `json:"origin,omitzero"`

	// Hash is the result of HashSecret. If it and Group are "", callers identify themselves with a client certificate
	// whose common name is Name, or begins like Name if that ends with a star.
	Hash string `json:"hash,omitzero"`
	// PublicKey verifies the user tokens that this token issues. Like Hash, it is derived from the secret.
	PublicKey string `json:"public_key,omitzero"`
	// OldSecrets also identify the token for a while, oldest first; see rotate.go.
	OldSecrets []OldSecret `json:"old_secrets,omitempty"`
	// Group, if not "", gives the rights to the members of this group of the identity provider; see ByGroups.
	Group string `json:"group,omitzero"`

	Expires int64 `json:"expires,omitzero"` // ns since 1970 UTC; 0 means never
	Rights  `json:"rights,omitzero"`

	// Quota limits this token and all its descendants together.
	Quota Quota `json:"quota,omitzero"`
	// QuotaOwner is the highest ancestor that has set the quota, or 0 for an operator. Tokens below it can
	// only tighten the quota.
	QuotaOwner ID `json:"quota_owner,omitzero"`

	rightsBytes int // the result of Rights.measure

	publish    *topic.Filters // nil if the token may publish nowhere
	commonName string         // the name in the caller's certificate, if the token is for many certificates (a fleet)
	person     *person        // nil unless the caller has used single sign-on
	user       *user          // nil unless the caller has a user token
	replaced   bool           // the caller has one of the OldSecrets
}

// Root has all rights and is the ancestor of all tokens. Nodes act as Root.
var Root = &Token{Rights: Rights{Admin: []string{everything}}}

// HashSecret returns what the cluster stores instead of a secret. Secrets are long and random, so a
// fast hash is enough.
func HashSecret(secret string) string {
	sum := sha256.Sum256([]byte(secret))
	return hex.EncodeToString(sum[:])
}

var validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._@-]{0,62}$`)

// Expired reports whether the token has expired at a time in ns since 1970 UTC.
func (t *Token) Expired(now int64) bool { return t.Expires != 0 && now >= t.Expires }

// prepare checks a token, and brings its filters into canonical form.
func (t *Token) prepare() error {
	if err := cmp.Or(t.checkGroup(), t.checkName()); err != nil {
		return err
	}

	if all := slices.Concat(t.Publish, t.Subscribe, t.Admin); len(all) > maxFilters ||
		len(strings.Join(all, "")) > maxFilterBytes {
		return fmt.Errorf("%w: a token can have at most %d filters with %d bytes in total: use wider filters",
			ErrInvalid, maxFilters, maxFilterBytes)
	}

	for _, list := range []*[]string{&t.Publish, &t.Subscribe, &t.Admin} {
		if len(*list) == 0 {
			continue
		}
		parsed, err := topic.ParseFilters(*list...)
		if err != nil {
			return fmt.Errorf("%w: %w", ErrInvalid, err)
		}
		*list = parsed.Canonical()
	}

	t.rightsBytes = t.measure()
	if t.isFleet() {
		return t.prepareFleet()
	}
	return t.compile()
}

// compile builds the set of filters for CheckPublish.
func (t *Token) compile() (err error) {
	if list := slices.Concat(t.Publish, t.Admin); len(list) > 0 {
		t.publish, err = topic.ParseFilters(list...)
	}
	return err
}

// CheckPublish returns an error unless the token may publish to a topic.
func (t *Token) CheckPublish(name string) error {
	if t == Root || (t.publish != nil && t.publish.Match(name)) {
		return nil
	}
	return t.deny("publish to", name, t.Publish)
}

// CheckSubscribe returns an error unless the token may read everything that the filters can match. A subscription
// that asks for too much is refused rather than narrowed to the allowed topics. Otherwise the client would miss
// messages without knowing it.
func (t *Token) CheckSubscribe(filters ...string) error {
	for _, f := range filters {
		if t.user != nil && topic.Reserved(f) {
			return denyReserved(f)
		}
		if !t.maySubscribe(f) {
			return t.deny("subscribe to", f, t.Subscribe)
		}
	}
	return nil
}

func (t *Token) maySubscribe(filter string) bool {
	return covers(t.Subscribe, filter) || t.Authority(filter) != ""
}

// CheckAdmin returns an error unless the token administers everything that the filters can match.
func (t *Token) CheckAdmin(filters ...string) error {
	for _, f := range filters {
		if t.Authority(f) == "" {
			return t.deny("administer", f, nil)
		}
	}
	return nil
}

// Authority returns one of the token's admin filters that covers the given filter, or "". It says how wide an
// administrator the token is there.
func (t *Token) Authority(filter string) string {
	if t.Operator() {
		return everything
	}

	if i := slices.IndexFunc(t.Admin, func(own string) bool { return topic.Covers(own, filter) }); i >= 0 {
		return t.Admin[i]
	}
	return ""
}

// OwnerAfterChange returns the owner that a limit on a filter has after the token has changed it. An owner is the
// Authority of the widest administrator who has set the limit, and is "" for a new limit. Any administrator of the
// filter may tighten the limit. Only an administrator of the owner may loosen or remove it.
func (t *Token) OwnerAfterChange(filter, owner string, loosens bool) (string, error) {
	if err := t.CheckAdmin(filter); err != nil {
		return "", err
	}

	if wider := t.Authority(cmp.Or(owner, filter)); wider != "" {
		return wider, nil
	}
	if loosens {
		return "", fmt.Errorf(
			"%w: an administrator of %s has set the limits of %s, so token %s can only tighten them: ask that administrator",
			ErrDenied, owner, filter, t.Name)
	}
	return owner, nil
}

// Operator reports whether the token administers the whole cluster.
func (t *Token) Operator() bool { return covers(t.Admin, everything) }

// Operates reports whether the token may operate the cluster. Unlike an Operator, it may have no right to any message.
func (t *Token) Operates() bool { return t.Operate || t.Operator() }

// Readable returns the filters that the token may subscribe to.
func (t *Token) Readable() []string {
	if t.Operator() {
		return topic.Everything()
	}
	return slices.Concat(t.Subscribe, t.Admin)
}

// Concerns reports whether a filter matches any topic that the token has a right to. A token sees only the retention
// policies and quotas that concern it. All of them concern a token that operates the cluster.
func (t *Token) Concerns(filter string) bool {
	overlaps := func(own string) bool { return topic.Overlap(own, filter) }
	return t.Operates() || slices.ContainsFunc(t.Admin, overlaps) || slices.ContainsFunc(t.Subscribe, overlaps) ||
		slices.ContainsFunc(t.Publish, overlaps)
}

func covers(rights []string, filter string) bool {
	return slices.ContainsFunc(rights, func(own string) bool { return topic.Covers(own, filter) })
}

func (t *Token) deny(verb, filter string, rights []string) error {
	if t.user != nil {
		return fmt.Errorf("%w: user %q may not %s %.200q: get a user token with that right",
			ErrDenied, t.user.name, verb, filter)
	}
	if rights = slices.Concat(rights, t.Admin); len(rights) == 0 {
		return fmt.Errorf("%w: token %s may not %s any topic: ask an administrator for another token",
			ErrDenied, t.Name, verb)
	}

	slices.Sort(rights)
	return fmt.Errorf("%w: token %s may not %s %.200q: it may only %s %.300s",
		ErrDenied, t.Name, verb, filter, verb, strings.Join(slices.Compact(rights), ", "))
}
