package access

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

func TestExpiredTokensMakeRoom(t *testing.T) {
	admin := func(filter string) Rights { return Rights{Admin: []string{filter}} }
	tokens := []*Token{
		{ID: 1, Name: "sensor-*"},
		{ID: 2, Name: "ops", Hash: "ops", Expires: 10, Rights: admin("**")},
		{ID: 3, Name: "sensor-12", Parent: 2, Expires: 10},
		{ID: 4, Name: "sensor-2*", Expires: 10},
		{ID: 5, Name: "team", Hash: "team", Expires: 20, Rights: admin("a/**")},
		{ID: 6, Name: "app", Hash: "app", Parent: 5, Expires: 20},
		{ID: 7, Name: "billing", Expires: 30},
		{ID: 8, Name: "rival", Hash: "rival", Rights: admin("b/**")},
	}
	roomy := newPolicy(tokens, nil, Quota{})
	for id := len(tokens) + 1; id <= maxEntries; id++ {
		tokens = append(tokens, &Token{ID: ID(id), Name: fmt.Sprint(id), Hash: fmt.Sprint(id), Expires: 40})
	}
	full := newPolicy(tokens, nil, Quota{})

	large := newPolicy([]*Token{
		{ID: 1, Name: "huge", Hash: "huge", rightsBytes: maxRightsBytes - 120},
		{ID: 2, Name: "third", Hash: "third", Expires: 30, rightsBytes: 40},
		{ID: 3, Name: "first", Hash: "first", Expires: 10, rightsBytes: 40},
		{ID: 4, Name: "second", Hash: "second", Expires: 20, rightsBytes: 40},
	}, nil, Quota{})
	twoLevels := &Token{Name: "new", Hash: "new", Rights: admin("a/**")}

	const refused = "(refused)"
	team, rival := Credential{ID: 5, Hash: "team"}, Credential{ID: 8, Hash: "rival"}
	secret := func(name string) *Token { return &Token{Name: name, Hash: "new"} }
	for name, c := range map[string]struct {
		policy  *Policy
		change  Change
		removed string
	}{
		"nothing is needed":       {roomy, Change{Now: 99, Create: secret("new")}, ""},
		"a valid token's name":    {roomy, Change{Now: 19, Create: secret("app")}, refused},
		"an expired token's name": {full, Change{Now: 20, Create: secret("app")}, "app"},
		"a parent's name":         {roomy, Change{Now: 20, Create: secret("team")}, "team app"},
		"another tenant's name":   {roomy, Change{Now: 99, By: rival, Create: secret("app")}, refused},
		"the caller's own name":   {roomy, Change{Now: 99, By: team, Create: secret("team")}, refused},
		"a certificate's name":    {roomy, Change{Now: 99, Create: secret("billing")}, "billing"},
		"an override's name":      {roomy, Change{Now: 99, Create: secret("sensor-12")}, refused},
		"an override's parent":    {roomy, Change{Now: 99, Create: secret("ops")}, refused},
		"a renewed override":      {roomy, Change{Now: 99, Create: &Token{Name: "sensor-12"}}, "sensor-12"},
		"only overrides expired":  {full, Change{Now: 19, Create: secret("new")}, refused},
		"another tenant's place":  {full, Change{Now: 20, By: rival, Create: secret("new")}, "app"},
		"too few bytes expired":   {large, Change{Now: 10, Create: twoLevels}, refused},
		"the bytes of two tokens": {large, Change{Now: 99, Create: twoLevels}, "first second"},
		"a clock far ahead":       {full, Change{Now: 1 << 62, Create: secret("new")}, "app"},
	} {
		next, err := c.policy.Apply(maxEntries+1, c.change)
		if err != nil {
			if c.removed != refused || !errors.Is(err, ErrInvalid) {
				t.Errorf("%s: %v", name, err)
			}
			continue
		}

		var removed []string
		for _, old := range c.policy.tokens {
			if next.ByID(old.ID) == nil {
				removed = append(removed, old.Name)
			}
		}
		if got := strings.Join(removed, " "); got != c.removed {
			t.Errorf("%s: removed %.80q, want %q", name, got, c.removed)
		}
	}
}

func TestExpiredTokenIsNotRotated(t *testing.T) {
	p := withTokens(t, &Token{Name: "app", Hash: "old", Expires: 20})
	for now, want := range map[int64]error{19: nil, 20: ErrInvalid, 21: ErrInvalid} {
		if _, err := p.Apply(9, Change{Now: now, Rotate: &Rotation{Name: "app", Hash: "new"}}); !errors.Is(err, want) {
			t.Errorf("at %d: got %v, want %v", now, err, want)
		}
	}
}
