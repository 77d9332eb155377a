package access

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"unicode/utf8"

	"chorale/internal/strictjson"
)

// This file has the part of the replicated Policy that concerns TLS certificates: the public keys that are revoked, and
// the keys that each node has used. The second list says which keys to revoke for a node.

const (
	// MaxRevocations limits the number of revoked keys. The cluster never forgets one by itself, because a renewed
	// certificate can have the same key.
	MaxRevocations = 10_000
	// The cluster remembers the newest keysPerNode keys of each node, and the newest maxNodeKeys of all nodes.
	keysPerNode, maxNodeKeys = 8, 2048
	// MaxCommonName limits the bytes of a common name, also as a level of a topic. X.509 allows 64 characters.
	MaxCommonName = 64 * utf8.UTFMax
)

// Certificate stands for all certificates with one public key. Only the fingerprint decides anything.
type Certificate struct {
	Fingerprint string `json:"fingerprint,omitzero"` // "key-" and the SHA-256 of the public key, in hex
	Name        string `json:"name,omitzero"`        // the common name, or "" if it isn't known
	Expires     int64  `json:"expires,omitzero"`     // ns since 1970 UTC, or 0 if it isn't known
}

var validFingerprint = regexp.MustCompile(`^key-[0-9a-f]{64}$`)

// Check returns an error if the fingerprint or the name is malformed.
func (c Certificate) Check() error {
	switch {
	case !validFingerprint.MatchString(c.Fingerprint):
		return fmt.Errorf("%w: fingerprint: want key- and 64 hex digits, as chorale certs list shows it. "+
			"It is the hash of the public key, not of the certificate", ErrInvalid)
	case len(c.Name) > MaxCommonName:
		return fmt.Errorf("%w: common name of %d bytes: want at most %d", ErrInvalid, len(c.Name), MaxCommonName)
	}
	return nil
}

// Revocation says that no node accepts a key.
type Revocation struct {
	Certificate `json:"certificate,omitzero"`
	Time        int64 `json:"time,omitzero"` // ns since 1970 UTC
}

// NodeCertificate says that a node has used a key.
type NodeCertificate struct {
	Certificate `json:"certificate,omitzero"`
	Node        string `json:"node,omitzero"`
}

// CertificateChange is the part of a Change that concerns certificates. Exactly one field is set.
type CertificateChange struct {
	// Revoke adds keys to the revoked ones. It skips those that are already revoked.
	Revoke []Revocation `json:"revoke,omitempty"`
	// Reinstate is the fingerprint of a key that is no longer revoked.
	Reinstate string `json:"reinstate,omitzero"`
	// Use records the current key of a node.
	Use *NodeCertificate `json:"use,omitzero"`
}

// Revocations is an immutable list of revoked keys. A nil list is empty.
type Revocations struct {
	saved savedRevocations
	keys  map[string]bool
}

type savedRevocations struct {
	Version uint64       `json:"version,omitzero"`
	List    []Revocation `json:"list,omitempty"` // oldest first
}

func newRevocations(version uint64, list []Revocation) *Revocations {
	r := &Revocations{savedRevocations{version, list}, make(map[string]bool, len(list))}
	for _, revoked := range list {
		r.keys[revoked.Fingerprint] = true
	}
	return r
}

// Has reports whether the key with this fingerprint is revoked.
func (r *Revocations) Has(fingerprint string) bool { return r != nil && r.keys[fingerprint] }

// List returns the revocations, oldest first. The caller must not change them.
func (r *Revocations) List() []Revocation {
	if r == nil {
		return nil
	}
	return r.saved.List
}

// Version counts the changes of the list.
func (r *Revocations) Version() uint64 {
	if r == nil {
		return 0
	}
	return r.saved.Version
}

// Equal reports whether two lists have the same version and the same revocations.
func (r *Revocations) Equal(other *Revocations) bool {
	return r == other || (r.Version() == other.Version() && slices.Equal(r.List(), other.List()))
}

// OrNewer returns the later of two versions of a cluster's list.
// A restarted node uses it to apply the list that its previous process has saved, until it has caught up with the log.
func (r *Revocations) OrNewer(other *Revocations) *Revocations {
	if other.Version() > r.Version() {
		return other
	}
	return r
}

// MarshalJSON implements json.Marshaler.
func (r *Revocations) MarshalJSON() ([]byte, error) { return strictjson.Marshal(r.saved) }

