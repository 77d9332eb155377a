package node_test

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/node/choraletest"
)

// TestLagIsReportedOnce checks that all nodes give the same lag, and that exactly one has it in its metrics, also after
// the leader has changed.
func TestLagIsReportedOnce(t *testing.T) {
	if testing.Short() {
		t.Skip("starts three nodes, and waits for an election")
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	cluster := choraletest.Start(t, choraletest.Nodes(3))
	c := cluster.Client()
	_, err := c.CreateGroup(ctx, client.GroupOptions{Name: "g", Filters: []string{"in/**"}, Slots: 4})
	must.OK(t, err)
	p, err := c.Publisher(client.PublisherOptions{})
	must.OK(t, err)
	for i, address := range cluster.Addresses() {
		p.Publish(ctx, client.Message{Topic: "other"})
		_, err := p.Publish(ctx, client.Message{Topic: "in/" + address}).Wait(ctx)
		must.OK(t, err)
		one, err := client.Dial([]string{address}, client.Options{Nodes: client.GivenOnly})
		must.OK(t, err)
		defer one.Close()
		g, err := one.Group(ctx, "g", client.DescribeOptions{Lag: true})
		must.OK(t, err)
		if n := uint64(i + 1); g.Lag.Messages != (client.Amount{Estimate: n, Low: n, High: n}) || g.Lag.OldestSeq != 2 {
			t.Errorf("after %d messages, %s says %+v", n, address, g.Lag)
		}
	}
	must.OK(t, p.Close(ctx))
	awaitOneReport := func() {
		t.Helper()
		var all string
		if !wait.Until(ctx, 100*time.Millisecond, func() bool {
			all = ""
			for _, address := range cluster.HTTPAddresses() {
				if r, err := http.Get("http://" + address + "/metrics"); err == nil {
					text, _ := io.ReadAll(r.Body)
					r.Body.Close()
					all += string(text)
				}
			}
			return strings.Count(all, `chorale_group_lag_messages{group="*"}`) == 1 &&
				strings.Count(all, `chorale_group_lag_messages{group="g"} 3`) == 1
		}) {
			t.Fatalf("the nodes have %d series", strings.Count(all, "chorale_group_lag_messages{"))
		}
	}
	defer http.DefaultClient.CloseIdleConnections()
	awaitOneReport()
	cluster.KillLeader()
	awaitOneReport()
}
