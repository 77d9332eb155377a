package mqtt

import (
	"fmt"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/must"
	"chorale/node/admission/budget"
	"chorale/node/mqtt/packet"
	"chorale/node/service"

	"github.com/hashicorp/go-hclog"
)

func TestEachRefusalIsLoggedAndCounted(t *testing.T) {
	run(t, func(r *rig) {
		base := r.tenant()
		base.Version, base.Username, base.CleanStart = packet.V311, packet.Some(""), true
		must.Get(service.SetQuota.Do(r.ctx, r.root, &api.Quota{Token: "a", StoredBytes: 10}))
		five := func(c *packet.Connect) { c.Version = packet.V5 }
		subscribe := func(filter string) packet.Packet {
			return &packet.Subscribe{ID: 1, Subscriptions: []packet.Subscription{{Filter: filter}}}
		}
		deep := strings.Repeat("a/", 40)
		for i, c := range []struct {
			connect func(*packet.Connect)
			then    packet.Packet
			cause   Cause
			topic   string
		}{
			{func(c *packet.Connect) { c.Password = []byte("chorale_wrong") }, nil, causeCredentials, ""},
			{func(c *packet.Connect) { c.Will = &packet.Will{Topic: "b"} }, nil, causeDenied, "b"},
			{func(c *packet.Connect) { c.Will = &packet.Will{Topic: "a", Payload: make([]byte, 20_000)} }, nil,
				causeTooLarge, "a"},
			{nil, &packet.Publish{Topic: "b"}, causeDenied, "b"},
			{five, &packet.Publish{Topic: "b", QoS: 1, ID: 1}, causeDenied, "b"},
			{nil, &packet.Publish{Topic: deep}, causeInvalid, deep},
			{nil, &packet.Publish{Topic: "a", Payload: make([]byte, 100)}, causeQuota, "a"},
			{nil, &packet.Publish{Topic: "a\x1b\n", Payload: make([]byte, 2<<20)}, causeTooLarge, "a\x1b\n"},
			{nil, subscribe("#"), causeDenied, "#"},
			{nil, subscribe("a/#/b"), causeInvalid, "a/#/b"},
			{nil, &packet.Pingresp{}, causeProtocol, ""},
		} {
			connect, want := base, r.broker.Stats().Refused
			connect.ClientID = fmt.Sprint("device-", i)
			if c.connect != nil {
				c.connect(&connect)
			}
			client := r.try(connect)
			if c.then != nil {
				client.send(c.then)
			}
			client.vanish()
			want[c.cause]++
			equal(t, r.broker.Stats().Refused, want)
			fields := fmt.Sprintf("reason=%v client=%q ", c.cause, connect.ClientID)
			if c.topic != "" {
				fields += fmt.Sprintf("topic=%q ", c.topic)
			}
			if got := r.takeLog(); !strings.Contains(got, fields) || strings.Count(got, "\n") != 1 {
				t.Errorf("got %q, want one line with %s", got, fields)
			}
		}

		r.connect(base).disconnect()
		r.connect(base).vanish()
		equal(t, r.takeLog(), "")

		r.try(packet.Connect{ClientID: string(base.Password), Password: []byte("chorale_wrong")}).vanish()
		if got := r.takeLog(); !strings.Contains(got, `client="[secret]"`) {
			t.Errorf("a secret as the client ID: got %q", got)
		}
	})
}

func TestEvictionIsLogged(t *testing.T) {
	run(t, func(r *rig) {
		connect := r.tenant()
		r.budget = budget.New(budget.Limits{Bytes: 1 << 20, Connections: 100, Processors: 1}, hclog.NewNullLogger())
		connect.ClientID = "large"
		c := r.connect(connect)
		c.send(&packet.Publish{Topic: "a", Payload: make([]byte, 1<<20)})
		c.vanish()
		if got := r.takeLog(); !strings.Contains(got, `reason=evicted client="large"`) {
			t.Errorf("got %q", got)
		}
	})
}

func TestNoClientOrTenantDrownsOutAnother(t *testing.T) {
	run(t, func(r *rig) {
		rights := &api.Rights{Publish: []string{"a"}}
		loud, quiet := r.token("loud", rights), r.token("quiet", rights)
		lines := func(secret []byte, clients, topics int) int {
			for range clients {
				c := r.connect(packet.Connect{Password: secret})
				for i := range 2 * topics {
					c.ask(packet.Subscription{Filter: fmt.Sprint(i / 2)})
				}
			}
			return strings.Count(r.takeLog(), "\n")
		}
		equal(t, lines(loud, 1, 2), 2)
		equal(t, lines(loud, 1, 30), linesPerClient)
		equal(t, lines(loud, 30, 1), linesPerTenant-linesPerClient-2)
		equal(t, lines(quiet, 1, 1), 1)
		elapse(logPeriod)
		equal(t, lines(loud, 1, 1), 1)
		equal(t, r.broker.Stats().Refused[causeDenied], 2*(2+30+30+1+1))
	})
}
