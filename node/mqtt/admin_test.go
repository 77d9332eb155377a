package mqtt

import (
	"fmt"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/must"
	"chorale/node/mqtt/packet"
	"chorale/node/service"
	"chorale/node/service/servicetest"
)

// as returns the session of a token's secret.
func (r *rig) as(secret []byte) *service.Caller {
	return must.Get(r.service.Authenticate(r.ctx, service.Credentials{Authorization: "Bearer " + string(secret)},
		service.GetStatus))
}

// away returns the IDs of the sessions that a caller sees, and that have had no connection for some time.
func (r *rig) away(caller *service.Caller, d time.Duration) (ids []string) {
	q := &api.ListMQTTClientsRequest{Away: api.Duration(d)}
	for _, c := range must.Get(service.ListMQTTClients.Do(r.ctx, caller, q)).Clients {
		ids = append(ids, c.ClientId)
	}
	return ids
}

func TestClusterLimitsHowLongSessionsLast(t *testing.T) {
	run(t, func(r *rig) {
		limit := func(caller *service.Caller, d time.Duration) error {
			_, err := service.ChangeSettings.Do(r.ctx, caller, &api.ChangeSettingsRequest{SessionExpiry: api.Duration(d)})
			return err
		}
		r.connect(packet.Connect{Version: packet.V311, ClientID: "earlier"}).disconnect()
		equal(t, kindOf(limit(r.as(r.token("ops", &api.Rights{Operate: true})), time.Minute)), service.Denied)
		must.Get(0, limit(r.root, time.Minute))
		equal(t, r.connect(lasting("short", 60)).connack.Properties.SessionExpiry.Set, false)
		watcher := r.connect(packet.Connect{Version: packet.V311, ClientID: "watcher"})
		watcher.subscribe("will", 1)
		long := lasting("long", never)
		long.Will = &packet.Will{Topic: "will", Properties: packet.Properties{WillDelay: never}}
		c := r.connect(long)
		equal(t, c.connack.Properties.SessionExpiry, packet.Some[uint32](60))
		c.vanish()
		elapse(55 * time.Second)
		equal(t, r.away(r.root, 0), []string{"earlier", "long"})
		elapse(10 * time.Second)
		equal(t, r.away(r.root, 0), []string{})
		watcher.expect("will=/0")
	})
}

func TestAdministratorsEndTheSessionsOfTheirTenant(t *testing.T) {
	run(t, func(r *rig) {
		own := []string{"a/**"}
		admin := r.as(r.token("a", &api.Rights{Admin: own}))
		otherTenant := r.as(r.token("b", &api.Rights{Admin: []string{"b/**"}, Operate: true}))
		q := &api.CreateTokenRequest{Name: "devices", Rights: &api.Rights{Publish: own}}
		secret := []byte(must.Get(service.CreateToken.Do(r.ctx, admin, q)).Secret)
		connect := func(id string) *client {
			p := lasting(id, 1000)
			p.Password = secret
			p.Will = &packet.Will{Topic: "a/will", Payload: []byte(id), Properties: packet.Properties{WillDelay: 1000}}
			return r.connect(p)
		}
		end := func(caller *service.Caller, q *api.EndMQTTSessionsRequest) []string {
			return must.Get(service.EndMQTTSessions.Do(r.ctx, caller, q)).ClientIds
		}
		watcher := r.connect(clean("watcher"))
		watcher.subscribe("a/will", 0)
		r.connect(lasting("app-of-root", 1000)).disconnect()
		connect("app-old").vanish()
		elapse(time.Minute)
		connect("app-new").vanish()
		connected := connect("app")

		equal(t, r.away(admin, 0), []string{"app-new", "app-old"})
		equal(t, r.away(otherTenant, time.Minute), []string{"app-of-root", "app-old"}) // it operates the cluster
		equal(t, r.away(r.as(r.token("c", &api.Rights{Admin: own})), 0), []string{})
		equal(t, end(otherTenant, &api.EndMQTTSessionsRequest{Search: "app"}), []string{})
		equal(t, end(admin, &api.EndMQTTSessionsRequest{Search: "devices", DryRun: true}),
			[]string{"app", "app-new", "app-old"})
		_, err := service.EndMQTTSessions.Do(r.ctx, admin, &api.EndMQTTSessionsRequest{})
		equal(t, kindOf(err), service.Invalid)
		watcher.expect()

		equal(t, end(admin, &api.EndMQTTSessionsRequest{Away: api.Duration(time.Minute)}), []string{"app-old"})
		equal(t, end(admin, &api.EndMQTTSessionsRequest{ClientId: "app"}), []string{"app"})
		connected.expectEnd(packet.AdministrativeAction)
		watcher.expect("a/will=app-old/0", "a/will=app/0")
		equal(t, connect("app").connack.SessionPresent, false)

		must.Get(service.RotateToken.Do(r.ctx, admin, &api.TokenName{Name: "devices"}))
		equal(t, end(admin, &api.EndMQTTSessionsRequest{Search: "new"}), []string{"app-new"})
		watcher.expect()
	})
}

