package service

import (
	"context"
	"fmt"
	"math"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/node/budget"
	"chorale/node/delivery"
	"chorale/node/service/servicetest"
	"chorale/node/status"

	"github.com/hashicorp/go-hclog"
)

// TestUsageOfTheNode lets the search of a team wait behind another one.
func TestUsageOfTheNode(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	team, other := r.token(r.root, "team", adminOf("a/**")), r.token(r.root, "other", adminOf("b/**"))
	b := budget.New(budget.Limits{Bytes: 1 << 30, Connections: 10, Processors: 1}, hclog.NewNullLogger())
	r.service.options.Budget = b
	defer must(r.service.delivery.Computing.Take(t.Context(), team.token.ID, math.MaxInt)).End()
	raw, _ := net.Pipe()
	conn := b.Add(raw)
	defer conn.Close()
	search := func(ctx context.Context, _ net.Conn) {
		team.identify(ctx)
		budget.From(ctx).Spent(5 * time.Second)
		for q := (&api.ReadRequest{Filters: []string{"a"}, Where: "true"}); ctx.Err() == nil; {
			_ = Read.Do(ctx, team, q, func(*api.ReadResponse) error { return delivery.ErrEnough })
		}
	}
	var searching sync.WaitGroup
	searching.Go(func() { budget.Serve(t.Context(), conn, search) })
	t.Cleanup(searching.Wait)
	usage := func(s *Caller) *api.TeamUsage { return must(ListUsage.Do(t.Context(), s, nil)).Teams[0] }
	r.Until("the search waits", func() bool { return usage(team).Waiting == 1 })
	if u := usage(team); u.MemoryBytes == 0 || u.ProcessorPercent != 50 || u.NodeId != "solo" {
		t.Errorf("the team uses %v", u)
	}
	if u := usage(other); u.MemoryBytes+u.ProcessorPercent+u.Waiting > 0 {
		t.Errorf("another team uses %v", u)
	}
}

func TestTeamWithoutRoom(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	team := r.token(r.root, "team", adminOf("a/**"))
	other := r.token(r.root, "other", adminOf("b/**"))
	operate := r.token(r.root, "operate", &api.Rights{Operate: true})
	child := r.token(team, "child", &api.Rights{Publish: []string{"a/**"}})
	warns := func() bool {
		return slices.ContainsFunc(must(GetStatus.Do(t.Context(), other, &api.GetStatusRequest{})).Problems,
			func(p *api.Problem) bool { return p.Kind == string(status.KindStateLimit) })
	}
	if warns() {
		t.Error("the status warns of an empty cluster")
	}
	for _, q := range []*api.Quota{{Token: "child", StateBytes: 1}, {Subtree: "a/**", StateBytes: 1}} {
		if _, err := SetQuota.Do(t.Context(), r.root, q); kindOf(err) != Invalid {
			t.Errorf("%v: got %v", q, err)
		}
	}
	for _, name := range []string{"team", "operate"} {
		must(SetQuota.Do(t.Context(), r.root, &api.Quota{Token: name, StateBytes: 1000}))
	}
	forged := servicetest.Batch("", "a/x")
	message.SetProducer(forged, message.ProducerID{}, 0)
	got := r.outcomes(child, forged) + " " + r.outcomes(other, servicetest.Batch("", "b/x"))
	if got != "STATE_FULL STORED" {
		t.Errorf("the team and another one got %s", got)
	}
	_, err := CreateGroup.Do(t.Context(), team, &api.GroupConfig{Name: "a/g", Filters: []string{"a/**"}})
	if !strings.Contains(fmt.Sprint(err), "chorale quotas set team --state-bytes") {
		t.Errorf("got %v, want the command that gives the team more room", err)
	}
	if !warns() {
		t.Error("the status doesn't warn")
	}
	for _, caller := range []*Caller{team, operate} {
		if got := r.verdict(r.signIn(caller)); got != "" || r.signIns() != 0 {
			t.Errorf("%s has signed in: got %q, and %d registers", caller.who, got, r.signIns())
		}
	}
	must(RevokeToken.Do(t.Context(), team, &api.TokenName{Name: "child"}))
	must(RevokeToken.Do(t.Context(), r.root, &api.TokenName{Name: "other"}))
	for caller, want := range map[*Caller][]string{team: {"team"}, operate: {revokedTeams, "operate", "team"}} {
		var got []string
		for _, u := range must(ListUsage.Do(t.Context(), caller, &api.ListUsageRequest{})).Teams {
			if u.Team != operatorsTeam {
				got = append(got, u.Team)
			}
			if u.Team == "team" && (u.AuditBytes == 0 || u.TokenBytes == 0 || u.StateLimitBytes != 1000) {
				t.Errorf("%s sees %v", caller.who, u)
			}
			if rounded := u.TokenBytes%sizeStep == 0; u.Team == "team" && rounded != (caller == operate) {
				t.Errorf("%s sees %d bytes: only the team's top token gets exact sizes", caller.who, u.TokenBytes)
			}
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Errorf("%s sees %v, want %v", caller.who, got, want)
		}
	}
}

func TestAuditedCallsSlowDownBeyondTheRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, true)
		team := r.token(r.root, "team", adminOf("a/**"))
		measure := func() time.Duration { // in virtual time
			start := time.Now()
			for range 40 {
				must(SetQuota.Do(t.Context(), team, &api.Quota{Subtree: "a/b/**", Subscriptions: 1}))
			}
			return time.Since(start)
		}
		before := measure()
		must(SetQuota.Do(t.Context(), r.root, &api.Quota{Token: "team", StateBytes: 10_000}))
		if after := measure(); after < 5*before || after == 0 {
			t.Errorf("the calls took %v at first, and then %v", before, after)
		}
	})
}
