package budget

import (
	"context"
	"time"

	"chorale/internal/wait"
	"chorale/node/admission/quota"
)

// ThrottleUnauthenticated waits until unauthenticated callers may take this much processor time. It returns at once if
// the call's connection has shown valid credentials.
//
// It is for expensive checks of credentials, such as the signature of a JWT. Anybody can cause that work, so all
// unauthenticated callers share a small part of the processors. They get the time back if the credentials are valid.
func (k *Call) ThrottleUnauthenticated(ctx context.Context, cost time.Duration) error {
	return Await(ctx, func(limited context.Context) error { return k.awaitWork(limited, cost) })
}

// Await calls await, and refuses the call like a quota if that takes long. Otherwise the client would take the
// silence for an outage. quota.LongWait is half of the time after which clients give up on a silent node. Reads use
// Await to wait for a permit from admission control. The function await must fail only if its context ends.
func Await(ctx context.Context, await func(context.Context) error) error {
	limited := wait.WithDeadline(ctx, time.Now().Add(quota.LongWait))
	defer limited.Stop()
	if await(limited) == nil || ctx.Err() != nil {
		return ctx.Err()
	}
	return &quota.Throttled{
		Text: "too many calls are waiting at this node: slow down", RetryAfter: time.Second,
	}
}
