package service

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/must"

	"github.com/hashicorp/go-hclog"
)

func (r *rig) createGroup(name string, slots uint32, filters ...string) {
	must.Get(CreateGroup.Do(r.t.Context(), r.root, &api.GroupConfig{Name: name, Filters: filters, Slots: slots}))
}

func (r *rig) groupWithLag(s *Caller, name string) *api.Group {
	return must.Get(GetGroup.Do(r.t.Context(), s, &api.GetGroupRequest{Name: name, Lag: true}))
}

func startAfter(seq uint64) *api.GroupStart {
	return &api.GroupStart{Start: &api.GroupStart_AfterSeq{AfterSeq: seq}}
}

func TestLagNeedsRightsAndQuota(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	reader := r.token(r.root, "reader", &api.Rights{Subscribe: []string{"a/**", "in/**"}})
	blind := r.token(r.root, "blind", adminOf("a/**"))
	r.createGroup("a/g", 2, "in/**")
	r.Publish(strings.Repeat("x", 1000), "other", "in/1", "other", "in/2", "in/3", "in/4", "other")
	g := r.groupWithLag(reader, "a/g")
	if l := g.Lag; l.Messages.Low != 4 || l.Messages.High != 4 || l.OldestSeq != r.State().LastSeqOf("in/1") ||
		g.Slots[0].Lag.Messages.Low+g.Slots[1].Lag.Messages.Low != 4 {
		t.Errorf("got %v", g)
	}
	if g := must.Get(GetGroup.Do(t.Context(), reader, &api.GetGroupRequest{Name: "a/g"})); g.Lag != nil ||
		g.LagError != "" {
		t.Errorf("without the flag: got %v", g)
	}
	listed := must.Get(open(r, ListGroups, blind, &api.ListGroupsRequest{Lag: true}).Recv()).Groups[0]
	for _, g := range []*api.Group{r.groupWithLag(blind, "a/g"), listed} {
		if g.Lag != nil || g.Slots[0].Lag != nil || !strings.Contains(g.LagError, "in/**") {
			t.Errorf("without the right to subscribe: got %v", g)
		}
	}
	must.Get(SetQuota.Do(t.Context(), r.root, &api.Quota{Token: "reader", ReadBytesPerSecond: 1}))
	r.Publish(strings.Repeat("x", 1000), "in/1")
	r.createGroup("a/new", 1, "in/**")
	if g := r.groupWithLag(reader, "a/new"); g.Lag.GetMessages().GetLow() != 5 {
		t.Errorf("within the quota: got %v", g)
	}
	if g := r.groupWithLag(reader, "a/g"); g.Lag != nil || !strings.Contains(g.LagError, "quota") {
		t.Errorf("over the quota: got %v", g)
	}
}

func TestPreviewSeek(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.createGroup("g", 3, "a/**")
	r.Publish("", "a/1", "b", "a/2", "a/3", "b", "a/4", "a/5")
	must.Get(SeekGroup.Do(t.Context(), r.root, &api.SeekGroupRequest{Name: "g", Start: startAfter(3)}))
	for want, q := range map[string]*api.SeekGroupRequest{
		"0 0": {Name: "g", Start: startAfter(3)},
		"2 0": {Name: "g", Start: startAfter(6)},
		"0 2": {Name: "g", Start: &api.GroupStart{}},
		"0 1": {Name: "g", Start: &api.GroupStart{}, Filters: []string{"b"}},
	} {
		p := must.Get(PreviewSeek.Do(t.Context(), r.root, q))
		if got := fmt.Sprint(p.Skipped.Estimate, p.Repeated.Estimate); got != want {
			t.Errorf("%v: got %s skipped and repeated, want %s", q, got, want)
		}
	}
	if g := r.groupWithLag(r.root, "g"); g.Slots[0].Seq != 3 || g.Filters[0] != "a/**" {
		t.Errorf("a preview has changed the group: %v", g)
	}
}

func TestPreviewOfRetentionWarnsOfGroups(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	tenant := r.token(r.root, "tenant", adminOf("a/**"))
	r.Publish("", "a/x", "a/x", "a/y", "b")
	r.createGroup("a/all", 2, "**")
	r.createGroup("a/done", 1, "a/**")
	r.createGroup("a/elsewhere", 1, "a/y", "b")
	r.createGroup("secret", 1, "a/x")
	must.Get(SeekGroup.Do(t.Context(), r.root, &api.SeekGroupRequest{
		Name: "a/done", Start: startAfter(r.State().LastSeqOf("a/x")),
	}))
	var p *api.PreviewRetentionResponse
	r.Until("the messages are old enough", func() bool {
		p = must.Get(PreviewRetention.Do(t.Context(), tenant, &api.PreviewRetentionRequest{
			Policy: &api.RetentionPolicy{Filter: "a/x", MaxAge: api.Duration(time.Nanosecond)},
		}))
		return p.Messages.Low == 2 && len(p.Impacts) == 2 && p.Impacts[0].Messages != nil
	})
	if p.Impacts[0].Name != "a/all" || p.Impacts[0].Messages.Low != 2 || p.Impacts[1].Name != "" {
		t.Errorf("got %v", p)
	}
}

