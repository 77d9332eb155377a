package replica

import (
	"fmt"

	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/raftfsm"
)

// Publisher identifies the token that publishes a batch. The leader refuses the batch if the token is no longer valid.
// A follower can't decide that, because it may not have applied a revocation yet.
//
// It is a pointer, because the zero Credential has all rights. A batch that has lost its publisher must be refused.
type Publisher = *access.Credential

// Root is the Publisher for access.Root.
var Root = new(access.Root.Credential())

var errRevoked = fmt.Errorf("%w: the token was revoked, or its secret was replaced", ErrUnavailable)

// checkPublisher returns an error if the publisher's token was revoked or rotated, or has expired. The error wraps
// ErrUnavailable, so that the client tries another node. That node then refuses the token and tells the client why.
func (r *Replica) checkPublisher(by Publisher) error {
	if by == nil {
		return fmt.Errorf("%w: the batch names no publisher", ErrInvalid)
	}

	p, _ := r.fsm.Access()
	if !p.Accepts(*by) {
		return errRevoked
	}
	if end := p.Expiry(*by); end != 0 && r.clock.Time().UnixNano() >= end {
		return fmt.Errorf("%w: the token has expired", ErrUnavailable)
	}
	return nil
}

// mayKnow reports whether a publisher may learn that a topic exists. One that may publish to it can learn that from a
// condition.
func (r *Replica) mayKnow(by Publisher, name string) bool {
	if by == nil {
		return false
	}

	p, _ := r.fsm.Access()
	t := p.ByCredential(*by)
	return t != nil && (t.CheckPublish(name) == nil || t.CheckSubscribe(name) == nil)
}

// withPublisher returns the batch as the cluster stores it. If the cluster records publishers, each message gets the
// name of its publisher in message.PublisherHeader. The batch of every client passes through here, so no client can
// forge that header. If a client has set it (claimsPublisher), it becomes a message.ClaimedPublisherHeader, even if the
// cluster records no publishers.
func (r *Replica) withPublisher(by Publisher, batch []byte, found findings) ([]byte, error) {
	var name string
	if r.fsm.Settings().RecordPublisher == raftfsm.On {
		p, _ := r.fsm.Access()
		t := p.ByCredential(*by)
		if t == nil {
			return nil, errRevoked
		}
		name = t.Publisher()
	} else if !found.claimsPublisher {
		return batch, nil
	}

	batch, err := message.WithPublisher(batch, name)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	return batch, nil
}
