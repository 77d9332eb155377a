package sim

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"chorale/internal/access"
	"chorale/internal/retention"
	"chorale/internal/wait"
	"chorale/node/replica"
	"chorale/raftfsm"
)

// This file plays an operator who changes retention during the faults. c.lead tries a call on the leader once.
// c.insist retries it, and reports a finding at the run's deadline.

// retain changes the retention of the stream and of subtrees until ctx ends. Then it removes all limits, so that no
// messages expire while the nodes' streams are compared.
func (c *cluster) retain(ctx context.Context) {
	rng := c.rng("retainer", 0)
	if c.plan.steadyRetention {
		steady := pick(rng,
			raftfsm.Retention{Age: int64(c.plan.storm / 2)}, raftfsm.Retention{Bytes: 16 * c.plan.segmentBytes})
		wait.Until(ctx, 500*time.Millisecond, func() bool { return c.lead(setRetention(steady)) == nil })
	}

	for pause := 2 * time.Second; wait.Sleep(ctx, upTo(rng, pause)); pause = c.plan.retainEvery {
		rules := randomRules(rng, ruleFilters)
		if c.plan.keepLast > 0 { // limits on age would usually come first
			for i, r := range rules {
				rules[i] = retention.Rule{Filter: r.Filter, KeepLast: c.plan.keepLast}
			}
		}

		change := setRules(access.Root.Credential(), ruleFilters, rules)
		if rng.IntN(5) == 0 && !c.plan.steadyRetention {
			change = setRetention(raftfsm.Retention{
				Age: int64(pick(rng, 0, time.Second, 4*time.Second)), Bytes: pick(rng, 0, int64(4<<10), 64<<10),
			})
		}
		_ = c.lead(change) // without a leader the old limits stay
	}
	c.endRetention()
}

func (c *cluster) endRetention() {
	c.insist("the end of the retention of subtrees", setRules(access.Root.Credential(), ruleFilters, nil))
	c.insist("the end of the retention", setRetention(raftfsm.Retention{}))
}

func setRetention(r raftfsm.Retention) leaderCall {
	return func(ctx context.Context, e *replica.Replica) error {
		return e.AsLeader().SetRetention(ctx, raftfsm.SetRetention{Retention: r})
	}
}

// ruleFilters lists the single topics and the subtrees of different depths that can get a rule.
var ruleFilters = []string{
	"app/**", "app/orders", "app/orders/**", "app/orders/created", "app/prices/**", "app/rare/**", "sys/**",
	"sys/log/n1/warn", "x/**", "app/users/**", "app/users/data/**", "app/users/state/**",
}

// setRules sets the given rules, and removes those of the other filters.
func setRules(by access.Credential, filters []string, rules []retention.Rule) leaderCall {
	for _, filter := range filters {
		if !slices.ContainsFunc(rules, func(r retention.Rule) bool { return r.Filter == filter }) {
			rules = append(rules, retention.Rule{Filter: filter})
		}
	}
	return func(ctx context.Context, e *replica.Replica) error {
		return e.AsLeader().SetRules(ctx, raftfsm.SetRules{By: by, Rules: rules})
	}
}

// randomRules returns random retention rules for some of the filters.
func randomRules(rng *rand.Rand, filters []string) (out []retention.Rule) {
	for _, filter := range filters {
		if rng.IntN(3) > 0 {
			continue
		}

		r := retention.Rule{
			Filter: filter,
			Age:    int64(pick(rng, 0, 300*time.Millisecond, time.Second, 4*time.Second)),
			Bytes:  pick(rng, 0, int64(1<<10), 16<<10),
		}
		if rng.IntN(2) == 0 {
			r.KeepLast = pick(rng, int64(1), 1, 3, 20)
			if rng.IntN(2) == 0 {
				r.Age, r.Bytes = 0, 0
			}
		}
		if r.Check() == nil {
			out = append(out, r)
		}
	}
	return out
}

// sameTrimPoints waits until all nodes have the same trim points, so that they deliver the same messages.
// After all nodes restart, they may briefly agree on outdated trim points. So each node must also have
// applied the log up to c.applied, the highest index that the previous call has seen.
func (c *cluster) sameTrimPoints() {
	var known map[string]bool
	least, most := uint64(0), uint64(0)
	for deadline := time.Now().Add(settleWithin); time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
		known, least = map[string]bool{}, math.MaxUint64
		for _, m := range c.machines {
			if p := m.process(); p != nil {
				s := p.replica.State().Subtrees()
				known[fmt.Sprint(s.Rules, s.TrimPoints.List(), s.TrimPoints.PerTopic().Version(),
					s.TrimPoints.Deletions().Count())] = true
				applied := p.replica.Status().Applied
				least, most = min(least, applied), max(most, applied)
			}
		}

		if len(known) < 2 && least >= c.applied {
			c.applied = most
			return
		}
	}
	c.found("diverged", "nodes still have different or outdated rules or trim points %v after all faults ended: %v",
		settleWithin, known)
}
