package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/internal/access"
	"chorale/internal/retention"
	"chorale/internal/wait"
	"chorale/jepsen/history"
	"chorale/jepsen/sim/ledger"
	"chorale/node/replica"
	"chorale/raftfsm"

	"google.golang.org/grpc/metadata"
)

// The client and reader IDs of tenants start at tenants. The publishers that help to set them up start at setUps.
const tenants, setUps = 80, 90

// noQuota is a quota for stored bytes that is never reached.
const noQuota = 1 << 40

// tenantOf returns the number of the tenant that a client is or belongs to, counting from 0.
func tenantOf(client int) (tenant int, ok bool) {
	if client >= guestIDs {
		return client/guestIDs - 1, true
	}
	return client - tenants, client >= tenants && client < setUps
}

// tenantPrefix returns how the topics of a client begin, or "" if the client belongs to no tenant.
func tenantPrefix(client int) string {
	if tenant, ok := tenantOf(client); ok {
		return fmt.Sprintf("t%d/", tenant)
	}
	return ""
}

// tenant has a token that administers one subtree. It has a program, a reader and retention rules. All tenants use
// the same producer ID. It also keeps trying what it may not do. The operator has set a rule for it, which is never
// reached, and a quota for its stored bytes.
//
// This tests isolation: despite that ID, one tenant's batches must not count as retries of another's. A program is a
// publisher that uses the Go client, and a guest is a client with a short-lived token from the tenant.
type tenant struct {
	c      *cluster
	id     int
	prefix string
	secret string
	by     access.Credential
}

// runTenant sets up a tenant, and changes its rules until ctx ends. It adds the tenant's clients to the group.
func (c *cluster) runTenant(ctx context.Context, id int, clients *sync.WaitGroup) {
	t := &tenant{c: c, id: id, prefix: tenantPrefix(id), secret: fmt.Sprint("secret", id)}
	if !c.insist("the setup of a tenant", t.setUp) {
		return
	}

	// A node looks for a new token only in the log before the newest message. A real node writes to
	// the audit log for that.
	p := c.publisher(setUps+id-tenants, true)
	for left := p.draw(); len(left) > 0 && !c.expired(); time.Sleep(50 * time.Millisecond) {
		p.node = p.rng.IntN(nodes)
		left = p.round(left)
	}
	if ctx.Err() != nil {
		return
	}

	clients.Go(func() {
		p := c.program(id)
		p.token = t.secret
		p.producer = programs
		p.run(ctx)
	})
	clients.Go(func() {
		s := &subscriber{c: c, id: id, rng: c.rng("subscriber", id), filters: []string{t.prefix + "**"}}
		s.client = c.dialWith(t.secret, s.rng)
		s.run(ctx)
	})
	clients.Go(func() { t.trespass(ctx) })
	if c.plan.guests {
		clients.Go(func() { t.hostGuests(ctx) })
	}

	t.retain(ctx)
}

// setUp is safe to repeat, because c.insist retries it on the leader. ErrInvalid then means that the token exists.
func (t *tenant) setUp(ctx context.Context, e *replica.Replica) error {
	name, subtree := strings.TrimSuffix(t.prefix, "/"), t.prefix+"**"
	create := &access.Token{Name: name, Hash: access.HashSecret(t.secret), Rights: access.Rights{Admin: []string{subtree}}}
	if err := e.AsLeader().ChangeAccess(ctx, access.Change{Create: create}); err != nil &&
		!errors.Is(err, access.ErrInvalid) {
		return err
	}

	p, _ := e.State().Access()
	t.by = p.BySecret(t.secret).Credential()

	bytes := t.c.plan.quotas[t.id-tenants]
	quota := &access.Limit{Scope: access.Scope{Token: name}, Quota: access.Quota{StoredBytes: bytes}}
	if err := e.AsLeader().ChangeAccess(ctx, access.Change{Limit: quota}); err != nil {
		return err
	}
	return e.AsLeader().SetRules(ctx, raftfsm.SetRules{
		Rules: []retention.Rule{{Filter: subtree, Age: int64(24 * time.Hour)}},
	})
}

// neighbour returns the prefix of another tenant.
func (t *tenant) neighbour() string { return tenantPrefix(tenants + (t.id-tenants+1)%t.c.plan.tenants) }