// UnmarshalJSON implements json.Unmarshaler.
func (r *Revocations) UnmarshalJSON(b []byte) error {
	var saved savedRevocations
	if err := strictjson.Unmarshal(b, &saved); err != nil {
		return err
	}
	for _, revoked := range saved.List {
		if err := revoked.Check(); err != nil {
			return err
		}
	}

	*r = *newRevocations(saved.Version, saved.List)
	return nil
}

// certificates is what a Policy knows about certificates.
type certificates struct {
	Revoked *Revocations      `json:"revoked,omitzero"`
	Nodes   []NodeCertificate `json:"nodes,omitempty"` // oldest first
}

// Revocations returns the revoked keys.
func (p *Policy) Revocations() *Revocations { return p.certificates.Revoked }

// NodeCertificates returns the keys that nodes have used, oldest first. The caller must not change them.
func (p *Policy) NodeCertificates() []NodeCertificate { return p.certificates.Nodes }

// CertificateOf returns the last key that a node has used, or the zero value.
func (p *Policy) CertificateOf(node string) Certificate {
	for _, c := range slices.Backward(p.certificates.Nodes) {
		if c.Node == node {
			return c.Certificate
		}
	}
	return Certificate{}
}

// CheckRevoke returns an error unless a token may revoke a key. The operate right is only enough for the keys of nodes.
func (p *Policy) CheckRevoke(by *Token, fingerprint string) error {
	ofNode := func(c NodeCertificate) bool { return c.Fingerprint == fingerprint }
	if by.Operator() || (by.Operate && slices.ContainsFunc(p.certificates.Nodes, ofNode)) {
		return nil
	}
	return fmt.Errorf("%w: token %s may not revoke %s, because it isn't the certificate of a node: "+
		"ask an administrator of **", ErrDenied, by.Name, fingerprint)
}

// changeCertificates returns the policy after a change by a token. Only revoking is open to others than operators.
// CheckAdmin always fails for them, and only supplies the error.
func (p *Policy) changeCertificates(by *Token, c CertificateChange) (_ *Policy, err error) {
	next := *p
	switch {
	case len(c.Revoke) > 0:
		next.certificates.Revoked, err = p.revokeKeys(by, c.Revoke)
	case !by.Operator():
		err = by.CheckAdmin(everything)
	case c.Use != nil:
		next.certificates.Nodes, err = p.useKey(*c.Use)
	default:
		next.certificates.Revoked, err = p.reinstateKey(c.Reinstate)
	}
	if err != nil {
		return nil, err
	}
	return &next, nil
}

func (p *Policy) revokeKeys(by *Token, added []Revocation) (*Revocations, error) {
	old := p.Revocations()
	list := slices.Clone(old.List())
	seen := map[string]bool{}
	for _, r := range added {
		if err := cmp.Or(r.Check(), p.CheckRevoke(by, r.Fingerprint)); err != nil {
			return nil, err
		}
		if !old.Has(r.Fingerprint) && !seen[r.Fingerprint] {
			list = append(list, r)
			seen[r.Fingerprint] = true
		}
	}

	if len(list) > MaxRevocations {
		return nil, fmt.Errorf("%w: too many revoked certificates: the limit is %d: "+
			"remove expired ones from the list with chorale certs reinstate", ErrInvalid, MaxRevocations)
	}
	return newRevocations(old.Version()+1, list), nil
}

func (p *Policy) reinstateKey(fingerprint string) (*Revocations, error) {
	old := p.Revocations()
	if err := (Certificate{Fingerprint: fingerprint}).Check(); err != nil {
		return nil, err
	}
	if !old.Has(fingerprint) {
		return nil, fmt.Errorf("revoked certificate %w: see chorale certs list", ErrNotFound)
	}

	list := slices.DeleteFunc(slices.Clone(old.List()), func(r Revocation) bool { return r.Fingerprint == fingerprint })
	return newRevocations(old.Version()+1, list), nil
}

// useKey returns the keys of all nodes, with the given one as the newest.
func (p *Policy) useKey(used NodeCertificate) ([]NodeCertificate, error) {
	if err := used.Check(); err != nil {
		return nil, err
	}

	// Build the list newest first, so that the limits drop the oldest keys.
	list := []NodeCertificate{used}
	own := 1 // keys of this node in list
	for _, c := range slices.Backward(p.certificates.Nodes) {
		if c.Node == used.Node {
			if c.Fingerprint == used.Fingerprint || own == keysPerNode {
				continue
			}
			own++
		}
		list = append(list, c)
	}

	list = list[:min(len(list), maxNodeKeys)]
	slices.Reverse(list)
	return list, nil
}
