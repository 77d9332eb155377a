package traffic

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	clientadmin "chorale/client/admin"
	"chorale/internal/wait"
	"chorale/jepsen/chaos/admin"
	"chorale/jepsen/history"
)

// This file plays an operator who keeps changing the retention of the topics of publishers 3 and 4. The history records
// each policy, so that the judge can tell an expired or replaced message from a lost one.

// policyTime is the average time for which retention policies stay the same.
const policyTime = 3 * time.Second

// strictest returns the policies that remove the most: one by age, and one that keeps the last messages.
func (t *Traffic) strictest() []history.Policy {
	filters := t.filters("p3/**", "p4/**")
	return []history.Policy{{Filter: filters[0], Age: time.Second}, {Filter: filters[1], KeepLast: 1}}
}

// Expires reports whether a topic is in one of the subtrees that get retention policies.
func (t *Traffic) Expires(topic string) bool {
	return slices.ContainsFunc(t.strictest(), func(p history.Policy) bool {
		return strings.HasPrefix(topic, strings.TrimSuffix(p.Filter, "**"))
	})
}

// retain changes the retention of two subtrees until ctx ends. All other messages must stay.
func (t *Traffic) retain(ctx context.Context, rng *rand.Rand) {
	policies := t.strictest()
	byAge, byCount := policies[0].Filter, policies[1].Filter
	for t.setPolicies(ctx, policies) == nil && wait.Sleep(ctx, policyTime/2+time.Duration(rng.Int64N(int64(policyTime)))) {
		policies = nil
		if seconds := rng.IntN(4); seconds > 0 {
			policies = append(policies, history.Policy{Filter: byAge, Age: time.Duration(seconds) * time.Second})
		}
		if n := rng.IntN(4); n > 0 {
			policies = append(policies, history.Policy{Filter: byCount, KeepLast: n})
		}
	}
}

// setPolicies replaces the policies of both subtrees, and tries again until ctx ends.
func (t *Traffic) setPolicies(ctx context.Context, policies []history.Policy) error {
	c, err := t.rec.goLibrary.dial(t.known())
	if err != nil {
		return err
	}
	defer c.Close()

	var rules []clientadmin.RetentionPolicy
	for _, subtree := range t.strictest() {
		rule := clientadmin.RetentionPolicy{Filter: subtree.Filter}
		for _, p := range policies {
			if p.Filter == rule.Filter {
				rule.MaxAge = p.Age
				rule.KeepLast = uint64(p.KeepLast)
			}
		}
		rules = append(rules, rule)
	}

	// Record the policies first: a request can take effect even if its answer is lost.
	confirm := t.rec.Policies(policies)
	return admin.Eventually(ctx, func() error {
		for _, rule := range rules {
			if _, err := clientadmin.New(c).SetRetention(ctx, rule); err != nil {
				return err
			}
		}
		confirm(t.rec.Now())
		return nil
	})
}

// endRetention removes all policies, so that nothing expires while the nodes are compared. It then publishes one more
// message (a probe). A node that has applied the probe has also applied the last trim point.
//
// If nothing has expired yet, it first tries to cause that, because the run wouldn't have tested retention.
func (t *Traffic) endRetention(ctx context.Context) error {
	c, err := t.rec.goLibrary.dial(t.known())
	if err != nil {
		return err
	}
	defer c.Close()

	deleted := func() bool {
		now, _ := clientadmin.New(c).Retention(ctx)
		return len(now.GetTrimPoints()) > 0
	}
	if !deleted() && t.setPolicies(ctx, t.strictest()) == nil { // the faults left no time for an expiry
		limited, cancel := context.WithTimeout(ctx, policyTime)
		defer cancel()
		wait.Until(limited, thinkTime, deleted)
	}

	if err := t.setPolicies(ctx, nil); err != nil {
		return err
	}
	return t.Probe(ctx)
}
