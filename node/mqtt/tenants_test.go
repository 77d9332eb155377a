package mqtt

import (
	"testing"
	"time"

	"chorale/api"
	"chorale/node/mqtt/packet"
	"chorale/node/service"
)

// This file has clients that try to get more than their rights and quotas allow.

func TestWillEndsWithItsSecret(t *testing.T) {
	run(t, func(r *rig) {
		watcher := r.connect(clean("watcher"))
		watcher.subscribe("door", 1)
		for name, owner := range map[string]*packet.Connect{
			"stays-away": nil, "resumes": new(lasting("c", 100)), "starts-anew": new(clean("c")),
		} {
			thief := lasting("c", 100)
			thief.Password = r.token(name, &api.Rights{Publish: []string{"door"}})
			thief.Will = &packet.Will{Topic: "door", Payload: []byte(name), Properties: packet.Properties{WillDelay: 5}}
			c := r.connect(thief)
			secret := must(service.RotateToken.Do(r.ctx, r.root, &api.TokenName{Name: name})).Secret
			c.expectEnd(packet.NotAuthorized)
			if owner != nil {
				owner.Password = []byte(secret)
				r.connect(*owner)
			}
			elapse(10 * time.Second)
			watcher.expect()
		}
	})
}
