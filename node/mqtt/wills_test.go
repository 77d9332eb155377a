package mqtt

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/must"
	"chorale/node/mqtt/packet"
	"chorale/node/service"
)

// Each limit comes after the CONNECT, and would refuse or delay an ordinary message.
func TestAcceptedWillPassesLaterLimits(t *testing.T) {
	quota := func(q *api.Quota) func(*rig) { return func(r *rig) { must.Get(service.SetQuota.Do(r.ctx, r.root, q)) } }
	setting := func(q *api.ChangeSettingsRequest) func(*rig) {
		return func(r *rig) { must.Get(service.ChangeSettings.Do(r.ctx, r.root, q)) }
	}
	for name, limit := range map[string]func(*rig){
		"rate of the token":   quota(&api.Quota{Token: "a", BytesPerSecond: 1}),
		"rate of the subtree": quota(&api.Quota{Subtree: "a/**", BytesPerSecond: 1}),
		"payload":             setting(&api.ChangeSettingsRequest{PayloadLimit: 1}),
		"expiry of the token": func(*rig) { elapse(time.Minute) },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(r *rig) {
				q := &api.CreateTokenRequest{
					Name: "a", Rights: &api.Rights{Publish: []string{"a/**"}}, Ttl: api.Duration(50 * time.Second),
				}
				secret := []byte(must.Get(service.CreateToken.Do(r.ctx, r.root, q)).Secret)
				var devices []*client
				for delay := range uint32(2) { // the connection publishes one will, and the sweep the other
					p := lasting(fmt.Sprint(delay), 1000)
					p.Password, p.Will = secret, &packet.Will{Topic: "a/" + p.ClientID, Payload: []byte("off"), Retain: true}
					p.Will.Properties.WillDelay = delay
					devices = append(devices, r.connect(p))
				}
				limit(r)
				for _, c := range devices {
					c.vanish()
				}
				elapse(time.Second + 2*sweepEvery)
				watcher := r.connect(clean("watcher"))
				watcher.subscribe("a/#", 0)
				watcher.expect("a/0=off/0r", "a/1=off/0r")
			})
		})
	}
}

func TestFullQuotaRefusesWill(t *testing.T) {
	for name, quota := range map[string]*api.Quota{
		"bytes of the token":   {Token: "a", StoredBytes: 5000},
		"bytes of the subtree": {Subtree: "a/**", StoredBytes: 5000},
		"topics":               {Subtree: "a/**", Topics: 4},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(r *rig) {
				secret := r.token("a", &api.Rights{Publish: []string{"a/**"}})
				must.Get(service.SetQuota.Do(r.ctx, r.root, quota))

				for i := range 5 {
					will := &packet.Will{Topic: fmt.Sprint("a/", i), Payload: make([]byte, 1000)}
					r.connect(packet.Connect{Password: secret, Will: will}).vanish()
					elapse(2 * sweepEvery)
				}

				if s := r.broker.Stats(); s.Wills != 4 || s.Sessions != 0 {
					t.Errorf("got %d wills and %d sessions, want 4 and 0", s.Wills, s.Sessions)
				}
				if log := r.takeLog(); !strings.Contains(log, "a/4") {
					t.Errorf("the log doesn't name the refused will: %s", log)
				}
			})
		})
	}
}
