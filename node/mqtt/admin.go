package mqtt

import (
	"context"
	"strings"
	"time"

	"chorale/api"
	"chorale/node/replica/registers"
	"chorale/node/service"
)

// This file lets administrators see and end sessions. Package service checks their rights.

// Describe returns the session in a register, or nil if there is none that this node can read.
func (b *Broker) Describe(r service.Register) *service.MQTTSession {
	s, _ := decodeSession(r)
	if s == nil {
		return nil
	}
	return s.describe(b.now())
}

func (s *session) describe(now moment) *service.MQTTSession {
	c := &api.MQTTClient{
		ClientId: s.ClientID, Connected: s.Connection != "", Persistent: s.Expiry != 0, InFlight: uint32(len(s.Flights)),
	}
	if !c.Connected {
		c.Away = api.Duration(time.Duration(max(now.uptime-s.Left, 0)) * time.Millisecond)
	}
	for _, one := range s.Subscriptions {
		c.Filters = append(c.Filters, one.Text)
	}
	return &service.MQTTSession{Client: c, Caller: s.Caller}
}

// End deletes the session in a register and publishes its will, if wanted returns true for it. If the session changes
// in between, End asks wanted again. The will is stored with the rights of the session's client, not the
// administrator's. The session's connection ends when its node sees that the register is deleted.
func (b *Broker) End(ctx context.Context, key string, wanted func(*service.MQTTSession) bool) (ended bool, err error) {
	var s *session
	store := func(ctx context.Context, ab *service.AtomicBatch) error { return b.backend.StoreFor(ctx, s.Caller, ab) }

	err = b.update(ctx, strings.TrimPrefix(key, registers.MQTTSessions), store, func(r service.Register) (*change, error) {
		if s, _ = decodeSession(r); s == nil { // after an unknown outcome, this call may have ended it
			return nil, nil
		}
		if ended = wanted(s.describe(b.now())); !ended {
			return nil, nil
		}
		return &change{will: s.Will}, nil // a change without a next state deletes the register
	})
	return ended && err == nil, err
}
