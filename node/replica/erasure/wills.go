package erasure

import (
	"context"
	"fmt"

	"chorale/internal/wait"
	"chorale/node/replica/registers"
	"chorale/raftfsm"
)

// A will is a message that an MQTT client leaves in its session, to be published if its connection is lost. It is in a
// register, so rewriting the data files doesn't remove it. An erasure of its topic must therefore wait for it.

// WillDecoder finds the will in the value of a session's register. It returns the will's topic, or "" if there is none.
// The will is erased like a message with the returned seq. Package mqtt implements it, because it owns that format.
type WillDecoder func(session []byte) (topic string, seq uint64, err error)

// awaitWills waits until no MQTT session has a will that is erased. The leader's sweep of sessions drops them, and
// needs no client for that. It returns an error if ctx ends, or if a session can't be decoded and so may have one.
func (d *Director) awaitWills(ctx context.Context, erased raftfsm.Erased) error {
	for key := range d.State.Registers().Below(registers.MQTTSessions) {
		if err := d.awaitWill(ctx, key, erased); err != nil {
			return err
		}
	}
	return nil
}

func (d *Director) awaitWill(ctx context.Context, key string, erased raftfsm.Erased) error {
	for {
		session, changed := d.State.Registers().Get(key)
		if session.Version == 0 { // it has ended
			return nil
		}

		name, seq, err := d.DecodeWill(session.Value)
		if err != nil {
			return fmt.Errorf("the leader can't read the session %s, which may have an erased will: %w", key, err)
		}
		if name == "" || seq >= erased.Before(name) {
			return nil
		}

		if !wait.For(ctx, changed) {
			return ctx.Err()
		}
	}
}
