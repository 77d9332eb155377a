package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/internal/wait"
	"chorale/node/choraletest"
)

type handler = func(context.Context, client.Input) ([]client.Message, error)

func recipe(c *client.Client) handler { return (&service{client: c}).handle }

// naive only adds each trade to what it has in memory.
func naive(*client.Client) handler {
	var mu sync.Mutex
	sums := map[string]int{}
	return func(_ context.Context, in client.Input) ([]client.Message, error) {
		mu.Lock()
		defer mu.Unlock()
		sums[in.Topic] += amount(in.Delivery)
		output := client.Message{Topic: "bank/turnover/" + path.Base(in.Topic), Payload: fmt.Append(nil, sums[in.Topic])}
		return []client.Message{output}, nil
	}
}

// TestStandby also runs the naive handler, which shows that each step can go wrong.
func TestStandby(t *testing.T) {
	t.Parallel()
	must.Equal(t, wrongSteps(t, recipe), nil)
	must.Equal(t, wrongSteps(t, naive), []string{"slots move away", "slots move back", "a trade is repeated"})
}

// wrongSteps takes a group through its life, and returns the steps that have published a wrong turnover.
func wrongSteps(t *testing.T, newHandler func(*client.Client) handler) (wrong []string) {
	b := newBank(t)
	step := func(name string, accounts []string, amounts ...int) {
		if !b.trade(accounts, amounts) {
			wrong = append(wrong, name)
		}
	}
	accounts := onePerSlot()

	defer b.join(newHandler(b.client))()
	step("one member", accounts, 1, 2)

	leave := b.join(newHandler(b.client))
	b.awaitOwners(2)
	step("slots move away", accounts, 3, 4)

	leave()
	step("slots move back", accounts, 5, 6)

	// The account is new, so the earlier steps can't be the cause of a wrong result.
	step("a trade is repeated", []string{"new"}, 7, failsOnce, 8)
	return wrong
}

func TestReplaysOnlyWhenNeeded(t *testing.T) {
	t.Parallel()
	b := newBank(t)
	const alice = "bank/trades/alice"
	for _, payload := range []string{"1", "not an amount", "20", "300"} {
		must.Get(b.publisher.Publish(b.ctx, client.Message{Topic: alice, Payload: []byte(payload)}).Wait(b.ctx))
	}
	trades := must.Get(b.client.Load(b.ctx, alice, client.LoadOptions{})).Messages

	s := &service{client: b.client}
	handle := func(m client.Delivery) string {
		outputs, err := s.handle(b.ctx, client.Input{Delivery: m})
		must.OK(t, err)
		return string(outputs[0].Payload)
	}

	// A state that ends at the right seq doesn't count if it is from last week.
	monday := trades[0].Time.Truncate(week)
	must.Equal(t, monday.UTC().Format("Mon 15:04"), "Mon 00:00")
	s.accounts.Store(alice, turnover{monday.Add(-week), trades[2].Prev, 999})
	must.Equal(t, handle(trades[2]), "21")

	// A replay leaves out earlier trades. Two trades can have the same time, so the sum depends on their times.
	want := 0
	for _, m := range trades {
		if !m.Time.Before(trades[3].Time) {
			want += amount(m)
		}
	}
	must.Equal(t, must.Get(s.replay(b.ctx, alice, trades[3].Time, trades[3].Seq)), want)

	s.client = nil // the next trade needs no read
	must.Equal(t, handle(trades[3]), "321")
}

// failsOnce is the amount whose first attempt fails, after the handler has changed its state.
const failsOnce = 1000

// bank is a cluster, and a model of the turnovers.
type bank struct {
	t         *testing.T
	ctx       context.Context
	client    *client.Client
	publisher *client.Publisher
	results   *client.Subscription
	sums      map[string]int // by account
}

func newBank(t *testing.T) *bank {
	const patience = 2 * time.Minute
	if now := time.Now(); now.Add(patience).Truncate(week).After(now) {
		t.Skip("the week is about to end, and the model has only one")
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)

	c := choraletest.Start(t).Client()
	results := must.Get(c.Subscribe(ctx, client.SubscribeOptions{Filters: []string{"bank/turnover/*"}}))
	t.Cleanup(func() { results.Close() })
	return &bank{t, ctx, c, must.Get(c.Publisher(client.PublisherOptions{})), results, map[string]int{}}
}

func onePerSlot() []string {
	accounts := make([]string, options.Group.Slots)
	for i := 0; slices.Contains(accounts, ""); i++ {
		account := fmt.Sprint("account", i)
		accounts[topic.SlotOf("bank/trades/"+account, len(accounts), 0)] = account
	}
	return accounts
}

// join starts a member, and returns the function that stops it.
func (b *bank) join(handle handler) (leave func()) {
	failing := func(ctx context.Context, in client.Input) ([]client.Message, error) {
		outputs, err := handle(ctx, in)
		if amount(in.Delivery) == failsOnce && in.Attempt == 1 {
			return nil, errors.New("the test fails this attempt")
		}
		return outputs, err
	}

	ctx, cancel := context.WithCancel(b.ctx)
	done := make(chan error, 1)
	go func() { done <- b.client.Consume(ctx, options, failing) }()
	return func() {
		cancel()
		must.OK(b.t, <-done)
	}
}

// awaitOwners waits until this many members have leased slots.
func (b *bank) awaitOwners(count int) {
	wait.Until(b.ctx, 5*time.Millisecond, func() bool {
		owners := map[string]bool{}
		for _, slot := range must.Get(b.client.Group(b.ctx, options.Group.Name, client.DescribeOptions{})).Slots {
			owners[slot.Owner] = true
		}
		return len(owners) == count && !owners[""]
	})
	must.OK(b.t, b.ctx.Err())
}

// trade publishes the amounts for each account, and reports whether all results are right. The trades are one atomic
// batch, so a replay that doesn't end at its input finds later trades.
func (b *bank) trade(accounts []string, amounts []int) (right bool) {
	var trades []client.Message
	want := map[string][]string{}
	for _, account := range accounts {
		for _, n := range amounts {
			trades = append(trades, client.Message{Topic: "bank/trades/" + account, Payload: fmt.Append(nil, n)})
			b.sums[account] += n
			want[account] = append(want[account], strconv.Itoa(b.sums[account]))
		}
	}
	must.Get(b.publisher.PublishAtomic(b.ctx, trades...).Wait(b.ctx))

	got := map[string][]string{}
	for range trades {
		m := must.Get(b.results.Next(b.ctx))
		got[path.Base(m.Topic)] = append(got[path.Base(m.Topic)], string(m.Payload))
	}
	b.t.Logf("got %v, want %v", got, want)
	return maps.EqualFunc(got, want, slices.Equal)
}
