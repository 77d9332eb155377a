package service

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/node/delivery"
	"chorale/node/quota"
	"chorale/node/recovery"
	"chorale/node/registers"
)

// TestComputationsTakeTurns gives the only processor to a computation that counts no bytes, and has no end.
func TestComputationsTakeTurns(t *testing.T) {
	t.Parallel()
	const turnTime, turnBytes = 10 * time.Millisecond, 1 << 20
	r := newRig(t, true)
	shop, bank := r.token(r.root, "shop", adminOf("a/**")), r.token(r.root, "bank", adminOf("b/**"))
	must(SetQuota.Do(t.Context(), r.root, &api.Quota{Token: "shop", ReadBytesPerSecond: turnBytes}))
	synctest.Test(t, func(t *testing.T) {
		r.service.delivery.Computing = quota.NewTurns(quota.Room{PerTeam: 1, Places: 1})
		ctx, leave := context.WithTimeout(t.Context(), time.Second)
		defer leave()
		of := func(s *Caller) *delivery.Allowance { return s.delivery.Allow(reading{s}, []string{"a"}) }
		endless, second, other, start := of(shop).Compute(ctx), of(shop).Compute(ctx), of(bank).Compute(ctx), time.Now()
		must(0, endless.BeginSoon())
		go func() {
			must(0, other.BeginSoon())
			if waited := time.Since(start); waited > turnTime {
				t.Errorf("another team has waited for %v", waited)
			}
			other.End()
		}()
		go func() {
			second.BeginSoon()
			if time.Since(start) < time.Second {
				t.Error("the team has two half-done computations")
			}
			second.End()
		}()
		for endless.Step() == nil {
			time.Sleep(time.Millisecond)
		}
		endless.End()
		debt, _ := errors.AsType[*quota.Throttled](of(shop).Admit(t.Context(), 0))
		if debt == nil || debt.RetryAfter < 90*time.Second {
			t.Errorf("100 turns have left the debt %+v", debt)
		}
	})
}

// leaving is the context of a caller that leaves when the service has looked for that a given number of times.
type leaving struct {
	context.Context
	looks *int
}

func (l leaving) Err() error {
	*l.looks--
	if *l.looks < 0 {
		return context.Canceled
	}
	return nil
}

// TestWorkEndsWithItsCaller lets the caller leave in the middle of each kind of long work, before it has any result.
func TestWorkEndsWithItsCaller(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	var topics []string
	for i := range 10_000 {
		topics = append(topics, fmt.Sprint("a/", i))
	}
	r.Publish(strings.Repeat("x", 100), topics...)
	r.Until("there are files", func() bool { return len(r.Catalog().Files()) > 0 && r.Catalog().TipFirst() > 1 })
	all := []string{"**"}
	next := func(q *api.SubscribeRequest) func(context.Context, *delivery.Allowance) error {
		return func(ctx context.Context, allowed *delivery.Allowance) error {
			q.Filters = all
			sub := must(allowed.Open(ctx, q, nil))
			defer sub.Close()
			*ctx.(leaving).looks = 1
			_, _, err := sub.Next(t.Context(), nil, delivery.MinBatchBytes)
			return err
		}
	}
	for name, work := range map[string]func(context.Context, *delivery.Allowance) error{
		"read":   next(&api.SubscribeRequest{}),
		"latest": next(&api.SubscribeRequest{Start: &api.SubscribeRequest_FromLatest{FromLatest: true}}),
		"explain": func(ctx context.Context, allowed *delivery.Allowance) error {
			sub := must(allowed.Open(ctx, &api.SubscribeRequest{Filters: all, UntilTip: true}, nil))
			defer sub.Close()
			*ctx.(leaving).looks = 0
			return sub.Explain(func(recovery.Part) error { return delivery.ErrEnough })
		},
		"listing": func(ctx context.Context, allowed *delivery.Allowance) error {
			*ctx.(leaving).looks = 3
			_, err := allowed.SortedTopics(ctx)
			return err
		},
	} {
		allowed := r.root.delivery.Allow(reading{r.root}, all)
		if err := work(leaving{t.Context(), new(1000)}, allowed); !errors.Is(err, context.Canceled) {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

// TestAddedFiltersNeedRightsFirst sends a position that doesn't fit the filters. Only their sets can show that.
func TestAddedFiltersNeedRightsFirst(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	position := must(open(r, Read, r.root, &api.ReadRequest{Filters: []string{"c"}}).Recv()).Position
	team := r.token(r.root, "team", adminOf("a/**"))
	for added, want := range map[string]Kind{"a/y": Invalid, "b": Denied} {
		q := &api.ReadRequest{
			Filters: []string{"a/x"}, AddFilters: []string{added}, Start: &api.ReadRequest_Position{Position: position},
		}
		if err := finalError(open(r, Read, team, q)); kindOf(err) != want {
			t.Errorf("%s: got %v, want %s", added, err, want)
		}
	}
}

// describing is an adapter that only reports when it must decode a session.
type describing struct {
	MQTTSessions
	called func()
}

func (d describing) Describe(Register) *MQTTSession {
	d.called()
	return nil
}

func TestScanOfSessionsEndsWithItsCaller(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	shop, u := r.token(r.root, "shop", adminOf("a/**")), new(Unit)
	for i := range 3 {
		u.Writes = append(u.Writes, message.Write{Key: fmt.Sprint(registers.MQTTSessions, i), Value: []byte("{}")})
	}
	must(Store.Do(t.Context(), shop, u))
	must(0, r.service.registers().Sync(t.Context()))
	ctx, leave := context.WithCancel(t.Context())
	defer leave()
	decoded := 0
	r.service.options.MQTTSessions = func() MQTTSessions { return describing{called: func() { decoded++; leave() }} }
	if _, err := ListMQTTClients.Do(ctx, shop, &api.ListMQTTClientsRequest{}); err == nil || decoded != 1 {
		t.Errorf("got %v after %d sessions, want an error after the first", err, decoded)
	}
}

// TestTeamHasOneLane checks that a team doesn't get more turns by creating tokens.
func TestTeamHasOneLane(t *testing.T) {
	r := newRig(t, true)
	for range 4 {
		r.Publish(strings.Repeat("x", delivery.MinBatchBytes), "a")
	}
	team := r.token(r.root, "team", adminOf("a/**"))
	used := map[access.ID]bool{}
	r.service.delivery.Recoveries = delivery.NewLimiter(1, time.Now)
	r.service.delivery.Recoveries.Crowded = func(id access.ID) bool { used[id] = true; return false }
	q := &api.SubscribeRequest{
		Filters:       []string{"a"},
		UntilTip:      true,
		MaxBatchBytes: delivery.MinBatchBytes,
		Start:         &api.SubscribeRequest_FromTime{FromTime: 1},
	}
	for _, caller := range []*Caller{team, r.token(team, "child", adminOf("a/**"))} {
		if err := finalError(open(r, Subscribe, caller, q)); !errors.Is(err, io.EOF) {
			t.Fatal(err)
		}
	}
	if len(used) != 1 {
		t.Errorf("a token and its child have used %d lanes, want 1", len(used))
	}
}
