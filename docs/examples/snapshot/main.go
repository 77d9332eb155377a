// Command snapshot keeps the balances of bank accounts in memory. At each start, it loads its own snapshot, replays the
// messages after the saved position, and goes live. docs/tutorials/snapshot.md explains it.
//
// Each account is a topic, such as bank/alice. Each message is an amount, such as 100 or -30.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"maps"
	"strconv"
	"time"

	"chorale/client"
)

const saveInterval = time.Second

// errUnknownDeletion means that the state may contain deleted accounts, and the cluster no longer knows which ones.
var errUnknownDeletion = errors.New("unknown accounts were deleted")

func main() {
	c, err := client.DialEnv(client.Options{})
	if err != nil {
		log.Fatal(err)
	}

	// There is no shutdown code, because it is safe to kill the program at any moment.
	b := bank{client: c, path: "bank.json", onSaved: func(s snapshot) { fmt.Println(s.Balances) }}
	log.Fatal(b.run(context.Background()))
}

// bank follows the accounts, and keeps a snapshot of them in a file.
type bank struct {
	client  *client.Client
	path    string
	onSaved func(snapshot)
}

// run continues from the snapshot until ctx ends, or until the balances can't be kept correct.
func (b bank) run(ctx context.Context) error {
	state, err := load(b.path)
	if err != nil {
		return err
	}

	for {
		err := b.follow(ctx, state)
		if !errors.Is(err, errUnknownDeletion) {
			return err
		}

		log.Printf("%v: replaying from the beginning", err)
		state = emptySnapshot()
	}
}

// follow applies all messages after the position of state: first the old ones, and then the new ones as they arrive.
func (b bank) follow(ctx context.Context, state snapshot) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	fullReplay := state.Position == nil
	from := client.AfterSeq(0) // unlike First, it fails if the oldest messages have expired
	if !fullReplay {
		from = client.Resume(*state.Position)
	}

	// The callbacks run in this goroutine, between two messages, so they need no lock.
	live := false
	sub, err := b.client.Subscribe(ctx, client.SubscribeOptions{
		Filters: []string{"bank/*"},
		From:    from,
		OnLive:  func() { live = true },

		OnDeleted: func(d client.Deletion) {
			switch {
			case d.Exact:
				maps.DeleteFunc(state.Balances, func(account string, _ int) bool { return d.Matches(account) })
			case fullReplay && !live:
				// The deletion is older than this replay, so the state never had its messages.
			default:
				stop(errUnknownDeletion)
			}
		},

		// A sum needs every message. Expired ones end a subscription by default, but those that --keep-last has
		// replaced don't.
		OnReplaced: func(gap client.Gap) { stop(&client.GapError{Gap: gap}) },
	})
	if err != nil {
		return err
	}
	defer sub.Close()

	for {
		if err := applyFor(ctx, saveInterval, sub, state.Balances); err != nil {
			return err
		}
		if !live {
			continue // keep the old snapshot, in case the replay fails
		}

		state.Position = new(sub.Position())
		if err := save(b.path, state); err != nil {
			return err
		}
		b.onSaved(state)
	}
}

// applyFor adds messages to the balances for a period of time. After an error, the balances must not be saved.
func applyFor(ctx context.Context, period time.Duration, sub *client.Subscription, balances map[string]int) error {
	periodCtx, cancel := context.WithTimeout(ctx, period)
	defer cancel()

	for {
		m, err := sub.Next(periodCtx)
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case errors.Is(err, context.DeadlineExceeded):
			return nil
		case err != nil:
			return err
		}

		amount, err := strconv.Atoi(string(m.Payload))
		if err != nil {
			// Stopping wouldn't help: the next start would get the same message.
			log.Printf("skipping message %d: it is not an amount", m.Seq)
			continue
		}
		balances[m.Topic] += amount
	}
}
