package disk

import (
	"context"
	"time"

	"golang.org/x/time/rate"
)

// minBurst is the smallest burst size. It keeps a limiter with a low rate from waiting in many tiny steps.
const minBurst = 64 << 10

// Limiter limits how many bytes per second are read, written or fetched. It is safe for concurrent use.
// Compaction, repair and the scrub use it, so that they leave bandwidth for publishers and readers.
type Limiter struct{ limit *rate.Limiter }

// NewLimiter returns a limiter that allows perSecond bytes per second. 0 means no limit.
func NewLimiter(perSecond int64) Limiter {
	if perSecond == 0 {
		return Limiter{rate.NewLimiter(rate.Inf, 0)}
	}

	burst := int(max(perSecond/16, minBurst))
	l := rate.NewLimiter(rate.Limit(perSecond), burst)
	l.AllowN(time.Now(), burst) // start with no tokens; otherwise a series of short-lived limiters would exceed the rate
	return Limiter{l}
}

// Wait blocks until the rate allows the given number of bytes, or until ctx ends.
func (l Limiter) Wait(ctx context.Context, bytes int64) error {
	if l.limit.Limit() == rate.Inf {
		return ctx.Err()
	}

	for bytes > 0 {
		n := min(bytes, int64(l.limit.Burst()))
		if err := l.limit.WaitN(ctx, int(n)); err != nil {
			return err
		}
		bytes -= n
	}
	return ctx.Err()
}
