package service

import (
	"context"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/must"
	"chorale/membership/voters"
	"chorale/node/replica"
	"chorale/node/service/servicetest"

	"github.com/hashicorp/raft"
)

// sizeField matches the sizes in an api.Object, except for the length of the topics' names.
var sizeField = regexp.MustCompile(`[ \[]((?:[a-z]+_)?bytes):(\d+)`)

func TestSizesAreRounded(t *testing.T) {
	r := newRig(t, true)
	ctx := t.Context()
	for range 100 {
		r.Publish(strings.Repeat("x", 4000), "secret/a")
	}
	r.Until("a file is written", func() bool { return len(r.Catalog().Files()) > 0 })

	exactSizes := func(s *Caller) (exact []string) {
		answers := fmt.Sprint(
			api.Object(must.Get(GetStatus.Do(ctx, s, &api.GetStatusRequest{}))),
			api.Object(must.Get(GetOverview.Do(ctx, s, &api.GetOverviewRequest{}))),
			api.Object(must.Get(GetRetention.Do(ctx, s, &api.GetRetentionRequest{}))))
		for _, field := range sizeField.FindAllStringSubmatch(answers, -1) {
			if must.Get(strconv.Atoi(field[2]))%sizeStep != 0 {
				exact = append(exact, field[1])
			}
		}

		for _, family := range must.Get(must.Get(GetMetrics.Do(ctx, s, &struct{}{})).Gather()) {
			m := family.Metric[0]
			size := m.GetGauge().GetValue() + m.GetCounter().GetValue()
			if strings.Contains(family.GetName(), "bytes") && math.Mod(size, sizeStep) != 0 {
				exact = append(exact, family.GetName())
			}
		}
		return exact
	}

	for name, rights := range map[string]*api.Rights{"none": {}, "tenant": adminOf("a/**")} {
		if exact := exactSizes(r.token(r.root, name, rights)); exact != nil {
			t.Errorf("%s sees exact sizes: %v", name, exact)
		}
	}
	for name, rights := range map[string]*api.Rights{"operator": {Operate: true}, "reader": {Subscribe: []string{"**"}}} {
		exact := strings.Join(exactSizes(r.token(r.root, name, rights)), " ")
		if !strings.Contains(exact, "all_bytes") || !strings.Contains(exact, "chorale_data_bytes") {
			t.Errorf("%s sees only these exact sizes: %v", name, exact)
		}
	}
}

// copyingPeers answers for nodes that lack a file.
type copyingPeers struct{ servicetest.NoPeers }

func (copyingPeers) Health(context.Context, raft.ServerID, replica.HealthRequest) (voters.Health, error) {
	return voters.Health{MissingFiles: 1, MissingBytes: 1234}, nil
}

func TestSizesOfMembersAreRounded(t *testing.T) {
	_, transport := raft.NewInmemTransport("a")
	r := newRigOn(t, servicetest.Start(t, transport, copyingPeers{},
		raft.Server{ID: "a", Address: "a"}, raft.Server{ID: "b", Address: "b", Suffrage: raft.Nonvoter}))
	r.Until("it is ready", func() bool { return r.Readiness().Ready() })

	for s, want := range map[*Caller]uint64{r.root: 1234, r.token(r.root, "tenant", adminOf("a/**")): sizeStep} {
		var b *api.Member
		r.Until("b has reported", func() bool {
			b = must.Get(ListMembers.Do(t.Context(), s, &api.ListMembersRequest{})).Members[1]
			return b.Heard
		})
		if b.MissingBytes != want {
			t.Errorf("got %d missing bytes, want %d", b.MissingBytes, want)
		}
	}
}