// groupMetrics returns the values of a metric that a caller sees, by group.
func (r *rig) groupMetrics(s *Caller, name string) map[string]float64 {
	values := map[string]float64{}
	for _, family := range must.Get(must.Get(GetMetrics.Do(r.t.Context(), s, nil)).Gather()) {
		for _, m := range family.Metric {
			if family.GetName() == "chorale_group_"+name {
				values[m.Label[0].GetValue()] = m.Gauge.GetValue()
			}
		}
	}
	return values
}

// watchGroups runs the background work of the service until the test ends, and returns a function that reads its log.
func (r *rig) watchGroups() (log func() string) {
	var mu sync.Mutex
	var text bytes.Buffer
	r.service.groupWatch.Log = hclog.New(&hclog.LoggerOptions{Output: &text, Mutex: &mu})
	ctx, cancel := context.WithCancel(r.t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = r.service.Run(ctx) })
	r.t.Cleanup(func() {
		cancel()
		running.Wait()
	})
	return func() string {
		mu.Lock()
		defer mu.Unlock()
		return text.String()
	}
}

func TestMetricsOfGroups(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	tenant, nobody := r.token(r.root, "tenant", adminOf("a/**")), r.token(r.root, "prometheus", &api.Rights{})
	r.Publish("", "a/in", "b/in", "b/in")
	r.createGroup("a/foreign-topics", 1, "b/in")
	r.createGroup("b/foreign-name", 1, "a/in")
	r.leased(tenant, &api.GroupConfig{Name: "a/hangs", Filters: []string{"a/in"}})
	r.watchGroups()
	r.Until("the groups are measured", func() bool { return len(r.groupMetrics(r.root, "members")) == 4 })
	for _, c := range []struct {
		caller       *Caller
		metric, want string
	}{
		{r.root, "lag_messages", "map[*:0 a/foreign-topics:2 a/hangs:1 b/foreign-name:1]"},
		{tenant, "lag_messages", "map[*:3 a/hangs:1]"},
		{nobody, "lag_messages", "map[*:4]"},
		{tenant, "stopped", "map[*:2 a/hangs:0]"},
		{tenant, "members", "map[*:0 a/hangs:1]"},
	} {
		if got := fmt.Sprint(r.groupMetrics(c.caller, c.metric)); got != c.want {
			t.Errorf("%s sees %s as %s, want %s", c.caller.token.Name, c.metric, got, c.want)
		}
	}
	if got := r.groupMetrics(tenant, "stalled_seconds"); got["a/hangs"] == 0 || got["*"] != 0 {
		t.Errorf("only a group with members can stall, but got %v", got)
	}
}

func TestMetricsFollowGroups(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for several rounds of measurements")
	}
	t.Parallel()
	r := newRig(t, true)
	for i := range 250 {
		r.createGroup(fmt.Sprint("idle/", i), 1, "none")
	}
	r.createGroup("z", 1, "a")
	r.createGroup("z/deleted", 1, "a")
	log := r.watchGroups()
	r.Publish("", "a", "a")
	must.Get(SetRetention.Do(t.Context(), r.root, &api.SetRetentionRequest{
		Policy: &api.RetentionPolicy{Filter: "a", MaxAge: api.Duration(time.Millisecond)},
	}))
	r.Until("the loss is reported", func() bool {
		got := r.groupMetrics(r.root, "expired")
		return got["z"] == 1 && got["z/deleted"] == 1 && len(got) == 201
	})
	must.Get(DeleteGroup.Do(t.Context(), r.root, &api.DeleteGroupRequest{Name: "z/deleted"}))
	must.Get(SeekGroup.Do(t.Context(), r.root, &api.SeekGroupRequest{Name: "z", Start: startAfter(r.State().End())}))
	r.Until("the loss is no longer reported", func() bool {
		return slices.Max(slices.Collect(maps.Values(r.groupMetrics(r.root, "expired")))) == 0
	})
	if lines := strings.Count(log(), "\n"); !strings.Contains(log(), "hasn't handled") || lines > 2 {
		t.Errorf("got this log:\n%s", log())
	}
}