// leaveSessions stores sessions without a connection, which is faster than connecting.
func (r *rig) leaveSessions(caller *service.Caller, prefix string, n int, w *will) {
	s := session{
		Caller: must.Get(service.GetIdentity.Do(r.ctx, caller, nil)).Credential, Expiry: never, Left: r.broker.now().uptime,
		Will: w,
	}
	ab := new(service.AtomicBatch)
	for i := range n {
		s.ClientID = fmt.Sprint(prefix, i)
		ab.Writes = append(ab.Writes, (&change{next: &s}).atomicBatch(s.ClientID, 0).Writes...)
	}
	must.Get(service.Store.Do(r.ctx, caller, ab))
}

func TestManySessionsEndInSeveralCalls(t *testing.T) {
	run(t, func(r *rig) {
		r.leaveSessions(r.root, "app-", 1001, nil)
		q := &api.EndMQTTSessionsRequest{Search: "app-"}
		first := must.Get(service.EndMQTTSessions.Do(r.ctx, r.root, q))
		q.After = first.Next
		second := must.Get(service.EndMQTTSessions.Do(r.ctx, r.root, q))
		equal(t, []any{first.Sessions, second.Sessions, second.Next, r.away(r.root, 0)}, []any{1000, 1, "", []string{}})
	})
}

func TestTenantsTakeTurnsInTheSweep(t *testing.T) {
	run(t, func(r *rig) {
		for tenant, n := range map[string]int{"a": 3, "b": 1, "c": 2} {
			r.leaveSessions(r.as(r.token(tenant, &api.Rights{Publish: []string{"will"}})), tenant, n, &will{Topic: "will"})
		}
		var names []string
		for _, w := range r.broker.findDue(map[string]*watch{}, 1) {
			names = append(names, w.name)
		}
		equal(t, names, []string{"a0", "b0", "c0", "a1", "c1", "a2"})
	})
}

func TestAbandonedSessionsLeaveRoomForOthers(t *testing.T) {
	small := func(t *testing.T) *servicetest.Node { return servicetest.WithRegistersLimit(t, 64<<10) }
	runOn(t, small, func(r *rig) {
		secret := r.token("a", &api.Rights{Admin: []string{"a/**"}})
		try := func(p packet.Connect) packet.Reason {
			p.Password = secret
			c := r.try(p)
			c.vanish()
			return c.connack.Reason
		}
		for i := 0; try(lasting(fmt.Sprint("app-", i), 1000)) == packet.Success; {
			i++
		}
		device := clean("device")
		device.Will = &packet.Will{Topic: "a/state", Payload: []byte("offline"), Retain: true}
		equal(t, try(device), packet.Success)
		equal(t, try(lasting("app-0", 1000)), packet.Success)
		equal(t, try(lasting("new", 1000)), packet.QuotaExceeded)
		must.Get(service.EndMQTTSessions.Do(r.ctx, r.as(secret), &api.EndMQTTSessionsRequest{Search: "app-"}))
		equal(t, try(lasting("new", 1000)), packet.Success)
	})
}
