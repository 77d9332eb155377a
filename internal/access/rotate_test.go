package access

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"

	"chorale/internal/must"
)

// history applies changes. Its secrets are their own hashes and keys. Each policy passes through a snapshot.
type history struct {
	*testing.T
	policy *Policy
	index  uint64
}

func newHistory(t *testing.T) *history { return &history{T: t, policy: new(Policy)} }

// try makes a change with a secret, or as Root if that is "".
func (h *history) try(secret string, c Change) error {
	if secret != "" {
		c.By = h.policy.byHash[secret].Credential()
	}
	h.index++
	next, err := h.policy.Apply(h.index, c)
	if err != nil {
		return err
	}

	h.policy = new(Policy)
	must.OK(h, json.Unmarshal(must.Get(json.Marshal(next)), h.policy))
	return nil
}

func (h *history) do(secret string, c Change) {
	h.Helper()
	must.OK(h, h.try(secret, c))
}

// creation makes a token whose secret is its name.
func creation(name, admin string, expires, now int64) Change {
	t := &Token{Name: name, Hash: name, PublicKey: name, Expires: expires, Rights: Rights{Admin: []string{admin}}}
	return Change{Create: t, Now: now, KeepProducers: true}
}

func renewal(name, secret string, now, graceEnd, expires int64) Change {
	r := &Rotation{Name: name, Hash: secret, PublicKey: secret, GraceEnd: graceEnd, Expires: expires}
	return Change{Rotate: r, Now: now}
}

// ends lists when each secret of a token expires, if the policy knows it.
func (h *history) ends(name string, secrets ...string) string {
	var known []string
	for _, secret := range secrets {
		c := Credential{ID: h.policy.byName[name].ID, Hash: secret}
		t := h.policy.ByCredential(c)
		must.Equal(h, h.policy.ByPublicKey(secret) == t, true)
		if t != nil {
			must.Equal(h, h.policy.Expiry(c), t.Expires)
			must.Equal(h, t.Credential().Equal(c), true)
			known = append(known, fmt.Sprintf("%s:%d", secret, t.Expires))
		}
	}
	return strings.Join(known, " ")
}

func TestWhenSecretsEnd(t *testing.T) {
	type step struct{ now, graceEnd, expires int64 }
	for name, c := range map[string]struct {
		expires int64
		steps   []step
		want    string
	}{
		"no grace":                     {0, []step{{10, 0, 0}}, "b:0"},
		"grace":                        {0, []step{{10, 20, 0}}, "a:20 b:0"},
		"a lost answer":                {0, []step{{10, 20, 0}, {11, 21, 0}}, "a:20 b:21 c:0"},
		"a shorter grace":              {0, []step{{10, 90, 0}, {11, 12, 0}}, "a:12 b:12 c:0"},
		"a leak during the grace":      {0, []step{{10, 20, 0}, {11, 0, 0}}, "c:0"},
		"the first grace is over":      {0, []step{{10, 20, 0}, {20, 30, 0}}, "b:30 c:0"},
		"grace beyond the expiry":      {15, []step{{10, 20, 0}}, "a:15 b:15"},
		"renewed before the expiry":    {15, []step{{10, 20, 99}}, "a:15 b:99"},
		"renewed after the expiry":     {5, []step{{10, 20, 99}}, "b:99"},
		"a lifetime within the grace":  {0, []step{{10, 20, 15}}, "a:15 b:15"},
		"an expired secret stays dead": {0, []step{{10, 20, 15}, {16, 90, 99}}, "c:99"},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHistory(t)
			h.do("", creation("a", "x/**", c.expires, 0))
			for i, s := range c.steps {
				h.do("", renewal("a", string(rune('b'+i)), s.now, s.graceEnd, s.expires))
			}
			must.Equal(t, h.ends("a", "a", "b", "c"), c.want)
			must.Equal(t, h.policy.byName["a"].ProducerOwner(), "1")

			h.do("", Change{Revoke: "a"})
			must.Equal(t, len(h.policy.byHash)+len(h.policy.byPublicKey), 0)
		})
	}
}

func TestOldSecretsAreLimited(t *testing.T) {
	h := newHistory(t)
	h.do("", creation("a", "x/**", 0, 0))
	for i := range maxOldSecrets {
		h.do("", renewal("a", fmt.Sprint(i), 10, 20, 0))
	}
	must.Fail(t, h.try("", renewal("a", "more", 10, 20, 0)), ErrInvalid)
	h.do("", renewal("a", "after a leak", 10, 0, 0))
}

func TestWhoRenewsAToken(t *testing.T) {
	for name, c := range map[string]struct {
		by     string
		change Change
		err    error
		want   string
	}{
		"its parent":                   {"team", renewal("app", "new", 30, 0, 40), nil, "new:40"},
		"beyond the parent":            {"", renewal("app", "new", 30, 0, 99), nil, "new:50"},
		"after the parent":             {"", renewal("app", "new", 50, 0, 99), ErrInvalid, "app:20"},
		"itself":                       {"app", renewal("app", "new", 10, 0, 40), ErrDenied, "app:20"},
		"itself, for its lifetime":     {"app", renewal("app", "new", 10, 15, 0), nil, "app:15 new:20"},
		"an operator beside it":        {"ops", renewal("app", "new", 30, 0, 40), ErrDenied, "app:20"},
		"another tenant":               {"rival", renewal("app", "new", 30, 0, 40), ErrNotFound, "app:20"},
		"the parent, for longer":       {"", renewal("team", "other", 10, 0, 99), nil, "app:20"},
		"the parent, before the child": {"", renewal("team", "other", 10, 0, 19), ErrInvalid, "app:20"},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHistory(t)
			h.do("", creation("ops", "**", 0, 0))
			h.do("", creation("rival", "y/**", 0, 0))
			h.do("", creation("team", "x/**", 50, 0))
			h.do("team", creation("app", "x/**", 20, 0))

			if err := h.try(c.by, c.change); !errors.Is(err, c.err) {
				t.Errorf("got %v, want %v", err, c.err)
			}
			must.Equal(t, h.ends("app", "app", "new"), c.want)
		})
	}
}

func TestChildOfAnOldSecretOutlivesTheGrace(t *testing.T) {
	h := newHistory(t)
	h.do("", creation("team", "x/**", 50, 0))
	h.do("", renewal("team", "new", 10, 20, 0))
	h.do("team", creation("app", "x/**", 0, 11))
	must.Equal(t, h.ends("app", "app"), "app:50")
}

func TestOldSecretOfAnotherToken(t *testing.T) {
	h := newHistory(t)
	h.do("", creation("a", "x/**", 0, 0))
	h.do("", creation("b", "**", 0, 0))
	h.do("", renewal("a", "new", 10, 20, 0))
	must.Equal(t, h.policy.Accepts(Credential{ID: 2, Hash: "a"}), false)
}
