package access

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"chorale/internal/topic"
)

// A fleet is a token for many client certificates. Its name is a prefix and a star, such as sensor-*. No caller has the
// fleet's token itself. Each gets a copy, in whose rights the name of its certificate replaces the placeholder.
// For example, the right devices/{name}/** lets the certificate sensor-12 use only devices/sensor-12/**.

// placeholder is a level of a fleet's filter.
const placeholder = "{name}"

// escapes replaces what has a meaning in a filter. It also replaces the percent sign, so no two results are the same.
var escapes = strings.NewReplacer("%", "%25", "/", "%2F", "*", "%2A", "{", "%7B")

// levelOf returns the level that stands for a common name. It has no wildcard, and doesn't begin like a reserved name.
func levelOf(name string) string {
	level := escapes.Replace(name)
	if last := len(level) - 1; topic.ForeignWildcard(level) {
		level = fmt.Sprintf("%s%%%X", level[:last], level[last])
	}
	if topic.Reserved(level) {
		return fmt.Sprintf("%%%X%s", level[0], level[1:])
	}
	return level
}

// validCommonName reports whether a certificate with this name can have rights.
func validCommonName(name string) bool {
	level := levelOf(name)
	return len(level) <= MaxCommonName && topic.Validate(level) == nil
}

// fleetPrefix returns how the names of a fleet's certificates begin. The result ok is false for other tokens.
func (t *Token) fleetPrefix() (prefix string, ok bool) { return strings.CutSuffix(t.Name, "*") }

func (t *Token) isFleet() bool { return strings.HasSuffix(t.Name, "*") }

// checkName checks a token's name, and that only a fleet uses the placeholder.
func (t *Token) checkName() error {
	switch prefix, fleet := t.fleetPrefix(); {
	case fleet && t.Hash != "":
		return fmt.Errorf("%w: the name %.70q ends with a star, so it stands for client certificates: add --certificate",
			ErrInvalid, t.Name)
	case !t.ForCertificate() && !validName.MatchString(t.Name):
		return fmt.Errorf("%w: token name %.70q: want 1 to 63 letters, digits and ._@-, the first a letter or digit",
			ErrInvalid, t.Name)
	case t.Name != "*" && !validCommonName(prefix):
		return fmt.Errorf("%w: common name %.70q: want 1 to 64 characters, without control characters", ErrInvalid, t.Name)
	case fleet && (len(t.Admin) > 0 || t.Operate): // its certificates could manage each other's tokens
		return fmt.Errorf("%w: token %s is for many certificates, so it can't have admin rights or operate the cluster: "+
			"grant publish and subscribe instead", ErrInvalid, t.Name)
	}

	for _, filter := range slices.Concat(t.Publish, t.Subscribe, t.Admin) {
		for level := range strings.SplitSeq(filter, "/") {
			switch {
			case !strings.Contains(level, placeholder):
			case level != placeholder:
				return fmt.Errorf("%w: filter %.200q: %s must be a whole level, as in devices/%[3]s/**",
					ErrInvalid, filter, placeholder)
			case !t.isFleet():
				return fmt.Errorf("%w: filter %.200q: %s needs a token for many certificates: "+
					"use --certificate and a name that ends with a star, such as 'sensor-*'", ErrInvalid, filter, placeholder)
			}
		}
	}
	return nil
}

// prepareFleet checks that the filters are valid with any name. So a fleet has no certificate that is refused later.
func (t *Token) prepareFleet() error {
	all := fill(slices.Concat(t.Publish, t.Subscribe), strings.Repeat("x", MaxCommonName))
	for _, filter := range all {
		if err := topic.CheckFilters(filter); err != nil {
			return fmt.Errorf("%w: with a name of %d bytes: %w", ErrInvalid, MaxCommonName, err)
		}
	}
	return nil
}

// fill returns the filters with a level in place of each placeholder.
func fill(filters []string, level string) (filled []string) {
	for _, filter := range filters {
		filled = append(filled, strings.ReplaceAll(filter, placeholder, level))
	}
	return filled
}

// forName returns the token that a certificate's owner gets. The name must be a validCommonName.
func (t *Token) forName(name string) *Token {
	if t == nil || !t.isFleet() {
		return t
	}

	own := *t
	own.commonName = name
	own.Rights = Rights{Publish: fill(t.Publish, levelOf(name)), Subscribe: fill(t.Subscribe, levelOf(name))}
	if own.compile() != nil {
		return nil
	}
	return &own
}

// forCertificate returns the token with a certificate's name, or else the fleet with the longest prefix of it, or nil.
func (p *Policy) forCertificate(name string) *Token {
	if !validCommonName(name) {
		return nil
	}
	if t := p.byName[name]; t != nil && t.ForCertificate() && !t.isFleet() {
		return t
	}

	for end := len(name); end >= 0; end-- {
		if t := p.fleets[name[:end]]; t != nil {
			return t
		}
	}
	return nil
}

// CommonName returns the name in the caller's certificate if the token is a fleet's, and otherwise "".
func (t *Token) CommonName() string { return t.commonName }

// Identity tells callers apart. All certificates of a fleet have the same ID, so whatever belongs to one caller must
// use the identity instead. Examples are "7" and "7.sensor-12". A person's identity depends only on the subject, so it
// stays the same when the person's groups change.
func (t *Token) Identity() string { return t.identity(t.ID) }

func (t *Token) identity(token ID) string {
	if t.person != nil {
		return t.person.identity
	}

	id := strconv.FormatUint(uint64(token), 10)
	if t.commonName == "" {
		return id
	}
	return id + "." + levelOf(t.commonName)
}

// Oversees returns a function that reports whether a token may see the connections of an Identity. It sees its own and
// those of its descendants, and a token that operates the cluster sees all.
func (p *Policy) Oversees(by *Token) func(identity string) bool {
	if by.Operates() {
		return func(string) bool { return true }
	}

	seen := map[string]bool{by.Identity(): true}
	for _, t := range p.Tokens(by) {
		seen[t.Identity()] = true
	}
	return func(identity string) bool { return seen[identity] }
}

// Filters returns the filters of all rights. For a fleet, they cover all its certificates.
func (r Rights) Filters() []string { return fill(slices.Concat(r.Publish, r.Subscribe, r.Admin), "*") }

// writable returns the filters that the token may publish to. For a fleet, they cover all its certificates.
func (t *Token) writable() []string { return fill(slices.Concat(t.Publish, t.Admin), "*") }
