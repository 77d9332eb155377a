package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
)

// An errand is something that the operator or the honest tenant, which must be served during the attacks, needs now and
// then: a new group, a sign-in or an erasure. It depends on the replicated state or on background work, which all
// tenants share. So an attack could starve it while publishing and reading still work.
type errand func(context.Context, *procs.Node) error

const (
	errandEvery = 5 * time.Second
	// errandWait is how long an errand may take, with its retries.
	errandWait = 2 * time.Minute
)

// repeat runs an errand until the attacks end. It records those that have finished before that.
// The siege fails if none has, so a success after the attacks must not count.
func (h *honest) repeat(ctx, attacking context.Context, n *procs.Node, w *waits, run errand) error {
	for wait.Sleep(attacking, errandEvery) {
		start := time.Now()
		limited, cancel := context.WithTimeout(ctx, errandWait)
		err := run(limited, n)
		cancel()
		if err != nil {
			return err
		}

		if attacking.Err() == nil {
			w.add(start)
		}
	}
	return nil
}

// persist repeats an attempt until it succeeds, as a client does whose connection breaks.
func (h *honest) persist(ctx context.Context, attempt func() error) error {
	for {
		err := attempt()
		if err == nil || !wait.Sleep(ctx, publishEvery) {
			return err
		}
		h.retries.Add(1)
	}
}

// joinGroup creates a group, waits until its member has the lease of a slot, and deletes the group.
func (h *honest) joinGroup(ctx context.Context, n *procs.Node) error {
	c, err := h.dial(h.secret, n)
	if err != nil {
		return err
	}
	defer c.Close()

	group := client.GroupOptions{Name: "honest/groups/" + rand.Text(), Filters: []string{"honest/history"}}
	leased := false
	err = c.JoinGroup(ctx, group, func(context.Context, *client.Lease) error {
		leased = true
		return nil
	})
	if err != nil {
		return err
	}
	if !leased {
		return fmt.Errorf("wait for a lease: %w", ctx.Err())
	}

	return h.persist(ctx, func() error {
		_, err := c.DeleteGroup(ctx, group.Name)
		return err
	})
}

// signIn begins a session of the console.
func (h *honest) signIn(ctx context.Context, n *procs.Node) error {
	return h.persist(ctx, func() error {
		_, err := request(ctx, h.tls, "", "POST", "https://"+n.HTTP+"/v1/session", fmt.Sprintf(`{"token":%q}`, h.operator))
		return err
	})
}

// erase publishes a customer's address, erases it, and waits until that is done.
func (h *honest) erase(ctx context.Context, n *procs.Node) error {
	c, err := h.dial(h.secret, n)
	if err != nil {
		return err
	}
	defer c.Close()

	p, err := c.Publisher(client.PublisherOptions{})
	if err != nil {
		return err
	}
	m := client.Message{Topic: "honest/customer", Payload: []byte(rand.Text())}
	if _, err := p.Publish(ctx, m).Wait(ctx); err != nil {
		return err
	}

	// The client has only one node, so its calls fail during an election.
	return h.persist(ctx, func() error { return h.awaitErasure(ctx, admin.New(c), m.Topic) })
}

func (h *honest) awaitErasure(ctx context.Context, a *admin.Admin, filter string) error {
	erased, err := a.Erase(ctx, filter)
	if err != nil {
		return err
	}
	// The leader collects erasures into batches. The client with all rights (root) tells it to begin now.
	if err := admin.New(h.root).BeginErasures(ctx); err != nil {
		return err
	}

	for {
		batch, err := a.Erasure(ctx, erased.Erasure)
		if err != nil || batch.State == api.ErasureBatch_DONE {
			return err
		}
		if !wait.Sleep(ctx, time.Second) {
			return fmt.Errorf("it is still %s: %w", batch.State, ctx.Err())
		}
	}
}
