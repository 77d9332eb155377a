package erasure

import (
	"context"
	"encoding/json"

	"chorale/internal/wait"
	"chorale/node/replica/registers"
	"chorale/raftfsm"
)

// A will is a message that an MQTT client leaves in its session, to be published if its connection is lost. It is in a
// register, so rewriting the data files doesn't remove it. An erasure of its topic must therefore wait for it.

// awaitWills waits until no MQTT session has a will that is erased, or ctx ends. The leader's sweep of sessions drops
// them, and needs no client for that.
func (d *Director) awaitWills(ctx context.Context, erased raftfsm.Erased) {
	for key := range d.State.Registers().Below(registers.MQTTSessions) {
		r, changed := d.State.Registers().Get(key)
		for hasErasedWill(r, erased) && wait.For(ctx, changed) {
			r, changed = d.State.Registers().Get(key)
		}
	}
}

// hasErasedWill decodes only a part of the session, which is safe because nothing is written back.
//
// A will is erased only if it is older than the erasure. Since is the next seq at the CONNECT. erased.Before is
// the seq below which the topic is erased, or 0 if it isn't.
func hasErasedWill(r raftfsm.Register, erased raftfsm.Erased) bool {
	var session struct {
		Will *struct {
			Topic string `json:"topic"`
			Since uint64 `json:"since"`
		} `json:"will"`
	}
	return json.Unmarshal(r.Value, &session) == nil && session.Will != nil &&
		session.Will.Since < erased.Before(session.Will.Topic)
}
