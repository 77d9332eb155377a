// Package respell chooses the name under which an import or a mirror stores a topic in another cluster.
//
// A new topic must have a name in Unicode's composed form (NFC), but stored data can have other spellings; see
// topic.Composed. Such a topic gets its composed name. The exception is a target that has the stored spelling already,
// because its messages would otherwise be divided between two topics.
//
// It serves the command and package mirror, and is no part of the public API.
package respell

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"chorale/client"
	"chorale/internal/topic"
)

// Names chooses the names for one target. It asks the target once for each name that isn't composed, and never for the
// others. Close it when you are done. Not safe for concurrent use.
type Names struct {
	Target  *client.Client
	Options client.PublisherOptions // say how long to wait for the target

	prober *client.Publisher // nil until it is needed
	chosen map[string]string
}

// InTarget returns the name of a topic in the target. firstChange is true the first time that it changes this name.
func (n *Names) InTarget(ctx context.Context, stored string) (name string, firstChange bool, err error) {
	if topic.ComposedString(stored) {
		return stored, false, nil
	}
	if name, ok := n.chosen[stored]; ok {
		return name, false, nil
	}

	stored = strings.Clone(stored) // it may be a part of a long line
	exists, err := n.exists(ctx, stored)
	if err != nil {
		return "", false, fmt.Errorf("can't learn how the cluster spells a topic's name: %w", err)
	}

	name = stored
	if !exists {
		name = topic.Compose(stored)
	}
	n.chosen[stored] = name
	return name, !exists, nil
}

// exists reports whether the target has a topic that the caller may publish to. A read would need the right to
// subscribe. So it publishes a message whose condition can't hold, and learns the topic's last seq from the refusal.
func (n *Names) exists(ctx context.Context, name string) (_ bool, err error) {
	if n.prober == nil {
		n.prober, err = n.Target.Publisher(n.Options)
		if err != nil {
			return false, err
		}
		n.chosen = map[string]string{}
	}

	_, err = n.prober.Publish(ctx, client.Message{Topic: name, ExpectedLastSeq: new(uint64(1 << 62))}).Wait(ctx)
	if failed, ok := errors.AsType[*client.ConditionError](err); ok {
		return failed.LastSeq > 0, nil
	}
	if errors.Is(err, client.ErrInvalid) || errors.Is(err, client.ErrDenied) {
		return false, nil
	}
	return false, err
}

// Close ends the calls to the target.
func (n *Names) Close(ctx context.Context) {
	if n.prober != nil {
		_ = n.prober.Close(ctx) // InTarget has returned each error
	}
}