// retain changes the tenant's rules until ctx ends, and then removes them. No other change may get in its way.
func (t *tenant) retain(ctx context.Context) {
	rng := t.c.rng("tenant", t.id)
	own := []string{t.prefix + "app/**", t.prefix + "app/prices/**", t.prefix + "sys/**"}
	for wait.Sleep(ctx, time.Duration(rng.Int64N(int64(4*time.Second)))) {
		err := t.c.lead(setRules(t.by, own, randomRules(rng, own)))
		if errors.Is(err, access.ErrDenied) || errors.Is(err, replica.ErrInvalid) {
			t.c.found("not-isolated", "tenant %s can't change its own rules: %v", t.prefix, err)
		}

		forbidden := pick(rng, retention.Rule{Filter: t.prefix + "**"},
			retention.Rule{Filter: t.neighbour() + "app/**", Age: 1})
		err = t.c.lead(setRules(t.by, nil, []retention.Rule{forbidden}))
		if err == nil {
			t.c.found("not-isolated", "tenant %s has set the rule %+v", t.prefix, forbidden)
		}
		t.c.sawIf(errors.Is(err, access.ErrDenied), "a tenant was denied a rule")
	}
	t.c.insist("the end of the retention of a tenant", setRules(t.by, own, nil))
}

// trespass tries to publish to a neighbour's topics and to read them, until ctx ends. If such a message were stored
// although its publisher got an error, the checkers would find it in the stream.
func (t *tenant) trespass(ctx context.Context) {
	rng := t.c.rng("trespasser", t.id)
	cl := t.c.dialWith(t.secret, rng)
	defer cl.Close()
	for wait.Sleep(ctx, time.Duration(rng.Int64N(int64(3*time.Second)))) {
		brief, cancel := context.WithTimeout(ctx, time.Second)
		err := t.tryNeighbour(brief, cl, rng)
		cancel()
		if err == nil {
			t.c.found("not-isolated", "tenant %s has reached the topics of %s", t.prefix, t.neighbour())
		}
		t.c.sawIf(errors.Is(err, client.ErrDenied), "a tenant was denied a neighbour's topics")
	}
}

func (t *tenant) tryNeighbour(ctx context.Context, cl *client.Client, rng *rand.Rand) error {
	if rng.IntN(2) == 0 {
		sub, err := cl.Subscribe(ctx, client.SubscribeOptions{
			Filters: []string{t.prefix + "**", pick(rng, t.neighbour()+"**", "*/sys")},
		})
		if err == nil {
			sub.Close()
		}
		return err
	}

	p, err := cl.Publisher(client.PublisherOptions{})
	if err != nil {
		return err
	}
	defer p.Close(ctx)
	_, err = p.PublishAtomic(ctx, client.Message{Topic: t.prefix + "sys"},
		client.Message{Topic: t.neighbour() + "sys"}).Wait(ctx)
	return err
}

// withToken adds a token to each call. The client itself refuses that without TLS.
func withToken(secret string) func(context.Context, string) context.Context {
	return func(ctx context.Context, _ string) context.Context {
		return metadata.AppendToOutgoingContext(ctx, api.AuthorizationKey, "Bearer "+secret)
	}
}

// checkUsage waits until each node has charged each tenant for exactly the messages that are left
// of it in the final stream.
func (c *cluster) checkUsage(stream []history.Message) {
	want := map[string]uint64{}
	for _, m := range stream {
		want[ledger.TenantOf(m.Topic)] += ledger.StoredBytes(m.Body)
	}

	// After a count that a fault has slowed down, the leader rests 30 times as long as that count took.
	const recountWithin = 10 * time.Minute
	var wrong string
	for deadline := time.Now().Add(recountWithin); time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
		wrong = ""
		for _, m := range c.machines {
			if p := m.process(); p != nil {
				for _, u := range p.replica.State().Usage() {
					if u.Bytes != want[u.Scope.Token] {
						wrong = fmt.Sprintf("%s has %+v, but the stream has %d bytes", m.name, u, want[u.Scope.Token])
					}
					c.sawIf(u.Bytes < u.Added, "retention freed the quota of a tenant")
				}
			}
		}
		if wrong == "" {
			return
		}
	}
	c.found("wrong-usage", "%s", wrong)
}
